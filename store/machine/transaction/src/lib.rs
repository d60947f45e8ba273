//! Cross-region transactions: their stored records, and all decisions about them as pure functions.
//!
//! The protocol is Percolator, as used by TiKV's clients. A transaction reads at its *start*
//! timestamp, which also identifies it. To commit, it locks its keys and stores their new values
//! (*prewrite*), then obtains a *commit* timestamp. Committing one of its keys, the *primary*,
//! decides the transaction. A client that finds a lock on another key checks the primary and
//! resolves the lock accordingly.
//!
//! Two optimisations reduce commit latency. An *asynchronous commit* is committed as soon as all
//! its locks are written. Each lock names the earliest commit timestamp it allows, and the maximum
//! of these is the commit timestamp. A *one-phase commit* applies if all keys are in one region:
//! the prewrite commits them, and no lock is written. In both cases the leader chooses the
//! timestamp before proposing, and includes it in the command so that all replicas agree.
//!
//! # Executing a command
//!
//! Each command is one entry in a region's log, and is decided when it is applied. [`Slot::load`]
//! reads three records per key: the lock, the newest version, and the transaction's outcome on that
//! key. All three are point lookups. [`decide()`] then returns the writes and the result. There are
//! no latches or in-memory locks that could disagree with the log.
//!
//! # Invariants
//!
//! - A transaction has one outcome on a key, stored as the newest version or as a separate record.
//!   A repeated command, however late, therefore gets the original result and changes nothing.
//! - A rolled-back transaction cannot prewrite again, because its rollback record blocks that.
//! - Records made obsolete by the region's *safe point* are treated as absent, whether or not a
//!   local compaction has dropped them. Transactions that started before the safe point may not
//!   take locks, so no conflict is missed.
//! - No decision reads or moves a long value: see [`record`].
//!
//! # Differences from TiKV
//!
//! - A key's newest version is stored at a fixed engine key and moved aside when it is replaced.
//!   Reading the latest value thus costs two lookups, however often the key was overwritten.
//! - A transaction's outcome is indexed by its start timestamp, not its commit timestamp. A chosen
//!   commit timestamp may equal another transaction's start, but their records cannot collide.
//! - A key that is only checked (`CheckNotExists`) is also locked. Clients list it among the
//!   transaction's keys, and a missing lock would roll back a committed transaction.
//! - An expired transaction is rolled back only at its primary key ([`CheckStatus`]), regardless of
//!   what the caller requests.
//!
//! The tests run random histories in which clients crash, repeat requests and arrive late. They
//! also inject bugs that these histories must detect.
//!
//! [`CheckStatus`]: command::CheckStatus

pub mod answer;
pub mod command;
pub mod record;

mod codec;
mod decide;
mod read;
mod slot;
mod timestamp;
mod write;

pub use codec::RecordError;
pub use command::Command;
pub use decide::{Decision, decide};
pub use read::{ReadResult, Reader, past_range};
pub use slot::{KeyOutcome, Slot};
pub use timestamp::Timestamp;
pub use write::Write;
