//! Creation, recovery, damage and destruction of a peer.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use tinykv_raft::{
    Configuration, Entry, EntryId, GroupId, HardState, Initial, LeadershipChange, LogIndex, Raft,
};
use tinykv_wal::{Record, RecoveredGroup};

use super::hibernation::IdleState;
use super::life::{DamagedPhase, FlushWait, LifecycleState, Origin};
use super::log::LogExtent;
use super::merging::MergeProgress;
use super::requests::Requests;
use super::{Replica, Timer};
use crate::apply::Overlay;
use crate::config::ShardConfig;
use crate::confirmed_reads::ReplicaProgress;
use crate::effects::RegionChange;
use crate::event::BirthParams;
use crate::machine::{ReadError, StateMachine};
use crate::outcome::{Outcome, Refusal, UndeterminedReason};
use crate::record::{BirthRecord, SplitPoint, TombstoneRecord};
use crate::region::{FIRST_ENTRY, Peer, Region, RegionState};
use crate::run::{AwaitedRecord, Run};
use crate::shard::RecoveredReplica;

impl<S: StateMachine> Replica<S> {
    /// Creates a founding member with its first state.
    pub(crate) fn bootstrap(
        birth: BirthParams,
        machine: S,
        run: &mut Run<'_, S::Reply>,
    ) -> Replica<S> {
        let initial = initial_raft_state(&birth.state, run.now);
        let mut replica = Replica::create(birth, None, initial, machine, run);
        replica.is_state_dirty = true;
        replica.restore(run);
        replica
    }

    /// Creates a peer with its region's first state, and logs its birth record in this run.
    pub(super) fn create(
        birth: BirthParams,
        parent: Option<SplitPoint>,
        initial: Initial,
        machine: S,
        run: &mut Run<'_, S::Reply>,
    ) -> Replica<S> {
        let BirthParams { peer, state } = birth;
        let record = BirthRecord {
            peer,
            epoch: state.region.epoch,
            start: state.region.start.clone(),
            state: Some(state.clone()),
            parent,
            may_have_existed: false,
        };
        let origin = match parent {
            Some(_) => Origin::Split,
            None => Origin::Bootstrap,
        };
        let group = state.region.id;
        let mut replica = Replica::create_recorded(group, &record, origin, initial, machine, run);
        replica.parent = parent;
        replica.set_state(state);
        replica
    }

    fn create_recorded(
        group: GroupId,
        birth: &BirthRecord,
        origin: Origin,
        initial: Initial,
        machine: S,
        run: &mut Run<'_, S::Reply>,
    ) -> Replica<S> {
        run.record(Record::Birth {
            group,
            birth: birth.encode(),
            hard_state: initial.hard_state,
            truncated: initial.truncated,
        });
        let life = LifecycleState::Creating(origin);
        let replica = Replica::from_parts(group, birth, life, initial, machine, run.config);
        replica.await_durable(AwaitedRecord::Birth, run);
        replica
    }

    /// Creates a peer in response to a message. The peer waits for a snapshot. If it may have
    /// existed on this store before, it is marked as damaged instead.
    pub(crate) fn create_by_message(
        group: GroupId,
        birth: &BirthRecord,
        machine: S,
        run: &mut Run<'_, S::Reply>,
    ) -> Replica<S> {
        let initial = Initial::new(Configuration::default(), run.now);
        let origin = Origin::Message;
        let mut replica = Replica::create_recorded(group, birth, origin, initial, machine, run);
        if let Err(error) = check_new(birth) {
            replica.on_damage(error, run);
        }
        replica
    }

    /// Recovers a peer at restart. Inconsistent state marks this peer as damaged and does not
    /// affect other peers.
    pub(crate) fn recover(
        found: RecoveredReplica,
        mut birth: BirthRecord,
        split_floor: LogIndex,
        machine: S,
        run: &mut Run<'_, S::Reply>,
    ) -> Replica<S> {
        let (group, parent) = (found.group, birth.parent);
        let is_new = check_new(&birth);
        let known = known_state::<S>(&found, birth.state.take(), run);
        let left = known.as_ref().ok().cloned().flatten();
        let recovered = known.and_then(|state| {
            let mut log = found.log;
            check_log_usable(&log)?;
            is_new?;
            let applied = match found.applied {
                LogIndex(0) if state.is_some() => FIRST_ENTRY.index,
                applied => applied,
            };
            if log.last.index < split_floor {
                return Err(ReadError(format!(
                    "its log ends with {} but it was split at index {split_floor}",
                    log.last
                )));
            }
            // A child's birth record proves that its split entry is committed.
            log.hard_state.commit = log.hard_state.commit.max(split_floor);
            let initial = recover_log(log, found.tail, state.as_ref(), applied, run.now)?;
            Ok((state, initial))
        });
        let (state, initial) = match recovered {
            Ok(recovered) => recovered,
            Err(error) => {
                let initial = Initial::new(Configuration::default(), run.now);
                let life = LifecycleState::recovered(left.as_ref(), false);
                let is_absorbed = life.is_removing();
                let mut replica =
                    Replica::from_parts(group, &birth, life, initial, machine, run.config);
                replica.parent = parent;
                replica.split_floor = split_floor;
                // The state lists the peers to probe about removal, and the range to drop on
                // destruction.
                if let Some(state) = left {
                    replica.set_state(state);
                }
                if is_absorbed {
                    replica.log.flushed = found.applied;
                } else {
                    replica.on_damage(error, run);
                }
                return replica;
            }
        };
        let is_unwritten = found.applied == LogIndex(0);
        let life = LifecycleState::recovered(state.as_ref(), parent.is_some() && is_unwritten);
        let is_active = life.participates_in_raft();
        let mut replica = Replica::from_parts(group, &birth, life, initial, machine, run.config);
        replica.parent = parent;
        replica.split_floor = split_floor;
        replica.log.flushed = found.applied;
        match state {
            Some(state) if is_active => {
                replica.change_state(state, run);
                replica.is_state_dirty = is_unwritten;
                if is_unwritten {
                    replica.write_applied(run);
                }
                replica.restore(run);
            }
            Some(state) => drop(replica.set_state(state)),
            None => replica.announce_leader(run),
        }
        replica
    }

    pub(super) fn from_parts(
        group: GroupId,
        birth: &BirthRecord,
        life: LifecycleState,
        initial: Initial,
        machine: S,
        config: &ShardConfig,
    ) -> Replica<S> {
        let truncated = initial.truncated;
        let peer = birth.peer;
        let raft = Raft::new(raft_config(group, peer, config), initial);
        let applied = raft.applied();
        let term = raft.term_at(applied).unwrap_or_default();
        Replica {
            group,
            peer,
            lifecycle: life,
            birth_epoch: birth.epoch,
            state: None,
            region: Arc::new(Region {
                id: group,
                start: birth.start.clone(),
                ..Region::default()
            }),
            is_state_dirty: false,
            applied: EntryId {
                term,
                index: applied,
            },
            leadership: LeadershipChange {
                role: raft.role(),
                leader: raft.leader(),
                term: raft.term(),
            },
            raft,
            machine,
            committed: VecDeque::new(),
            committed_bytes: 0,
            parked: None,
            prefetches_left: 0,
            is_being_checked: false,
            overlay: Overlay::default(),
            requests: Requests::default(),
            transfer: None,
            voter_check: None,
            merging: MergeProgress::default(),
            offered: None,
            snapshots_wanted: Vec::new(),
            sending: BTreeMap::new(),
            timed_entry: None,
            log: LogExtent::new(truncated),
            published: None,
            is_lease_queued: false,
            dismissing: Vec::new(),
            dismissed: Vec::new(),
            dismissed_ticks: 0,
            non_members: BTreeMap::new(),
            last_heard: BTreeMap::new(),
            absent: BTreeSet::new(),
            idle: IdleState::default(),
            timer: Timer::default(),
            is_commit_queued: false,
            proposed_at: [Duration::ZERO; 2],
            listed_commit: LogIndex(0),
            early_commit: None,
            progress: ReplicaProgress::default(),
            campaign_at: None,
            campaign_delay: Duration::ZERO,
            election_pause_ticks: 0,
            leaderless_ticks: 0,
            parent: None,
            campaigns_first: false,
            proposed_split: None,
            splitting: None,
            split_floor: LogIndex(0),
        }
    }

    pub(super) fn restore(&mut self, run: &mut Run<'_, S::Reply>) {
        let state = self.state.clone().expect("restored only with a state");
        if let Err(error) = self.machine.restore(&state, run.reader) {
            self.on_damage(error, run);
        }
    }

    /// Marks the replica as damaged. It fails all pending requests and stays silent until it is
    /// replaced (D7).
    pub(super) fn on_damage(&mut self, error: ReadError, run: &mut Run<'_, S::Reply>) {
        if self.lifecycle.is_damaged() {
            return;
        }
        self.release_followers(run);
        self.become_damaged();
        self.fail_all(UndeterminedReason::Damaged, &Refusal::Damaged, run);
        self.discard_offer(run);
        self.discard_pending_snapshot(run);
        self.abandon_pending_merge(run);
        run.effects.damaged.push((self.group, self.peer.id, error));
    }

    /// Fails all pending requests and revokes the lease.
    pub(crate) fn fail_all(
        &mut self,
        doubt: UndeterminedReason,
        refusal: &Refusal,
        run: &mut Run<'_, S::Reply>,
    ) {
        let (proposed, reads) = self.requests.take_all();
        for waiting in proposed {
            run.reply(Some(waiting.waiter), Outcome::Undetermined(doubt));
        }
        for waiting in reads {
            run.refuse(Some(waiting.waiter), refusal.clone());
        }
        self.end_transfer(Outcome::Undetermined(doubt), run);
        self.end_voter_check(refusal.clone(), run);
        self.revoke_lease(run);
    }

    pub(super) fn revoke_lease(&mut self, run: &mut Run<'_, S::Reply>) {
        if self.published.take().is_some() {
            // A lease that this run has granted would be published after its revocation. The search
            // is conditional, because one run may change the leases of all groups.
            if self.is_lease_queued {
                run.effects.leases.retain(|cell| cell.group != self.group);
            }
            run.effects.lease_revocations.push(self.group);
        }
    }

    /// Destroys the peer: fails all pending requests and logs the tombstone. The data is dropped
    /// once the tombstone is durable. Returns the tombstone, which describes the leftover data.
    pub(crate) fn destroy(mut self, run: &mut Run<'_, S::Reply>) -> TombstoneRecord {
        assert!(
            self.lifecycle.install().is_none(),
            "a peer does not die while its data is being replaced"
        );
        self.fail_all(
            UndeterminedReason::RegionGone,
            &Refusal::RegionNotFound,
            run,
        );
        self.discard_offer(run);
        self.discard_pending_snapshot(run);
        self.abandon_pending_merge(run);
        let record = self.tombstone(self.merge_target());
        run.record(Record::Tombstone {
            group: self.group,
            payload: record.encode(),
        });
        self.await_durable(AwaitedRecord::Tombstone, run);
        run.announce(RegionChange::Gone {
            group: self.group,
            peer: self.peer.id,
        });
        record
    }

    /// Destroys a peer whose tombstone was already logged with its target's installation.
    pub(crate) fn destroy_without_logging(mut self, run: &mut Run<'_, S::Reply>) {
        self.fail_all(
            UndeterminedReason::RegionGone,
            &Refusal::RegionNotFound,
            run,
        );
        self.discard_pending_snapshot(run);
        self.abandon_pending_merge(run);
        run.announce(RegionChange::Gone {
            group: self.group,
            peer: self.peer.id,
        });
    }

    /// Handles placement's report that this peer was removed or that its group was merged away. In
    /// the second case, the local target may still have to absorb it.
    pub(crate) fn on_destroy_request(&mut self) {
        let is_damaged = self.lifecycle.is_damaged();
        if self.may_be_removed() && (is_damaged || !self.defer_removal_for_merge()) {
            self.become_removed();
        }
    }

    /// Handles the group's own report that this peer was removed. No merge can need the peer: a
    /// frozen region cannot change its membership, so any freeze that included this peer was rolled
    /// back.
    pub(crate) fn on_removed(&mut self) {
        if self.may_be_removed() && (self.lifecycle.is_damaged() || !self.is_awaited_by_target()) {
            self.become_removed();
        }
    }

    fn may_be_removed(&self) -> bool {
        self.lifecycle.install().is_none() && self.lifecycle.stop_reason().is_none()
    }

    /// Continues a pending removal once all entries that other groups depend on are applied.
    pub(super) fn maybe_continue_removal(&mut self) {
        if matches!(self.lifecycle, LifecycleState::PendingRemoval) && !self.is_below_split_floor()
        {
            self.transition_to(LifecycleState::Removing(FlushWait::default()));
        }
    }

    /// Fails a removed peer's requests and requests a flush. The peer is kept until then, because
    /// its log is needed to restore its children's initial data.
    pub(crate) fn flush_before_removal(&mut self, run: &mut Run<'_, S::Reply>) {
        self.fail_all(
            UndeterminedReason::RegionGone,
            &Refusal::RegionNotFound,
            run,
        );
        if let LifecycleState::Removing(wait)
        | LifecycleState::Damaged(DamagedPhase::Removing(wait)) = &mut self.lifecycle
            && wait.ticks.is_multiple_of(FLUSH_TICKS)
        {
            wait.ticks += 1;
            run.effects.flush = true;
        }
    }
}

/// Ticks between repeated flush requests.
const FLUSH_TICKS: u32 = 40;

/// Returns the initial Raft state of a new group.
pub(super) fn initial_raft_state(state: &RegionState, now: Duration) -> Initial {
    Initial {
        hard_state: HardState {
            term: FIRST_ENTRY.term,
            vote: None,
            commit: FIRST_ENTRY.index,
        },
        applied: FIRST_ENTRY.index,
        truncated: FIRST_ENTRY,
        last: FIRST_ENTRY,
        ..Initial::new(state.region.configuration(), now)
    }
}

fn raft_config(group: GroupId, peer: Peer, config: &ShardConfig) -> tinykv_raft::Config {
    let seed = (config.seed ^ group.0.rotate_left(32)).wrapping_add(peer.id.0);
    tinykv_raft::Config {
        election_ticks_min: config.election_ticks_min,
        election_ticks_max: config.election_ticks_max,
        heartbeat_ticks: config.heartbeat_ticks,
        append_bytes_max: config.append_bytes_max,
        in_flight_bytes_max: config.in_flight_bytes_max,
        in_flight_messages_max: config.in_flight_messages_max,
        uncommitted_bytes_max: config.uncommitted_bytes_max,
        memory_bytes_max: config.memory_bytes_max,
        vote_hold: config.vote_hold,
        leader_priority: config.leader_priority,
        ..tinykv_raft::Config::new(peer.id, seed)
    }
}

/// Checks that a recovered log is usable: it is undamaged and has no unfinished installation.
fn check_log_usable(log: &RecoveredGroup) -> Result<(), ReadError> {
    let problem = if log.damaged {
        "an acknowledged part of its log is damaged"
    } else if log.installing.is_some() {
        "an interrupted snapshot installation was not redone"
    } else {
        return Ok(());
    };
    Err(ReadError(problem.to_owned()))
}

fn check_new(birth: &BirthRecord) -> Result<(), ReadError> {
    if !birth.may_have_existed {
        return Ok(());
    }
    let problem = "the log was damaged, and this peer's records may be lost";
    Err(ReadError(problem.to_owned()))
}

/// Returns the region's state from the LSM, or from the birth record if the LSM has none yet.
fn known_state<S: StateMachine>(
    found: &RecoveredReplica,
    at_birth: Option<RegionState>,
    run: &Run<'_, S::Reply>,
) -> Result<Option<RegionState>, ReadError> {
    match stored_state::<S>(found, run)? {
        None => Ok(at_birth),
        stored => Ok(stored),
    }
}

/// Returns the region's state from the LSM, or `None` if nothing of the group was applied.
pub(crate) fn stored_state<S: StateMachine>(
    found: &RecoveredReplica,
    run: &Run<'_, S::Reply>,
) -> Result<Option<RegionState>, ReadError> {
    if found.applied == LogIndex(0) {
        return Ok(None);
    }
    let Some(bytes) = run.reader.load(&S::state_key(found.group))? else {
        return Err(ReadError(
            "the engine has its data but no region state".to_owned(),
        ));
    };
    let state = RegionState::decode(&bytes).map_err(|error| ReadError(error.to_string()))?;
    if state.region.id != found.group {
        return Err(ReadError("its region state is another group's".to_owned()));
    }
    Ok(Some(state))
}

fn recover_log(
    log: RecoveredGroup,
    tail: Vec<Entry>,
    state: Option<&RegionState>,
    applied: LogIndex,
    now: Duration,
) -> Result<Initial, ReadError> {
    if applied < log.truncated.index {
        return Err(ReadError(format!(
            "its log begins after {} but only {applied} is applied",
            log.truncated
        )));
    }
    if applied > log.last.index {
        return Err(ReadError(format!(
            "its log ends with {} but {applied} is applied",
            log.last
        )));
    }
    let mut hard_state = log.hard_state;
    hard_state.commit = hard_state.commit.max(applied).min(log.last.index);
    hard_state.term = hard_state.term.max(log.last.term);
    Ok(Initial {
        hard_state,
        configuration: state
            .map(|state| state.region.configuration())
            .unwrap_or_default(),
        applied,
        truncated: log.truncated,
        terms: log.terms,
        last: log.last,
        tail,
        started_at: now,
        birth: tinykv_raft::Birth::Restarted,
    })
}
