//! The TinyKV client: routes each request to the leader of its key's region, and reports whether a
//! failed call may have taken effect.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let client = tinykv_client::ClientBuilder::new("127.0.0.1:2379").connect().await?;
//! client.put("name", "value").await?;
//! assert_eq!(client.get("name").await?.as_deref(), Some(&b"value"[..]));
//! # Ok(())
//! # }
//! ```
//!
//! | task | start at |
//! | --- | --- |
//! | set addresses, TLS and deadlines | [`ClientBuilder`] |
//! | read, write and [scan](Scan) keys | [`RawClient`] |
//! | the same without an async runtime | [`blocking`] |
//! | read and write several keys in a transaction | [`TransactionClient`] |
//! | take a lock, or elect a leader | [`lock`] |
//! | follow changes, or keep a local copy | [`watch`] |
//! | split, move and scatter regions, or set placement rules | [`admin`] |
//! | test a program against a cluster of its own | [`testing`] |
//!
//! Keys and values are owned: pass a literal, a `String`, a `Vec<u8>` or [`Bytes`]. Methods that
//! end in `_ref` take borrowed ones, and those that end in `_many` take any iterator.
//!
//! Every call ends in one of three ways:
//!
//! * It returns its result.
//! * It returns [`Error::DefinitelyNot`]: the call had no effect and never will.
//! * A write returns [`Error::Undetermined`]: it may or may not have been applied.
//!
//! Until the call's deadline, the client retries reads, and writes that provably were not applied.
//! It never resends a write whose outcome is unknown. Errors list the attempts, and each call has a
//! [`tracing`] span. [`AnyError`] joins the error types of all calls.

// The modules are listed from the core outwards. Those above `shell` use no I/O, clock or randomness, so
// the simulator drives them unchanged. Hidden items serve TinyKV's own programs.

pub mod routing;

#[doc(hidden)]
pub mod retry;

#[doc(hidden)]
pub mod batch;
#[doc(hidden)]
pub mod range;
#[doc(hidden)]
pub mod walk;

mod address;
mod attempts;
mod error;

#[doc(hidden)]
pub mod wire;

mod route_fallback;

mod shell;

#[doc(hidden)]
pub mod placement;

mod raw;

mod leader_calls;
mod transaction;

pub mod watch;

pub mod lock;

pub mod admin;

pub mod blocking;

mod any_error;
mod borrowed;

mod builder;

pub mod testing;

#[doc(hidden)]
pub mod simulation;

/// Compiles the README's program.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct Readme;

/// The steps of a transaction's commit, without I/O. Public only for the simulator.
#[doc(hidden)]
pub mod commit {
    pub use crate::transaction::commit::{Commit, Refusal, Step};
    pub use crate::transaction::lock_status::{Fate, Lock};
}

pub use address::{Address, AddressError, PlacementAddresses};
pub use any_error::AnyError;
pub use attempts::{Attempt, AttemptLog, Tried};
pub use builder::ClientBuilder;
#[doc(no_inline)]
pub use bytes::Bytes;
pub use error::{BatchError, Conflict, Doubt, Error, FailedPart, RangeError, Reason};
#[doc(hidden)]
pub use leader_calls::LeaderCalls;
#[doc(inline)]
pub use range::{Checksum, Scan};
pub use raw::{
    Condition, Expect, Expired, Expiring, Expiry, ExpiryScan, Location, Options, PutOptions,
    RawClient, ScanStream, Swap, SwapExpiry, WriteBatch,
};
#[doc(hidden)]
pub use raw::{EncodedSteps, Scope, StepsError, UnitsMessage};
#[doc(hidden)]
pub use route_fallback::{DirectStore, OwnStore, RouteFallback};
pub use routing::nearest::ReadFrom;
#[doc(inline)]
pub use tinykv_tls::{Credentials, Timeouts, Tls, TlsError};
pub use transaction::{
    HeldLock, History, Hold, Snapshot, Timestamp, Transaction, TransactionClient, TransactionError,
    TransactionOptions, TransactionScan, TransactionState,
};
#[doc(inline)]
pub use walk::Direction;
