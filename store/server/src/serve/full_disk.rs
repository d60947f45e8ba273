//! Decides which writes a store refuses while its disk is nearly full (D8).
//!
//! Only writes that add data are refused. Removals, expiries, locks and receipts use the disk's
//! reserve. The bytes of a unit's effects or of a lock's intent do not show whether they add data,
//! because a pop rewrites pages too. Units are therefore refused while they are evaluated, and a
//! transaction's coordinator informs its participants.
//!
//! A region takes no new data if a majority of its replicas cannot. Its followers would otherwise use up
//! their reserves, and could not commit the deletes that free space.
//!
//! Deletes take space before they free any. They wait while the engine has no room for a step and is
//! busy with earlier ones (L12).
//!
//! The commit of a transaction copies each key's inline value into its history, and only a later rewrite
//! frees the original. A store must accept every commit eventually, so it rejects the prewrite unless the copies
//! fit. Near the reserve, large commits run one at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tinykv_command::locking::{Intent, Locking};
use tinykv_command::steps::{Change, StepList};
use tinykv_command::{Operation, Percolator, Shorthand, Swap, archive};
use tinykv_mutants::{Mutant, planted};
use tinykv_node::options::DISK_RESERVE_BYTES;
use tinykv_raft::GroupId;
use tinykv_replica::StoreId;
use tinykv_transaction::command::Action;
use tinykv_transaction::record::INLINE_BYTES_MAX;

use super::Calls;
use super::routing::{RegionError, Target};
use crate::context::cluster::FullStores;

/// Suggested retry delay while a store with a full disk transfers its leaderships.
const TRANSFER_RETRY_DELAY: Duration = Duration::from_millis(200);

/// The refusal of a delete while compactions free the space of earlier ones.
const NOT_FREED_YET: RegionError = RegionError::Busy {
    reason: "the disk is full, and earlier deletes have not freed their space yet",
    wait: Duration::from_millis(100),
};

/// The number of keys from which a command's copies are counted. The reserve absorbs smaller ones.
const COUNTED_KEYS_MIN: usize = 64;

/// The space that the copies of a command in flight may take. Dropping it ends the claim.
pub(super) struct Copies {
    total: Arc<AtomicU64>,
    bytes: u64,
}

impl Drop for Copies {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Calls {
    /// Refuses an operation for which the disks have no room. The result must be held until the
    /// operation's outcome is known.
    pub(super) fn check_room(
        &self,
        target: &Target,
        operation: &Operation,
        is_disk_low: bool,
    ) -> Result<Option<Copies>, RegionError> {
        let full_follower = self.full_follower(target.region);
        if (is_disk_low || full_follower.is_some()) && adds_data(operation) {
            return Err(self.no_space(target));
        }
        let lsm = self.shared.platform.lsm();
        if is_disk_low && fills_memtables(operation) && lsm.waiting_portions() > 0 {
            return Err(NOT_FREED_YET);
        }
        let Operation::Percolator(command) = operation else {
            return Ok(None);
        };
        let keys = copied_keys(command);
        let bytes = (keys * INLINE_BYTES_MAX) as u64;

        // A full follower is assumed to have just the room for a step, or the smallest reserve.
        let spare_bytes = || match full_follower {
            Some(_) => lsm
                .spare_bytes()
                .min(lsm.step_bytes().max(DISK_RESERVE_BYTES)),
            None => lsm.spare_bytes(),
        };

        // Locks free nothing before their commit, so they must leave room for the rewrite of one table.
        // The copies of a large command must leave as much as they take.
        if matches!(command, Percolator::Prewrite(_)) {
            let is_cramped = is_disk_low && !lsm.has_room_for_rewrite()
                || self
                    .needed_follower(target.region, |it| &it.cramped)
                    .is_some();
            if keys > 0 && is_cramped {
                return Err(NOT_FREED_YET);
            }
            if keys >= COUNTED_KEYS_MIN && spare_bytes() / 2 < bytes {
                let store = full_follower.unwrap_or(self.shared.store);
                return Err(RegionError::DiskFull { store });
            }
        }
        if keys < COUNTED_KEYS_MIN || !commits(command) {
            return Ok(None);
        }

        // The engine counts the copies only once the command is applied.
        let total = Arc::clone(&self.shared.copying_bytes);
        let others = total.fetch_add(bytes, Ordering::Relaxed);
        let copies = Copies { total, bytes };
        if others > 0 && spare_bytes() < lsm.step_bytes() + others + bytes {
            return Err(NOT_FREED_YET);
        }
        Ok(Some(copies))
    }

    /// Returns whether a region that this store leads must refuse writes that add data.
    pub(crate) fn lacks_space(&self, group: GroupId) -> bool {
        self.shared.platform.disk_is_low() || self.full_follower(group).is_some()
    }

    /// Returns a full store without which the region has no majority.
    fn full_follower(&self, group: GroupId) -> Option<StoreId> {
        self.needed_follower(group, |it| &it.all)
    }

    /// Returns one of the selected full stores, if the region has no majority without them.
    fn needed_follower(
        &self,
        group: GroupId,
        select: fn(&FullStores) -> &[StoreId],
    ) -> Option<StoreId> {
        let (shared, full) = (&self.shared, self.shared.cluster.full_stores()?);
        let full = select(&full);
        if planted(Mutant::FullMajorityIgnored) {
            return None;
        }
        let view = shared.platform.directory().group(group)?.view();
        let peers = &view.state.as_ref()?.region.peers;
        let stores = || peers.iter().filter(|it| it.role.votes()).map(|it| it.store);
        let is_full = |store: &StoreId| *store != shared.store && full.contains(store);
        let follower = stores().find(is_full)?;
        let can_write = |store: &StoreId| {
            *store == shared.store || !is_full(store) && shared.platform.is_connected(*store)
        };
        (2 * stores().filter(can_write).count() <= stores().count()).then_some(follower)
    }

    /// Returns the error for a write that adds data to a full disk.
    pub(crate) fn no_space(&self, target: &Target) -> RegionError {
        let view = match self.check_local_leader(target) {
            Ok(entry) => entry.view(),
            Err(error) => return error,
        };
        if let Some(store) = self.full_follower(target.region) {
            return RegionError::DiskFull { store };
        }
        let peers = view.state.as_ref().map_or(0, |it| it.region.peers.len());
        let platform = &self.shared.platform;

        // A flush may free more than expected within a moment. With other peers, one may also take over.
        let lasts = if peers < 2 {
            platform.is_out_of_space()
        } else {
            platform.is_shortage_lasting()
        };
        no_space(self.shared.store, lasts)
    }

    /// Refuses a command of a transaction that adds data, if the disk is full. Commands that end
    /// the transaction are allowed, because readers wait for its locks.
    pub(crate) fn check_space(
        &self,
        target: &Target,
        command: &Locking,
    ) -> Result<(), RegionError> {
        if self.lacks_space(target.region) && extends_transaction(command) {
            Err(self.no_space(target))
        } else {
            Ok(())
        }
    }
}

/// Returns whether clients can send enough of an operation to fill memtables. The others are few and
/// small, or end a transaction that was admitted. Reads, range deletes or the removal of garbage may wait
/// for them.
fn fills_memtables(operation: &Operation) -> bool {
    !matches!(
        operation,
        Operation::AdvanceTime
            | Operation::RaiseSafePoint(_)
            | Operation::Journal(_)
            | Operation::Destroy { .. }
            | Operation::DeleteRange { .. }
            | Operation::Locking(Locking::Decide(..) | Locking::Finish { .. })
            | Operation::Percolator(Percolator::Heartbeat { .. } | Percolator::CheckStatus(_))
    )
}

/// Returns the number of keys whose values a command copies, or whose deletes it prepares.
fn copied_keys(command: &Percolator) -> usize {
    match command {
        Percolator::Prewrite(prewrite) => {
            let mutations = prewrite.mutations.iter();
            mutations.filter(|it| it.action == Action::Delete).count()
        }
        Percolator::Commit { keys, .. }
        | Percolator::Resolve {
            commit: Some(_),
            keys,
            ..
        } => keys.len(),
        _ => 0,
    }
}

/// Returns whether a command with [`copied_keys`] makes the copies itself.
fn commits(command: &Percolator) -> bool {
    !matches!(command, Percolator::Prewrite(it) if !it.is_one_phase)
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

/// Returns the error for a write that needs space on a full disk. The error is retryable at first, and final
/// once the shortage `lasts`.
fn no_space(store: StoreId, lasts: bool) -> RegionError {
    if lasts {
        RegionError::DiskFull { store }
    } else {
        RegionError::Busy {
            reason: "the disk has just become full",
            wait: TRANSFER_RETRY_DELAY,
        }
    }
}

#[cfg(test)]
mod tests {
    use tinykv_command::locking::{Decision, Owner, Serial};
    use tinykv_keys::KeyView;

    use super::*;
    use crate::serve::convert::error_to_proto;

    #[test]
    fn a_full_disk_is_retryable_until_the_shortage_lasts() {
        let error_fields = |lasts| {
            let error = no_space(StoreId(1), lasts);
            let fields = error_to_proto(&error, KeyView::Raw);
            (fields.server_is_busy.is_some(), fields.disk_full.is_some())
        };
        let (retried, failed) = ((true, false), (false, true));
        assert_eq!(error_fields(false), retried);
        assert_eq!(error_fields(true), failed);
    }

    #[test]
    fn locks_are_released_but_not_taken_while_deletes_wait() {
        let waits = |command| fills_memtables(&Operation::Locking(command));
        let owner = Owner {
            primary: "k".into(),
            serial: Serial(1),
        };
        assert!(waits(Locking::Lock {
            owner: owner.clone(),
            claims: Vec::new(),
        }));
        assert!(!waits(Locking::Decide(owner.clone(), Decision::RollBack)));
        assert!(!waits(Locking::Finish {
            owner,
            is_committed: true,
            keys: Vec::new(),
        }));
    }
}
