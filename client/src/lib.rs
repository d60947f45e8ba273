//! The TinyKV client: routes each request to the leader of its key's region, and reports whether a
//! failed call may have taken effect.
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
//! Every call ends in one of three ways:
//!
//! * It returns its result.
//! * It returns [`Error::DefinitelyNot`]: the call had no effect and never will.
//! * A write returns [`Error::Undetermined`]: it may or may not have been applied.
//!
//! Until the call's deadline, the client retries reads, and writes that provably were not applied.
//! It never resends a write whose outcome is unknown. Errors list the attempts, and each call has a
//! [`tracing`] span.
//!
//! [`blocking`] is the same client for programs without an async runtime.
//!
//! The components are listed from the core outwards. All but the last five use no I/O, clock or
//! randomness, so the simulator drives them unchanged:
//!
//! * [`routing`]: the cache of regions and stores.
//! * [`retry`]: the state machine of one call to a region, including its retries.
//! * [`batch`], [`walk`] and [`range`]: multi-region calls, split into single-region calls.
//! * the attempt log, the errors, and addresses.
//! * [`wire`]: the messages of stores and placement, and the classification of responses.
//! * [`RouteFallback`]: locally known routes, used when placement does not respond.
//! * the shell: connections, the batch stream to each store, and the driver of a call.
//! * [`placement`]: the link to the placement driver, public only for TinyKV's own programs.
//! * [`RawClient`], and [`blocking`] around it.
//! * [`TransactionClient`], for transactions over all keys.
//! * [`watch`]: change feeds and caches.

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

pub mod watch;

pub mod blocking;

#[doc(hidden)]
pub mod simulation;

/// The steps of a transaction's commit, without I/O. Public only for the simulator.
#[doc(hidden)]
pub mod commit {
    pub use crate::transaction::commit::{Commit, Refusal, Step};
    pub use crate::transaction::lock_status::{Fate, Lock};
}

pub use address::{Address, AddressError, PlacementAddresses};
pub use attempts::{Attempt, AttemptLog, Tried};
pub use bytes::Bytes;
pub use error::{BatchError, Conflict, Doubt, Error, FailedPart, RangeError, Reason};
pub use leader_calls::LeaderCalls;
pub use range::{Checksum, Scan};
#[doc(hidden)]
pub use raw::Scope;
pub use raw::{
    Condition, EncodedSteps, Expired, Expiring, Expiry, ExpiryScan, Location, Options, PutOptions,
    RawClient, ScanStream, StepsError, Swap, WriteBatch,
};
pub use route_fallback::{DirectStore, OwnStore, RouteFallback};
pub use tinykv_tls::{Credentials, Timeouts, Tls, TlsError};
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

// Traits have no aliases, so this former name cannot carry a deprecation warning.
#[doc(hidden)]
pub use route_fallback::RouteFallback as Whereabouts;

/// The former name of [`EncodedSteps`].
#[deprecated(note = "use `EncodedSteps`")]
pub type EncodedTransaction = EncodedSteps;

// The variants of an enum cannot be imported through a type alias.
#[doc(hidden)]
pub use raw::StepsError as TransactError;
