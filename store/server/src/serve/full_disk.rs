//! Decides which writes a store refuses while its disk is nearly full (D8).
//!
//! Only writes that add data are refused. Removals, expiries, locks and receipts use the disk's
//! reserve. The bytes of a unit's effects or of a lock's intent do not show whether they add data,
//! because a pop rewrites pages too. Units are therefore refused while they are evaluated, and a
//! transaction's coordinator informs its participants.
//!
//! A transactional delete copies an inline value into the key's history, and only a later rewrite frees
//! the original. Such deletes wait whenever they would take the space that flushes need.

use std::time::Duration;

use tinykv_command::locking::{Intent, Locking};
use tinykv_command::steps::{Change, StepList};
use tinykv_command::{Operation, Percolator, Shorthand, Swap, archive};
use tinykv_lsm::Lsm;
use tinykv_replica::StoreId;
use tinykv_transaction::command::Action;

use super::Calls;
use super::routing::{RegionError, Target};

/// Suggested retry delay while a store with a full disk transfers its leaderships.
const TRANSFER_RETRY_DELAY: Duration = Duration::from_millis(200);

/// Suggested retry delay while compactions free the space of earlier deletes.
const RECLAIM_RETRY_DELAY: Duration = Duration::from_millis(500);

impl Calls {
    /// Refuses an operation for which a nearly full disk has no room.
    pub(super) fn check_on_full_disk(
        &self,
        target: &Target,
        operation: &Operation,
    ) -> Result<(), RegionError> {
        if adds_data(operation) {
            return Err(self.no_space(target));
        }
        let copies = matches!(operation, Operation::Percolator(Percolator::Prewrite(it))
    if it.mutations.iter().any(|it| it.action == Action::Delete));
        if copies && !has_room_for_copies(self.shared.platform.lsm()) {
            return Err(RegionError::Busy {
                reason: "the disk is full, and earlier deletes have not freed their space yet",
                wait: RECLAIM_RETRY_DELAY,
            });
        }
        Ok(())
    }

    /// Returns the error for a write that adds data to a full disk.
    pub(crate) fn no_space(&self, target: &Target) -> RegionError {
        let view = match self.check_local_leader(target) {
            Ok(entry) => entry.view(),
            Err(error) => return error,
        };
        let peers = view.state.as_ref().map_or(0, |it| it.region.peers.len());
        no_space(
            self.shared.store,
            peers,
            self.shared.platform.is_shortage_lasting(),
        )
    }

    /// Refuses a command of a transaction that adds data, if the disk is full. Commands that end
    /// the transaction are allowed, because readers wait for its locks.
    pub(crate) fn check_space(
        &self,
        target: &Target,
        command: &Locking,
    ) -> Result<(), RegionError> {
        if self.shared.platform.disk_is_low() && extends_transaction(command) {
            Err(self.no_space(target))
        } else {
            Ok(())
        }
    }
}

/// Returns whether a removal may write more than it frees for a while.
pub(crate) fn has_room_for_copies(lsm: &Lsm) -> bool {
    lsm.spare_bytes() >= lsm.options().table_bytes_max / 2
}

/// Returns whether an operation is known to add data.
pub(super) fn adds_data(operation: &Operation) -> bool {
    match operation {
        Operation::Put(_)
        | Operation::BatchPut(_)
        | Operation::Draft(_)
        | Operation::Ingest(_)
        | Operation::IngestNew(_) => true,
        Operation::AdvanceTime
        | Operation::RaiseSafePoint(_)
        | Operation::DropBodies(_)
        | Operation::DropPages(_)
        | Operation::Journal(_)
        | Operation::Destroy { .. }
        | Operation::Delete { .. }
        | Operation::BatchDelete { .. }
        | Operation::DeleteRange { .. }
        | Operation::Effects(_)
        | Operation::Locking(_) => false,
        Operation::CompareAndSwap { swap, .. } => *swap != Swap::Delete,
        Operation::Shorthand(update) => {
            !matches!(update, Shorthand::Remove { .. } | Shorthand::Expire { .. })
        }
        Operation::Steps(list) => steps_add_data(list),
        Operation::Archive(command) => matches!(command.action, archive::Action::Replay { .. }),
        Operation::Percolator(Percolator::Prewrite(prewrite)) => {
            let mut mutations = prewrite.mutations.iter();
            mutations.any(|it| matches!(it.action, Action::Put(_) | Action::Insert(_)))
        }
        Operation::Percolator(_) => false,
    }
}

/// Returns whether any step can add data.
pub(crate) fn steps_add_data(list: &StepList) -> bool {
    let mut changes = list.steps.iter().map(|step| &step.change);
    changes.any(|it| !matches!(it, Change::Read | Change::Remove | Change::Expire { .. }))
}

/// Returns whether a command waits for further locks or stores values in them.
fn extends_transaction(command: &Locking) -> bool {
    match command {
        Locking::Stage { .. } => true,
        Locking::Prepare(locks) | Locking::PrepareAt(_, locks) => locks
            .iter()
            .any(|it| !matches!(it.intent, Intent::Keep | Intent::Delete)),
        command => command.acquires(),
    }
}

/// Returns the error for a write that needs space on a full disk. The error is retryable while
/// another of the region's `peers` may still take over, and final once the shortage persists.
fn no_space(store: StoreId, peers: usize, lasts: bool) -> RegionError {
    if peers < 2 || lasts {
        RegionError::DiskFull { store }
    } else {
        RegionError::Busy {
            reason: "the disk is full, and leadership is moving to another store",
            wait: TRANSFER_RETRY_DELAY,
        }
    }
}

#[cfg(test)]
mod tests {
    use tinykv_keys::KeyView;

    use super::*;
    use crate::serve::convert::error_to_proto;

    #[test]
    fn a_full_disk_is_retryable_while_leadership_may_still_move() {
        let told = |peers, lasts| {
            let error = no_space(StoreId(1), peers, lasts);
            let told = error_to_proto(&error, KeyView::Raw);
            (told.server_is_busy.is_some(), told.disk_full.is_some())
        };
        let (retried, failed) = ((true, false), (false, true));
        assert_eq!(told(3, false), retried);
        assert_eq!(told(3, true), failed);
        assert_eq!(told(1, false), failed, "nobody else can lead it");
    }
}
