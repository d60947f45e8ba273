//! Mistakes that can be planted in a history.
//!
//! Those about decisions falsify what [`decide`] is given, or what it wrote, so that the code that decides
//! is the production code in everything else.

use tinykv_transaction::command::{Check, CheckStatus, Prewrite};
use tinykv_transaction::record::{Newest, Past};
use tinykv_transaction::{Command, Slot, Timestamp, Write};

/// A mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mistake {
    /// A rollback leaves no record, so a late prewrite passes.
    RollbackForgotten,
    /// A prewrite does not look at what became of its transaction: one that comes again commits twice.
    FateIgnored,
    /// Commits that only locked a key do not count as conflicts.
    LockOnlyForgotten,
    /// A version is overwritten instead of moved aside.
    ReplacedVersionLost,
    /// A transaction commits earlier than was promised to a reader.
    PushIgnored,
    /// The promise to a reader is forgotten when a pessimistic lock becomes a prewritten one.
    FloorForgotten,
    /// An asynchronous commit is rolled back because its lock is old.
    AsyncExpires,
    /// A prewrite passes though its pessimistic lock was lost and the key has changed.
    LostReservationPasses,
    /// A transaction that is older than the safe point may still lock.
    OldMayLock,
    /// A key that is not the primary ends its transaction.
    AnyKeyDecides,
    /// A reader takes its snapshot before it checks the commits in flight.
    SnapshotBeforeFlights,
    /// A commit in flight counts as decided when its client stops waiting.
    LandsWithItsClient,
    /// A new leader chooses timestamps without knowing what the old one served.
    NotSynced,
    /// A scan does not raise the highest timestamp served.
    ScanUnnoticed,
    /// Reading for an update does not raise it.
    LockingReadUnnoticed,
    /// A reader of the newest passes over an asynchronous commit.
    AsyncPassedOver,
    /// The safe point is raised before the locks below it are resolved.
    SafePointTooEarly,
    /// A client's claim that a transaction was rolled back is trusted without a check.
    WishBelieved,
}

/// All of them.
pub(super) const MISTAKES: &[Mistake] = &[
    Mistake::RollbackForgotten,
    Mistake::FateIgnored,
    Mistake::LockOnlyForgotten,
    Mistake::ReplacedVersionLost,
    Mistake::PushIgnored,
    Mistake::FloorForgotten,
    Mistake::AsyncExpires,
    Mistake::LostReservationPasses,
    Mistake::OldMayLock,
    Mistake::AnyKeyDecides,
    Mistake::SnapshotBeforeFlights,
    Mistake::LandsWithItsClient,
    Mistake::NotSynced,
    Mistake::ScanUnnoticed,
    Mistake::LockingReadUnnoticed,
    Mistake::AsyncPassedOver,
    Mistake::SafePointTooEarly,
    Mistake::WishBelieved,
];

impl Mistake {
    /// Makes the mistake in what a command says.
    pub(super) fn falsify_command(self, command: &mut Command) {
        match (self, command) {
            (Mistake::AsyncExpires, Command::CheckStatus(CheckStatus { is_forced_sync, .. })) => {
                *is_forced_sync = true;
            }
            (Mistake::LostReservationPasses, Command::Prewrite(Prewrite { mutations, .. })) => {
                let lost = mutations.iter_mut().filter(|it| it.check == Check::Locked);
                lost.for_each(|mutation| mutation.check = Check::Nothing);
            }
            _ => {}
        }
    }

    /// Makes the mistake in what is found about a key.
    pub(super) fn falsify_slot(self, command: &Command, slot: &mut Slot) {
        let start = slot.start;
        match (self, command) {
            (Mistake::FateIgnored, Command::Prewrite(_)) => {
                slot.past = None;
                if let Some(version) = &mut slot.newest.version
                    && version.start == start
                {
                    version.start = Timestamp::ZERO;
                }
            }
            (Mistake::PushIgnored, Command::Commit { .. })
            | (Mistake::FloorForgotten, Command::Prewrite(_)) => {
                if let Some(lock) = &mut slot.lock {
                    lock.min_commit = Timestamp::ZERO;
                }
            }
            (Mistake::OldMayLock, Command::Prewrite(_) | Command::LockKeys(_)) => {
                slot.is_old = false;
            }
            (Mistake::AnyKeyDecides, Command::CheckStatus(_)) => {
                if let Some(lock) = &mut slot.lock {
                    lock.primary = slot.key.clone();
                }
            }
            _ => {}
        }
    }

    /// Whether a write is left out.
    pub(super) fn drops(self, write: &Write) -> bool {
        let Write::Put { key, value } = write else {
            return false;
        };
        let is_past = |wanted: fn(&Past) -> bool| {
            key.starts_with(b"w") && Past::decode(value).is_ok_and(|past| wanted(&past))
        };
        match self {
            Mistake::RollbackForgotten => is_past(|past| *past == Past::RolledBack),
            Mistake::ReplacedVersionLost => is_past(|past| matches!(past, Past::Replaced { .. })),
            Mistake::LockOnlyForgotten => {
                key.starts_with(b"v")
                    && Newest::decode(value).is_ok_and(|it| it.touched != Timestamp::ZERO)
            }
            _ => false,
        }
    }
}
