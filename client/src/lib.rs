//! The client of TinyKV: finds the region of a key, asks its leader, and reports truthfully
//! how a call ended.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! use tinykv_client::{Options, PlacementAddresses, RawClient};
//!
//! let placement: PlacementAddresses = "127.0.0.1:2379".parse()?;
//! let client = RawClient::connect(&placement, Options::default()).await?;
//! client.put("name", "value").await?;
//! assert_eq!(client.get("name").await?.as_deref(), Some(&b"value"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! Every call ends in one of three ways: with its result; with [`Error::DefinitelyNot`], which
//! means that nothing was changed and nothing will be; or, writes alone, with
//! [`Error::Undetermined`], which means that it may have been applied or not. The client repeats what can be
//! repeated (every read, and a write that was provably not applied) until the call's deadline, and
//! nothing else: a write whose fate is unknown is never sent again. Errors list the attempts, and
//! each call is a span of [`tracing`].
//!
//! [`blocking`] is the same client for programs without an async runtime.
//!
//! The parts, from the core outwards; all but the last three do no I/O, read no clock and draw no
//! randomness, so the simulator drives them as they are:
//!
//! * [`routing`]: what is known about regions and stores.
//! * [`retry`]: the life of one call to a region, with its retries.
//! * [`batch`], [`walk`] and [`range`]: calls over many regions, cut into calls for one.
//! * the attempts of a call, the errors, and addresses.
//! * [`wire`]: the messages of stores and placement, and what an answer amounts to.
//! * [`RouteFallback`]: routes for times when placement does not answer, in a process that knows regions.
//! * the shell: connections, the stream that many calls to a store share, the driver of a call.
//! * [`placement`]: the link to the placement driver, public for TinyKV's own programs alone.
//! * [`RawClient`], and [`blocking`] around it.
//! * [`TransactionClient`], for transactions over all keys.

pub mod routing;

pub mod retry;

pub mod batch;
pub mod range;
pub mod walk;

mod address;
mod attempts;
mod error;

pub mod wire;

mod route_fallback;

mod shell;

pub mod placement;

mod raw;

mod leader_calls;
mod transaction;

pub mod blocking;

/// The steps of a transaction's commit, without I/O. Public for the simulator alone.
#[doc(hidden)]
pub mod commit {
    pub use crate::transaction::commit::{Commit, Refusal, Step};
    pub use crate::transaction::fate::{Fate, Lock};
}

pub use address::{Address, AddressError, PlacementAddresses};
pub use attempts::{Attempt, AttemptLog, Tried};
pub use bytes::Bytes;
pub use error::{BatchError, Conflict, Doubt, Error, FailedPart, RangeError, Reason};
pub use leader_calls::LeaderCalls;
pub use range::{Checksum, Scan};
pub use raw::{
    Condition, EncodedTransaction, Expired, Expiring, Expiry, ExpiryScan, Location, Options,
    PutOptions, RawClient, ScanStream, Swap, TransactError, WriteBatch,
};
pub use route_fallback::{OwnStore, RouteFallback};
pub use tinykv_tls::{Credentials, Tls, TlsError};
pub use transaction::{
    HeldLock, History, Hold, Snapshot, Timestamp, Transaction, TransactionClient, TransactionError,
    TransactionOptions, TransactionScan, TransactionState,
};
pub use walk::Direction;

/// The former name of [`AttemptLog`].
#[deprecated(note = "use `AttemptLog`")]
pub type Story = AttemptLog;

/// The former name of [`Attempt`].
#[deprecated(note = "use `Attempt`")]
pub type Chapter = Attempt;

// A trait has no alias that the compiler could warn of.
#[doc(hidden)]
pub use route_fallback::RouteFallback as Whereabouts;
