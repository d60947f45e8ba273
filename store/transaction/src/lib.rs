//! Transactions over all regions: what is stored for them, and every decision about it, as pure
//! functions.
//!
//! The protocol is Percolator's, as TiKV's clients speak it. A transaction reads at the timestamp at which
//! it began, its *start*, which is also its name. To commit it locks its keys together with their new
//! values (*prewrite*), and draws a *commit* timestamp. Then one of its keys, the *primary*, is committed.
//! That decides the transaction: whoever meets a lock elsewhere asks the primary, and carries out what it
//! says.
//!
//! Two shorter ways save a client time. An *asynchronous commit* is committed as soon as all its locks are
//! there: each names the earliest commit timestamp it allows, and the latest of them is the one. A *commit
//! in one phase* is for transactions whose keys are in one region: the prewrite commits them, and no lock is
//! ever written. In both, a leader chooses the timestamp before it proposes the command, and it travels
//! in the command, so that all replicas agree.
//!
//! # How a command is decided
//!
//! Each command is one entry of a region's log, decided when it is applied. [`Slot::load`] reads the
//! records it needs: for each key the lock, the newest version, and what became of the transaction there.
//! None of them has to be searched for. Then [`decide()`] says what is written and answered. There are no
//! latches and no locks in memory that could disagree with the log.
//!
//! # What holds
//!
//! - A transaction has one fate on a key, and it is kept: as the newest version, or as a record of its own.
//!   So a command that comes again, however late, gets the first answer and changes nothing.
//! - A transaction that was rolled back can't come any more: the record keeps its prewrite out.
//! - What nobody needs any more by the region's *safe point* is taken for gone, whether a compaction has
//!   dropped it here or not. Transactions that began before it may lock nothing, so that no conflict is
//!   overlooked.
//! - No decision reads or moves a long value: see [`record`].
//!
//! # Where this departs from TiKV
//!
//! - The newest version of a key stands in place and is moved aside when it is replaced, so that reading
//!   the present costs two look-ups however often a key was overwritten.
//! - What became of a transaction is found by its start, not by its commit timestamp. A chosen commit
//!   timestamp may equal the start of another transaction; here their records cannot meet.
//! - A key that is only checked (`CheckNotExists`) is locked as well. Clients name it among the keys of a
//!   transaction, and a missing lock would roll back what was committed.
//! - Only its primary ends a transaction for its age ([`CheckStatus`]), whatever the asker says.
//!
//! Whole histories of clients that die, repeat themselves and come late run against this crate in its
//! tests, together with the mistakes that those tests have to find.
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
pub use read::{Reader, Seen, past_range};
pub use slot::{Fate, Slot};
pub use timestamp::Timestamp;
pub use write::Write;
