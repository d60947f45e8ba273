//! A shard: a set of groups owned by one thread.

mod creation;
mod handover;
mod hibernation;
mod merging;
mod placing;
mod priority;
mod recovery;
mod replicas;
mod routing;
mod splitting;
mod timers;
mod unidentified;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use tinykv_raft::{GroupId, LeaderPriority, PeerId, Ready};

use crate::config::ShardConfig;
use crate::effects::{Effects, PersistToken, RegionChange};
use crate::event::Event;
use crate::machine::{Reader, StateMachine, Write};
use crate::peer_digest::PeerDigest;
use crate::range_owners::RangeOwners;
use crate::region::{Peer, StoreId};
use crate::replica::{CatchUpCounts, GroupStatus, LifecycleState, Replica, TickRate};
use crate::run::{PersistWaiter, Run};
use crate::stall::StallDetector;
use crate::store_support::HOLD_MAX;
use crate::supports::SupportEpochs;
use crate::tombstone::{Stage, Tombstone};

use self::hibernation::HibernationIndex;
use self::replicas::{Handle, Replicas};
use self::timers::TimerWheel;

pub use self::handover::Handover;
pub use self::placing::{RecoveredShard, divide_recovered};
pub use self::recovery::{RecoverError, RecoveredReplica, RecoveredTombstone};

/// Ticks for which a commit waits for an append to carry it, before the stores' heartbeats list it. A
/// listed commit costs each follower a visit. Reads on followers ask for the commit, and do not wait.
const COMMIT_NOTICE_TICKS: u32 = 10;

/// Creates a group's state machine when its local peer is created or recovered.
pub type Factory<S> = Box<dyn Fn(GroupId) -> S + Send>;

/// All groups of one shard thread. Deterministic: the same events at the same times, over the same
/// reader, give the same effects.
pub struct Shard<S: StateMachine> {
    config: ShardConfig,
    factory: Factory<S>,
    replicas: Replicas<S>,
    tombstones: BTreeMap<GroupId, Tombstone>,
    /// Runs whose records are not yet known to be durable, oldest first.
    unpersisted: VecDeque<UnpersistedRun>,
    last_token: PersistToken,
    /// The peers that wait for the runs in `unpersisted`, oldest first.
    awaiting: VecDeque<(PersistToken, PersistWaiter)>,
    buffers: Buffers<S::Reply>,
    /// The local children of splits, by parent. Some may have been destroyed.
    children: BTreeMap<GroupId, BTreeSet<GroupId>>,
    /// The children activated by a split that the last run applied.
    activated_children: BTreeSet<GroupId>,
    /// The groups that were taken over from other shards since the last run.
    arrivals: Vec<GroupId>,
    /// Tombstones whose parents have yet to apply the split.
    tombstones_awaiting_split: BTreeSet<GroupId>,
    hibernation: HibernationIndex,
    timers: TimerWheel,
    /// Settled leaders whose followers may not know their commit index, each after the tick at which it
    /// is listed.
    unannounced: VecDeque<(u64, GroupId)>,
    supports: SupportEpochs,
    /// Whether some peer can make progress once the runs in `unpersisted` are durable.
    awaits_log: bool,
    /// The stores known to be alive ([`Event::StoreFresh`]).
    fresh: BTreeSet<StoreId>,
    /// The priority set by the shell. `config` holds the effective one.
    wanted_priority: LeaderPriority,
    stall: StallDetector,
    /// Whether another shard has found the disk stalled.
    is_store_stalled: bool,
    /// The key ranges held by all groups of the store.
    range_owners: Arc<RangeOwners>,
    /// The lowest peer id that is known to be new ([`Event::NewPeersFrom`]).
    new_peers_from: Option<PeerId>,
    /// The time of the last run.
    now: Duration,
    /// Set by [`Event::Shutdown`], after which all requests are rejected.
    is_shut_down: bool,
}

/// A run whose records are not known to be durable.
struct UnpersistedRun {
    token: PersistToken,
    since: Duration,
    /// Whether the run wrote records. A run that only sends messages needs no sync of its own.
    has_records: bool,
}

/// Empty lists that keep their capacity between runs, so that a run allocates none of its own.
struct Buffers<R> {
    effects: Effects<R>,
    awaiting: Vec<PersistWaiter>,
    ready: Option<Box<Ready>>,
    writes: Vec<Write>,
    finished: Vec<Handle>,
}

impl<R> Buffers<R> {
    /// Lends the buffers to a run, or takes them back.
    fn swap(&mut self, run: &mut Run<'_, R>) {
        std::mem::swap(&mut self.awaiting, &mut run.awaiting);
        std::mem::swap(&mut self.ready, &mut run.ready);
        std::mem::swap(&mut self.writes, &mut run.writes);
    }
}

impl<S: StateMachine> Shard<S> {
    /// Creates a shard without groups.
    ///
    /// # Panics
    /// If the shard uses support, and the hold after a restart would not cover this store's promises.
    pub fn new(config: ShardConfig, factory: Factory<S>) -> Shard<S> {
        assert!(
            !config.uses_support || config.vote_hold >= HOLD_MAX,
            "a vote hold of {:?} is too short",
            config.vote_hold
        );
        Shard {
            wanted_priority: config.leader_priority,
            stall: StallDetector::default(),
            timers: TimerWheel::new(config.slow_ticks()),
            config,
            factory,
            replicas: Replicas::new(),
            tombstones: BTreeMap::new(),
            unpersisted: VecDeque::new(),
            last_token: PersistToken(0),
            awaiting: VecDeque::new(),
            buffers: Buffers {
                effects: Effects::default(),
                awaiting: Vec::new(),
                ready: None,
                writes: Vec::new(),
                finished: Vec::new(),
            },
            children: BTreeMap::new(),
            activated_children: BTreeSet::new(),
            arrivals: Vec::new(),
            is_store_stalled: false,
            tombstones_awaiting_split: BTreeSet::new(),
            hibernation: HibernationIndex::default(),
            unannounced: VecDeque::new(),
            supports: SupportEpochs::default(),
            awaits_log: false,
            fresh: BTreeSet::new(),
            range_owners: Arc::default(),
            new_peers_from: None,
            now: Duration::ZERO,
            is_shut_down: false,
        }
    }

    /// Sets [`ShardConfig::observe_writes`] for the next runs.
    pub fn set_observe_writes(&mut self, is_on: bool) {
        self.config.observe_writes = is_on;
    }

    /// Returns whether the next [`Event::Persisted`] needs a run of its own. Otherwise it can wait for
    /// the next other event, which saves a follower one wakeup for each append.
    pub fn awaits_log(&self) -> bool {
        self.awaits_log || self.stall.stalled_since().is_some()
    }

    /// Returns whether all groups hibernate and no timer is running, so that ticks may be rare.
    pub fn is_idle(&self) -> bool {
        self.timers.is_empty()
            && self.unpersisted.is_empty()
            && self.stall.stalled_since().is_none()
            && !self.supports.is_any_wanted()
    }

    /// Processes all events in `inbox` and returns the effects to execute. `now` is the monotonic
    /// time, read by the shell just before the call. It must never decrease.
    pub fn run_once(
        &mut self,
        inbox: &mut Vec<Event>,
        now: Duration,
        reader: &dyn Reader,
    ) -> Effects<S::Reply> {
        assert!(
            now >= self.now,
            "the monotonic clock went back from {:?} to {now:?}",
            self.now
        );
        self.now = now;
        let is_priority_new = self.choose_priority(inbox);
        let config = self.config.clone();
        let mut run = Run::new(now, &config, reader);
        std::mem::swap(&mut run.effects, &mut self.buffers.effects);
        self.buffers.swap(&mut run);
        run.fresh = std::mem::take(&mut self.fresh);
        run.stall = std::mem::take(&mut self.stall);
        run.supports = std::mem::take(&mut self.supports);
        if is_priority_new {
            self.apply_priority(&run);
        }
        self.after_splits(&mut run);
        self.after_moves(&mut run);
        for event in inbox.drain(..) {
            self.dispatch(event, &mut run);
            self.check_lifecycles();
        }
        self.finish(run)
    }

    /// Keeps the buffers of executed effects for the next run. Calling this is optional.
    pub fn recycle(&mut self, effects: Effects<S::Reply>) {
        assert!(
            effects.replies.is_empty() && effects.persist.is_none(),
            "effects are recycled before they are executed"
        );
        self.buffers.effects = effects;
    }

    /// Checks, in debug builds, that every touched peer is in a consistent lifecycle state.
    fn check_lifecycles(&self) {
        if cfg!(debug_assertions) {
            self.replicas.touched().for_each(Replica::check_lifecycle);
        }
    }

    /// Returns the shard's replicas with their group ids.
    pub fn replicas(&self) -> impl Iterator<Item = (GroupId, &Replica<S>)> {
        self.replicas.iter()
    }

    /// Returns the local replica of `group`.
    pub fn replica(&self, group: GroupId) -> Option<&Replica<S>> {
        self.replicas.get(group)
    }

    /// Returns the ids of the shard's groups, ascending.
    pub fn groups(&self) -> impl Iterator<Item = GroupId> {
        self.replicas.iter().map(|(group, _)| group)
    }

    /// Returns the hash of the shard's peers and their epochs.
    pub fn peer_digest(&self) -> PeerDigest {
        let mut presence = PeerDigest::default();
        for (group, replica) in self.replicas.iter() {
            presence.add(group, replica.peer().id, replica.epoch());
        }
        presence
    }

    /// Returns the destroyed peers whose data is fully dropped, for the groups after `above`,
    /// ascending.
    pub fn tombstones(&self, above: GroupId) -> impl Iterator<Item = (GroupId, PeerId)> {
        let above = (Bound::Excluded(above), Bound::Unbounded);
        let tombstones = self.tombstones.range(above);
        let closed = tombstones.filter(|(_, tombstone)| tombstone.stage == Stage::Closed);
        closed.map(|(group, tombstone)| (*group, tombstone.record.peer.id))
    }

    /// Returns the groups whose local peer is the leader.
    pub fn led_groups(&self) -> impl Iterator<Item = GroupId> {
        let led = self
            .replicas
            .iter()
            .filter(|(_, replica)| replica.is_leader());
        led.map(|(group, _)| group)
    }

    /// Returns the local peer of `group`.
    pub fn peer(&self, group: GroupId) -> Option<Peer> {
        self.replicas.get(group).map(Replica::peer)
    }

    /// Counts the voters that have to catch up.
    pub fn catch_up_counts(&self) -> CatchUpCounts {
        let mut counts = CatchUpCounts::default();
        for (_, replica) in self.replicas.iter() {
            replica.count_catch_up(&mut counts);
        }
        counts
    }

    /// Returns a copy of a group's status. Not for hot paths.
    pub fn status(&self, group: GroupId) -> Option<GroupStatus> {
        self.replicas
            .get(group)
            .map(|replica| replica.status(self.now, &self.config))
    }

    /// Returns the lifecycle state of a local peer.
    #[cfg(test)]
    pub(crate) fn lifecycle(&self, group: GroupId) -> &LifecycleState {
        self.replicas.get(group).expect("a local peer").lifecycle()
    }

    /// Returns the state machine of a local group.
    pub fn machine(&self, group: GroupId) -> Option<&S> {
        self.replicas.get(group).map(Replica::machine)
    }

    /// Ends a run: finishes each touched group, destroys removed peers and registers the records to
    /// persist.
    fn finish(&mut self, mut run: Run<'_, S::Reply>) -> Effects<S::Reply> {
        let mut finished = std::mem::take(&mut self.buffers.finished);
        while let Some(handle) = self.replicas.pop_touched() {
            self.finish_group(handle, &mut run);
            finished.push(handle);
        }
        for handle in finished.drain(..) {
            self.end_run(handle, &mut run.effects);
        }
        self.buffers.finished = finished;
        run.effects.watched_stores = self.hibernation.take_if_changed();
        self.fresh = std::mem::take(&mut run.fresh);
        self.stall = std::mem::take(&mut run.stall);
        run.effects.wanted_support = run.supports.take_if_changed();
        self.supports = std::mem::take(&mut run.supports);
        self.add_descendants_to_replies(&mut run);
        self.update_range_owners(&run);
        let must_persist = !run.effects.wal.is_empty()
            || !run.effects.messages_after_persist.is_empty()
            || !run.awaiting.is_empty();
        if must_persist {
            self.last_token = PersistToken(self.last_token.0 + 1);
            run.effects.persist = Some(self.last_token);
            self.unpersisted.push_back(UnpersistedRun {
                token: self.last_token,
                since: run.now,
                has_records: !run.effects.wal.is_empty(),
            });
            let token = self.last_token;
            self.awaiting
                .extend(run.awaiting.drain(..).map(|it| (token, it)));
        }
        self.awaits_log &= !self.unpersisted.is_empty();
        self.buffers.swap(&mut run);
        run.effects
    }

    /// Sends the snapshots of a finished replica and schedules it, unless the run has destroyed it.
    fn end_run(&mut self, handle: Handle, effects: &mut Effects<S::Reply>) {
        let Some(replica) = self.replicas.at(handle) else {
            self.awaits_log = true;
            return;
        };
        replica.send_snapshots(effects);
        replica.end_run();
        if let Some(progress) = replica.take_progress() {
            effects.progress.push(progress);
        }
        self.awaits_log = self.awaits_log || !replica.ignores_log();
        let limit = self.config.hibernate_after_ticks;
        let pace = replica.tick_rate(limit);
        if pace == TickRate::Slow && replica.queue_commit_notice() {
            let (tick, wait) = (self.timers.tick(), self.config.tick * COMMIT_NOTICE_TICKS);
            // In a group with rare writes, no append would come in time.
            if replica.proposal_interval() > wait {
                self.unannounced.push_front((tick, handle.group));
            } else {
                let due = tick + u64::from(COMMIT_NOTICE_TICKS);
                self.unannounced.push_back((due, handle.group));
            }
        }
        self.hibernation
            .set_tick_rate(handle.group, replica.timer.tick_rate, pace);
        self.timers.schedule(handle.group, &mut replica.timer, pace);
        self.hibernation
            .watch(handle.group, replica.stores_watched(limit));
    }

    /// Removes a replica from the slab and from the hibernation index.
    fn remove(&mut self, group: GroupId) -> Option<Replica<S>> {
        self.hibernation.forget(group);
        self.replicas.remove(group)
    }

    fn finish_group(&mut self, handle: Handle, run: &mut Run<'_, S::Reply>) {
        let group = handle.group;
        if !self.is_shut_down {
            let replica = self.replicas.at(handle);
            if replica.is_none_or(|it| it.try_finish_plain(run)) {
                return;
            }

            // Apply resumes in the run in which the last birth record is known to be durable.
            // Several splits may follow each other.
            self.prepare_split(handle, run);
            loop {
                let Some(replica) = self.replicas.at(handle) else {
                    return;
                };
                replica.finish(run);
                if !self.prepare_split(handle, run) {
                    break;
                }
            }
        }
        let Some(replica) = self.replicas.at(handle) else {
            return;
        };
        replica.stop_if_requested(run);
        if matches!(replica.lifecycle(), LifecycleState::Active) {
            return replica.check_lifecycle();
        }
        if replica.lifecycle().is_damaged() && replica.is_below_split_floor() {
            self.fail_waiting_children(group, run);
        }
        self.destroy_removed(group, run);
        if let Some(replica) = self.replicas.get(group) {
            replica.check_lifecycle();
        }
    }

    /// Destroys a removed peer once no local group needs its log.
    fn destroy_removed(&mut self, group: GroupId, run: &mut Run<'_, S::Reply>) {
        let Some(replica) = self.replicas.get_mut(group) else {
            return;
        };
        if !replica.lifecycle().is_removing() {
            return;
        }
        if replica.may_be_destroyed() {
            self.destroy(group, run);
        } else {
            replica.flush_before_removal(run);
        }
    }

    fn destroy(&mut self, group: GroupId, run: &mut Run<'_, S::Reply>) {
        if let Some(replica) = self.remove(group) {
            let record = replica.destroy(run);
            if record.leftover.is_none() {
                self.range_owners.release(group);
            }
            self.insert_tombstone(group, Tombstone::recording(record));
        }
    }

    fn insert_tombstone(&mut self, group: GroupId, tombstone: Tombstone) {
        self.range_owners
            .on_destroyed(group, tombstone.record.peer.id);
        self.tombstones.insert(group, tombstone);
    }

    /// Updates range ownership before any effect of this run becomes visible.
    fn update_range_owners(&self, run: &Run<'_, S::Reply>) {
        let changes = run.effects.region_changes.iter();
        let regions = changes.filter_map(RegionChange::region);
        self.range_owners
            .set_ranges(regions.map(|region| (region.id, region.range())));
        // A damaged peer never announced its recovered or initial region, but its destruction still
        // drops that range. No other group may claim the range until then.
        for (group, ..) in &run.effects.damaged {
            if let Some(region) = self.replicas.get(*group).and_then(Replica::region) {
                self.range_owners.reserve_leftover(*group, region.range());
            }
        }
    }
}
