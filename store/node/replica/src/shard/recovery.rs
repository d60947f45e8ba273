//! Recovers a shard after a restart.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::Hasher;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{Entry, GroupHasher, GroupId, LogIndex};
use tinykv_wal::RecoveredGroup;

use super::placing::AppliedLogs;
use super::splitting::split_floors;
use super::{Factory, Shard};
use crate::codec::FormatError;
use crate::config::ShardConfig;
use crate::effects::Effects;
use crate::machine::{Reader, StateMachine};
use crate::range_owners::RangeOwners;
use crate::record::{BirthRecord, TombstoneRecord};
use crate::region::Region;
use crate::replica::Replica;
use crate::run::Run;
use crate::tombstone::Tombstone;

/// The number of recovered peers whose election timers start in one tick. If thousands campaign together,
/// their votes take longer than an election timeout, and they all campaign again.
const ELECTIONS_PER_TICK: usize = 200;

/// The most ticks over which those timers start.
const ELECTION_SPREAD_TICKS_MAX: usize = 100;

/// One group's recovered state, from the log and the LSM.
#[derive(Clone, Debug)]
pub struct RecoveredReplica {
    /// The group.
    pub group: GroupId,
    /// The group's state in the log. Any interrupted installation has already been redone.
    pub log: RecoveredGroup,
    /// The newest entries, ending at `log.last`. The shell chooses how many to read, possibly none.
    pub tail: Vec<Entry>,
    /// The LSM's applied index; 0 if it has none.
    pub applied: LogIndex,
}

/// A destroyed peer's recovered tombstone.
#[derive(Clone, Debug)]
pub struct RecoveredTombstone {
    /// The group.
    pub group: GroupId,
    /// Payload of the tombstone record.
    pub payload: Bytes,
    /// The LSM's applied index of the group; 0 if it has none.
    pub applied: LogIndex,
}

/// A birth or tombstone record that cannot be decoded, so a different build must have written it. A
/// damaged group is not an error: it is reported in [`Effects::damaged`] and does not participate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("group {group}: {error}")]
pub struct RecoverError {
    /// The group.
    pub group: GroupId,
    /// The decoding error.
    pub error: FormatError,
}

impl<S: StateMachine> Shard<S> {
    /// Creates a shard from the recovered groups. The returned effects announce the regions in
    /// service, redo lost writes and drop the leftover data of destroyed peers. They must be
    /// executed before the first run.
    ///
    /// `tombstones` must also include those of earlier peers of groups that exist again.
    pub fn recover(
        config: ShardConfig,
        factory: Factory<S>,
        groups: Vec<RecoveredReplica>,
        tombstones: Vec<RecoveredTombstone>,
        reader: &dyn Reader,
        now: Duration,
    ) -> Result<(Shard<S>, Effects<S::Reply>), RecoverError> {
        let shard = Shard::new(config, factory);
        shard.recovered(groups, tombstones, reader, now)
    }

    /// Like [`Shard::recover`], for one of several shards that share a store's [`RangeOwners`]. No
    /// shard may run until all are recovered. [`divide_recovered`](crate::divide_recovered) determines
    /// the groups of each.
    pub fn recover_in(
        range_owners: Arc<RangeOwners>,
        config: ShardConfig,
        factory: Factory<S>,
        found: super::RecoveredShard,
        reader: &dyn Reader,
        now: Duration,
    ) -> Result<(Shard<S>, Effects<S::Reply>), RecoverError> {
        let mut shard = Shard::new(config, factory);
        shard.range_owners = range_owners;
        shard.recovered(found.replicas, found.tombstones, reader, now)
    }

    fn recovered(
        self,
        groups: Vec<RecoveredReplica>,
        tombstones: Vec<RecoveredTombstone>,
        reader: &dyn Reader,
        now: Duration,
    ) -> Result<(Shard<S>, Effects<S::Reply>), RecoverError> {
        let mut shard = self;
        shard.now = now;
        let config = shard.config.clone();
        let mut run = Run::new(now, &config, reader);
        let (mut births, mut unidentified) = (BTreeMap::new(), Vec::new());
        for found in &groups {
            let group = found.group;
            let birth = if found.log.birth.is_empty() {
                shard.identify(found, &run)
            } else {
                let decoded = BirthRecord::decode(&found.log.birth);
                Some(decoded.map_err(|error| RecoverError { group, error })?)
            };
            match birth {
                Some(birth) => drop(births.insert(group, birth)),
                None => unidentified.push(found),
            }
        }
        let mut applied = AppliedLogs::default();
        for found in &groups {
            if let Some(birth) = births.get(&found.group) {
                applied.insert(found.group, birth.peer.id, found.applied);
            }
        }
        let live: BTreeSet<GroupId> = groups.iter().map(|found| found.group).collect();
        for found in tombstones {
            if planted(Mutant::TombstonesForgotten) {
                continue;
            }
            let group = found.group;
            let record = TombstoneRecord::decode(&found.payload)
                .map_err(|error| RecoverError { group, error })?;
            let awaits_split = record
                .parent
                .is_some_and(|split| applied.must_replay_split(&split));
            let is_own = record.merged_into.is_none();
            let left = record.leftover.as_ref().filter(|_| is_own);
            let left = left.map(Region::range);
            shard
                .range_owners
                .set_ranges(left.map(|range| (group, range)));
            if awaits_split {
                shard.tombstones_awaiting_split.insert(group);
            }
            // A peer with an unreadable state records no leftover, but its state must be dropped too.
            let has_state = found.applied > LogIndex(0) && !live.contains(&group);
            let tombstone = if record.leftover.is_some() || has_state {
                Tombstone::resumed::<S>(group, record, awaits_split, &mut run)
            } else {
                Tombstone::closed(record)
            };
            shard.insert_tombstone(group, tombstone);
        }
        for found in unidentified {
            shard.destroy_unidentified(found, &mut run);
        }
        let waiting = groups.iter().filter(|found| found.applied == LogIndex(0));
        let points = waiting.filter_map(|found| births.get(&found.group)?.parent);
        let floors = split_floors(points.filter(|split| applied.must_replay_split(split)));
        let count = groups.len();
        for found in groups {
            let group = found.group;
            let Some(birth) = births.remove(&group) else {
                continue;
            };
            let parent = birth.parent;
            let waits_in_vain = found.applied == LogIndex(0)
                && parent.is_some_and(|split| !applied.must_replay_split(&split));
            let floor = floors.get(&group).copied().unwrap_or_default();
            let machine = (shard.factory)(group);
            let mut replica = Replica::recover(found, birth, floor, machine, &mut run);
            replica.election_pause_ticks = election_pause_ticks(group, count, config.seed);
            if let Some(parent) = parent {
                shard.register_child(parent.group, group);
                if waits_in_vain {
                    replica.fail_waiting_child(parent.group, &mut run);
                }
            }
            shard.replicas.insert(group, replica);
        }
        let effects = shard.finish(run);
        Ok((shard, effects))
    }
}

/// Returns the ticks before the election timer starts for one of `count` recovered peers. Each store has its
/// own `seed`, so the peers of a group rarely campaign together.
fn election_pause_ticks(group: GroupId, count: usize, seed: u64) -> u64 {
    let spread = (count / ELECTIONS_PER_TICK).clamp(1, ELECTION_SPREAD_TICKS_MAX);
    let mut hasher = GroupHasher::default();
    hasher.write_u64(group.0);
    hasher.write_u64(seed);
    hasher.finish() % spread as u64
}

#[cfg(test)]
mod tests;
