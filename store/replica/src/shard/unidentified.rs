//! Groups that lost the record of their peer's creation: how the peer is identified, if anything still
//! tells.
//!
//! Damage of the log may take any record (D6). Of a group that lost the one that says who it is, the
//! log still has terms, votes or entries, marked as damaged, and one of two things follows:
//!
//! * *The engine has its region's state, and in it this store's peer.* Then that is who it is: a
//!   damaged peer like any other, which takes no part and is reported, replaced and destroyed.
//! * *Nothing says who it is.* Then it can be reported to nobody, and what is left is of no use: it is
//!   destroyed, so that it keeps neither log nor keys. The new tombstone names the peer of the one that was
//!   here before, or peer 0, which never exists. Messages that would create the lost peer again meet
//!   `shard/creation.rs`.
//!
//! Of a group of which only the engine is left the shell hands in an empty log, marked as damaged.

use tinykv_raft::PeerId;
use tinykv_wal::Record;

use super::{RecoveredReplica, Shard};
use crate::machine::StateMachine;
use crate::merge::MergePhase;
use crate::record::{BirthRecord, TombstoneRecord};
use crate::region::{Peer, Region};
use crate::replica::stored_state;
use crate::run::{Awaiting, Durable, Run};
use crate::tombstone::Tombstone;

impl<S: StateMachine> Shard<S> {
    /// Who a group's peer is, by the engine's state of its region.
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
            may_have_lived: true,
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
        self.range_owners.hold(left.map(|range| (group, range)));
        run.record(Record::Tombstone {
            group,
            payload: record.encode(),
        });
        run.awaiting.push(Awaiting {
            group,
            peer: record.peer.id,
            what: Durable::Tombstone,
        });
        self.tombstones.insert(group, Tombstone::recording(record));
    }
}

fn stored_region<S: StateMachine>(
    found: &RecoveredReplica,
    run: &Run<'_, S::Reply>,
) -> Option<Region> {
    // What cannot be read tells nothing; the next peer's snapshot replaces it.
    let state = stored_state::<S>(found, run).ok().flatten()?;
    Some(state.region)
}
