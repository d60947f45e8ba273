//! Reapplies entries that were applied but not flushed, using the same code as a running store.
//!
//! The shard's storage requests are served but it receives no messages, so it neither leads nor
//! follows: it applies its logs and then idles. A log may end with entries that a single replica
//! does not know to be committed. These are applied too, because they may include an acknowledged
//! write.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::Reply;
use tinykv_engine::{Engine, EngineError, GroupRecovery};
use tinykv_lsm::Snapshot;
use tinykv_machine::apply::StoreMachine;
use tinykv_raft::{EntryId, GroupId, LogIndex, Payload, Term};
use tinykv_replica::{
    BirthRecord, Effect, Effects, EntryFetch, Event, LsmReader, Peer, ReadError, RecoveredReplica,
    RecoveredTombstone, Region, RegionChange, Shard, ShardConfig, StoreId, ValueFetch,
};
use tinykv_wal::Wal;

/// Number of ticks without progress after which the remaining entries are assumed to be waiting for
/// other stores.
const IDLE_TICKS_MAX: u32 = 3;

/// An election timeout longer than any replay, so that no group starts an election.
const ELECTION_TICKS: u32 = 1 << 16;

/// One replica after its log was applied.
#[derive(Clone, Debug)]
pub(super) struct Replica {
    pub(super) peer: Peer,
    /// The latest term that the replica knows.
    pub(super) term: Term,
    /// The last entry applied.
    pub(super) applied: EntryId,
    /// The last entry of the replica's log, or `None` if the log has no records for it.
    pub(super) last: Option<EntryId>,
    /// The last entry that is known to be committed.
    pub(super) committed: LogIndex,
    /// The region before the membership changes that are not known to be committed, if there are any.
    pub(super) settled: Option<Region>,
    /// The reason the log could not be fully applied, if any.
    pub(super) problem: Option<String>,
    /// Whether the replica is marked as damaged, and so does not participate in its region.
    pub(super) is_damaged: bool,
}

/// Applies all logs as far as possible, writing the results to the LSM tree.
pub(super) fn replay(
    engine: &Engine,
    wal: &mut Wal,
    groups: &BTreeMap<GroupId, GroupRecovery>,
    tombstones: &BTreeMap<GroupId, Bytes>,
) -> Result<BTreeMap<GroupId, Replica>, EngineError> {
    let births = groups.values().map(|found| &found.log.birth);
    let mut births = births.filter_map(|birth| BirthRecord::decode(birth).ok());
    let store = births.next().map_or(StoreId(1), |birth| birth.peer.store);
    let mut config = ShardConfig::new(store, 0);
    config.election_ticks_min = ELECTION_TICKS;
    config.election_ticks_max = 2 * ELECTION_TICKS;
    let found = groups
        .iter()
        .map(|(group, found)| prepare_for_replay(*group, found));
    let destroyed = |(group, payload): (&GroupId, &Bytes)| RecoveredTombstone {
        group: *group,
        payload: payload.clone(),
        applied: engine.applied(*group),
    };
    let recovered = Shard::recover(
        config,
        Box::new(|_| StoreMachine),
        found.collect(),
        tombstones.iter().map(destroyed).collect(),
        &LsmReader::new(engine.lsm(), &|_, _| false),
        Duration::ZERO,
    );
    let (shard, effects) = recovered.map_err(|error| EngineError::Damaged {
        path: engine.dir().to_owned(),
        what: error.to_string(),
    })?;
    let mut replay = Replay {
        engine,
        wal,
        shard,
        inbox: Vec::new(),
        problems: BTreeMap::new(),
        memberships: BTreeMap::new(),
    };
    replay.run(effects)?;
    Ok(replay.replicas(groups))
}

/// Prepares a group for replay: clears its damage mark and treats its whole log as committed.
fn prepare_for_replay(group: GroupId, found: &GroupRecovery) -> RecoveredReplica {
    let mut log = found.log.clone();
    log.damaged = false;
    log.hard_state.commit = log.last.index;
    if let Some((snapshot, _)) = &log.installing
        && found.applied >= snapshot.index
    {
        log.installed = log.installing.take();
    }
    RecoveredReplica {
        group,
        log,
        tail: Vec::new(),
        applied: found.applied,
    }
}

struct Replay<'a> {
    engine: &'a Engine,
    wal: &'a mut Wal,
    shard: Shard<StoreMachine>,
    inbox: Vec<Event>,
    problems: BTreeMap<GroupId, String>,
    /// Each region at each of its membership versions during the replay.
    memberships: BTreeMap<GroupId, BTreeMap<u64, Region>>,
}

impl Replay<'_> {
    fn run(&mut self, recovered: Effects<Reply>) -> Result<(), EngineError> {
        self.execute(recovered)?;
        let (mut idle_ticks, mut before) = (0, self.engine.lsm().snapshot().sequence());
        loop {
            if self.inbox.is_empty() {
                // Some entries are applied in a separate run, at the latest on the next tick.
                let now = self.engine.lsm().snapshot().sequence();
                idle_ticks = if now == before { idle_ticks + 1 } else { 0 };
                before = now;
                if idle_ticks > IDLE_TICKS_MAX {
                    return Ok(());
                }
                self.inbox.push(Event::Tick);
            }
            let reader = LsmReader::new(self.engine.lsm(), &|_, _| false);
            let shard = &mut self.shard;
            let effects = shard.run_once(&mut self.inbox, Duration::ZERO, &reader);
            self.execute(effects)?;
        }
    }

    /// Executes the shard's effects, except that messages are dropped and the data of removed peers
    /// is kept.
    fn execute(&mut self, mut effects: Effects<Reply>) -> Result<(), EngineError> {
        effects.execute(|effect| {
            match effect {
                Effect::Write(batch) => drop(self.engine.write(batch)?),
                Effect::ReportDamage(group, _, error) => {
                    self.problems.insert(group, error.to_string());
                }
                Effect::Persist(write) => {
                    self.wal.append(&write.batch)?;
                    self.wal.sync()?;
                    self.inbox.push(Event::Persisted(write.token));
                }
                Effect::FetchEntries(request) => {
                    let event = self.fetch_entries(request);
                    self.inbox.push(event);
                }
                Effect::FetchValues(fetch) => {
                    let snapshot = self.engine.lsm().snapshot();
                    self.inbox.push(fetch_values(&snapshot, &fetch));
                }
                Effect::Publish(RegionChange::Region { state, .. }) => {
                    let known = self.memberships.entry(state.region.id).or_default();
                    known.insert(state.region.epoch.conf_ver, state.region.clone());
                }
                Effect::Post(message) => self.inbox.push(Event::Local(message)),
                _ => {}
            }
            Ok(())
        })
    }

    fn fetch_entries(&self, request: EntryFetch) -> Event {
        let (log, fetch) = (self.engine.log_reader(), &request.fetch);
        let entries = log.entries(request.group, fetch.from, fetch.upto, fetch.bytes_max);
        let entries = entries.map_err(|error| ReadError(error.to_string()));
        Event::EntriesFetched { request, entries }
    }

    /// Returns a region before the membership changes in the entries after `committed`, if there are any.
    fn region_before(&self, group: GroupId, committed: LogIndex, last: EntryId) -> Option<Region> {
        let log = self.engine.log_reader();
        let entries = (committed < last.index)
            .then(|| log.entries(group, committed.next(), last.index, usize::MAX));
        let entries = entries?.ok()?;
        let changes = entries
            .iter()
            .filter(|it| matches!(it.payload, Payload::Membership(_)))
            .count();
        let newest_first = self.memberships.get(&group)?.values().rev();
        newest_first.skip(1).take(changes).next_back().cloned()
    }

    /// Returns the replicas that exist after the replay.
    fn replicas(&self, groups: &BTreeMap<GroupId, GroupRecovery>) -> BTreeMap<GroupId, Replica> {
        let living = self.shard.groups();
        let replicas = living.filter_map(|group| {
            let status = self.shard.status(group)?;
            let found = groups.get(&group).map(|found| &found.log);
            let last = found.map(|log| log.last);
            let term = found.map_or(Term(0), |log| log.hard_state.term.max(log.last.term));
            // Use the engine's applied index, because the core of a stopped replica has lost its
            // own.
            let applied = EntryId {
                index: self.engine.applied(group),
                term: status
                    .applied
                    .term
                    .max(last.map_or(Term(0), |last| last.term)),
            };
            let is_behind = last.is_some_and(|last| applied.index < last.index);
            let waits = || "it waits for other stores".to_owned();
            let known = self.problems.get(&group).cloned();
            let flushed = groups
                .get(&group)
                .map_or(LogIndex(0), |found| found.applied);
            let committed = found.map_or(applied.index, |log| log.hard_state.commit.max(flushed));
            let replica = Replica {
                peer: status.peer,
                term,
                applied,
                last,
                committed,
                settled: last.and_then(|last| self.region_before(group, committed, last)),
                problem: known.or_else(|| is_behind.then(waits)),
                is_damaged: found.is_some_and(|log| log.damaged),
            };
            Some((group, replica))
        });
        replicas.collect()
    }
}

fn fetch_values(snapshot: &Snapshot, fetch: &ValueFetch) -> Event {
    let values = fetch.read(snapshot);
    Event::ValuesFetched {
        group: fetch.group,
        entry: fetch.entry,
        values: values.map_err(|error| ReadError(error.to_string())),
    }
}
