//! Identifies the peer of a group that lost its birth record, where possible.
//!
//! Log damage may erase any record (D6). If a group lost its birth record, the log may still hold
//! its terms, votes or entries, marked as damaged. There are two cases:
//!
//! * *The engine has the region's state, which lists a peer on this store.* That identifies the
//!   peer. Like any damaged peer, it does not participate and is reported, replaced and destroyed.
//! * *Nothing identifies the peer.* It cannot be reported, and its remains are useless. The group
//!   is destroyed, which frees its log and keys. The new tombstone names the peer of the previous
//!   tombstone, or peer 0, which never exists. `shard/creation.rs` handles messages that would
//!   recreate the lost peer.
//!
//! For a group that exists only in the engine, the shell passes an empty log that is marked as
//! damaged.

use tinykv_raft::PeerId;
use tinykv_wal::Record;

use super::{RecoveredReplica, Shard};
use crate::machine::StateMachine;
use crate::merge::MergePhase;
use crate::record::{BirthRecord, TombstoneRecord};
use crate::region::{Peer, Region};
use crate::replica::stored_state;
use crate::run::{AwaitedRecord, PersistWaiter, Run};
use crate::tombstone::Tombstone;

impl<S: StateMachine> Shard<S> {
    /// Reconstructs a group's birth record from the region state in the engine.
    pub(super) fn identify(
        &self,
        found: &RecoveredReplica,
        run: &Run<'_, S::Reply>,
    ) -> Option<BirthRecord> {
        let region = stored_region::<S>(found, run)?;
        let peer = region.peer_on(self.config.store)?;
        Some(BirthRecord {
            peer,
            epoch: region.epoch,
            start: region.start,
            state: None,
            parent: None,
            may_have_existed: true,
        })
    }

    /// Destroys a group whose peer cannot be identified.
    pub(super) fn destroy_unidentified(
        &mut self,
        found: &RecoveredReplica,
        run: &mut Run<'_, S::Reply>,
    ) {
        let group = found.group;
        let nobody = Peer::learner(PeerId(0), self.config.store);
        let known = self
            .tombstones
            .remove(&group)
            .map(|tombstone| tombstone.record);
        let known = known.unwrap_or(TombstoneRecord {
            peer: nobody,
            leftover: None,
            parent: None,
            merged_into: None,
        });
        let stored = stored_state::<S>(found, run).ok().flatten();
        let merged_into = match stored.as_ref().map(|state| &state.merges.phase) {
            Some(MergePhase::Merged { into }) => Some(into.clone()),
            Some(MergePhase::Apart | MergePhase::Frozen(_)) => None,
            None => known.merged_into,
        };
        let record = TombstoneRecord {
            leftover: stored.map(|state| state.region).or(known.leftover),
            merged_into,
            ..known
        };
        let is_own = record.merged_into.is_none();
        let left = record.leftover.as_ref().filter(|_| is_own);
        let left = left.map(Region::range);
        self.range_owners
            .set_ranges(left.map(|range| (group, range)));
        run.record(Record::Tombstone {
            group,
            payload: record.encode(),
        });
        run.awaiting.push(PersistWaiter {
            group,
            peer: record.peer.id,
            record: AwaitedRecord::Tombstone,
        });
        self.insert_tombstone(group, Tombstone::recording(record));
    }
}

fn stored_region<S: StateMachine>(
    found: &RecoveredReplica,
    run: &Run<'_, S::Reply>,
) -> Option<Region> {
    // Ignore an unreadable state. The next peer's snapshot replaces it.
    let state = stored_state::<S>(found, run).ok().flatten()?;
    Some(state.region)
}
