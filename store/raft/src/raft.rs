//! The state machine and its main inputs. The protocol is implemented in `election`, `follower`,
//! `replication`, `sending` and `membership`, client requests in `requests`, and output in `drain`.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::time::Duration;

use tinykv_mutants::{Mutant, planted};

use crate::config::{Birth, Config, Initial, LeaderPriority};
use crate::error::StepError;
use crate::leadership::Leadership;
use crate::log::Log;
use crate::message::{Message, MessageBody, TransferToken};
use crate::persistence::Persistence;
use crate::prng::Prng;
use crate::ready::{Fetch, LeadershipChange, ReadId, ReadReady, SnapshotRequest};
use crate::support::{SupportBond, SupportEpoch};
use crate::types::{
    Configuration, Entry, EntryId, HardState, LogIndex, Payload, PeerId, SnapshotMetadata, Term,
};

/// One peer of one Raft group.
#[derive(Debug)]
pub struct Raft {
    pub(crate) config: Config,
    pub(crate) prng: Prng,
    /// The latest time passed in by the driver.
    pub(crate) now: Duration,
    /// The latest term seen.
    pub(crate) term: Term,
    /// The peer that this peer voted for in `term`.
    pub(crate) vote: Option<PeerId>,
    /// The leader of `term`, if known.
    pub(crate) leader: Option<PeerId>,
    pub(crate) role_state: RoleState,
    /// The current membership, as of the applied index.
    pub(crate) configuration: Configuration,
    pub(crate) log: Log,
    pub(crate) persistence: Persistence,
    /// Ticks since the last message from the leader, granted vote or campaign start.
    pub(crate) elapsed: u32,
    /// The election timeout in ticks, randomised again for every wait.
    pub(crate) timeout: u32,
    /// The time from which the next tick starts a campaign, regardless of `elapsed`.
    pub(crate) wake_at: Option<Duration>,
    /// The vote hold from echoed rounds. It is never shortened and survives term and role changes.
    pub(crate) vote_hold: VoteHold,
    /// The vote hold that this peer asks for as leader. It never increases.
    pub(crate) round_hold: Duration,
    /// Whether this peer, as leader, relies on the support of its followers' stores.
    pub(crate) uses_support: bool,
    /// The promise that this peer's store renews for it. It survives term and role changes.
    pub(crate) bond: Option<SupportBond>,
    /// The end of the hold that covers any vote holds given before a restart.
    pub(crate) restart_until: Duration,
    /// The end of the hold after a split. Until then, this peer votes only for the candidate on the
    /// store of the parent's leader.
    pub(crate) child_hold_until: Duration,
    /// The indexes of known membership entries after the applied index, committed or not.
    pub(crate) memberships: BTreeSet<LogIndex>,
    /// Entries up to this index have not been read since startup and may be membership entries.
    pub(crate) unseen_upto: LogIndex,
    /// The token of a `TimeoutNow` that is deferred until a committed membership change is applied.
    pub(crate) pending_timeout_now: Option<TransferToken>,
    /// Whether the peer is hibernating, so that ticks have no effect.
    pub(crate) hibernating: bool,
    /// The leader's commit index when this follower's log first reached it, since it last had no leader
    /// or lacked entries. Later lag does not reset it, because that is only flow control.
    pub(crate) caught_up_at: Option<LogIndex>,
    /// The snapshot being installed, if any.
    pub(crate) installing: Option<SnapshotMetadata>,
    pub(crate) outbox: Outbox,
}

/// The peer's role and its role-specific state.
#[derive(Debug)]
pub(crate) enum RoleState {
    Follower,
    PreCandidate(Campaign),
    Candidate(Campaign),
    Leader(Box<Leadership>),
}

/// A (pre-)candidate's state.
#[derive(Debug, Default)]
pub(crate) struct Campaign {
    /// Each voter's reply. A candidate's own vote is added once it is durable.
    pub(crate) votes: BTreeMap<PeerId, bool>,
    /// The earliest time at which a refusing voter's vote hold expires.
    pub(crate) retry_at: Option<Duration>,
    /// Whether vote requests set [`VoteRequest::first`](crate::VoteRequest::first).
    pub(crate) is_first: bool,
}

/// A promise to a leader not to vote or campaign until a given time.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct VoteHold {
    pub(crate) until: Duration,
    /// The term and number of the latest echoed round.
    pub(crate) to: Option<TransferToken>,
}

/// Output waiting for the next Ready.
#[derive(Debug, Default)]
pub(crate) struct Outbox {
    /// Messages in order, and whether each waits for the disk.
    pub(crate) messages: Vec<(Message, SendTiming)>,
    pub(crate) fetch: Vec<Fetch>,
    pub(crate) snapshots: Vec<SnapshotRequest>,
    pub(crate) reads: Vec<ReadReady>,
    pub(crate) failed_reads: Vec<ReadId>,
    pub(crate) install: Option<SnapshotMetadata>,
    pub(crate) withdraw: Option<SupportEpoch>,
    /// Whether committed entries are being read from disk.
    pub(crate) is_fetching: bool,
    /// Committed entries read from disk.
    pub(crate) fetched: Vec<Entry>,
    /// The emptied list of the last append, which the next Ready reuses for its entries.
    pub(crate) spare_entries: Vec<Entry>,
    /// The role, leader and term last reported to the driver.
    pub(crate) reported: Option<LeadershipChange>,
}

impl Outbox {
    /// Returns whether the next Ready would take nothing from here.
    pub(crate) fn is_empty(&self) -> bool {
        self.messages.is_empty()
            && self.fetch.is_empty()
            && self.snapshots.is_empty()
            && self.reads.is_empty()
            && self.failed_reads.is_empty()
            && self.install.is_none()
            && self.withdraw.is_none()
    }
}

/// Whether a message waits for the disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SendTiming {
    /// The message may be sent as soon as its term is durable.
    No,
    /// The message acknowledges a write and must wait until it is durable.
    Persist,
}

impl Raft {
    /// Starts a peer from recovered state. Panics if `config` or `initial` is inconsistent.
    pub fn new(config: Config, initial: Initial) -> Raft {
        if let Err(sentence) = config.validate() {
            panic!("{sentence}");
        }
        let log = Log::new(&initial);
        let in_tail = initial.tail.iter().filter(|entry| is_membership(entry));
        let memberships = in_tail
            .map(|entry| entry.id.index)
            .filter(|it| *it > log.applied());
        let memberships = memberships.collect();
        let unseen_upto = log.first_index_in_memory().previous();
        let after_hold = initial.started_at.saturating_add(config.vote_hold);
        let (restart_until, child_hold_until) = match initial.birth {
            Birth::New => (Duration::ZERO, Duration::ZERO),
            Birth::Split if !planted(Mutant::ChildUnbound) => (Duration::ZERO, after_hold),
            Birth::Restarted if !planted(Mutant::PromiseForgotten) => (after_hold, Duration::ZERO),
            Birth::Split | Birth::Restarted => (Duration::ZERO, Duration::ZERO),
        };
        let is_alone = initial.configuration.is_only_voter(config.id);
        let is_bold = planted(Mutant::ChildUnbound) && initial.birth == Birth::Split;
        let mut raft = Raft {
            prng: Prng::new(config.seed),
            now: initial.started_at,
            term: initial.hard_state.term,
            vote: initial.hard_state.vote,
            leader: None,
            role_state: RoleState::Follower,
            configuration: initial.configuration,
            persistence: Persistence::new(initial.hard_state, log.last().index),
            elapsed: 0,
            timeout: 0,
            wake_at: (is_alone || is_bold).then_some(restart_until.max(child_hold_until)),
            vote_hold: VoteHold::default(),
            round_hold: config.vote_hold,
            uses_support: false,
            bond: None,
            restart_until,
            child_hold_until,
            memberships,
            unseen_upto,
            pending_timeout_now: None,
            hibernating: false,
            caught_up_at: None,
            installing: None,
            outbox: Outbox::default(),
            log,
            config,
        };
        assert!(
            raft.term >= raft.log.last().term,
            "the log is of a later term than {}",
            raft.term
        );
        raft.randomize_timeout();
        if is_alone && initial.birth == Birth::New {
            raft.campaign(initial.started_at);
        }
        raft
    }

    /// Advances the group's timers (election, heartbeat, check-quorum) by one tick.
    pub fn tick(&mut self, now: Duration) {
        self.advance_clock(now);
        if self.hibernating {
            return;
        }
        if matches!(self.role_state, RoleState::Leader(_)) {
            self.tick_leader();
            return;
        }
        self.elapsed += 1;
        self.check_heartbeat_overdue();
        if self.elapsed >= self.timeout || self.wake_at.is_some_and(|at| at <= self.now) {
            self.try_campaign();
        }
    }

    /// Processes a message from another peer. On error, the state is unchanged. `now` must have
    /// been read after the message arrived, because any resulting vote hold starts then.
    pub fn step(&mut self, message: Message, now: Duration) -> Result<(), StepError> {
        self.step_supported(message, None, now)
    }

    /// Like [`Raft::step`], with the current epoch between the two stores. For an append, that is this
    /// store's support for the sender's. For a reply, it is the sender's support for this store.
    pub fn step_supported(
        &mut self,
        message: Message,
        support: Option<SupportEpoch>,
        now: Duration,
    ) -> Result<(), StepError> {
        self.advance_clock(now);
        let Message {
            from,
            to,
            term,
            body,
        } = message;
        /// Maximum term increase per message. A century of one election per second stays below it,
        /// and the limit keeps a bad message from exhausting the term numbers.
        const TERM_LEAP_MAX: u64 = 1 << 32;
        const TERM_MAX: Term = Term(1 << 62);
        if to != self.config.id || from == self.config.id {
            return Err(StepError::WrongReceiver { from, to });
        }
        if term > TERM_MAX || term.0 > self.term.0 + TERM_LEAP_MAX {
            return Err(StepError::AbsurdTerm {
                from,
                term,
                here: self.term,
            });
        }
        match body {
            MessageBody::VoteRequest(request) => self.on_vote_request(from, term, &request),
            MessageBody::VoteReply(reply) => self.on_vote_reply(from, term, &reply),
            MessageBody::Append(append) => self.on_append(from, term, append, support),
            MessageBody::AppendReply(reply) => self.on_append_reply(from, term, &reply, support),
            MessageBody::Snapshot(snapshot) => self.on_snapshot(from, term, snapshot.metadata),
            MessageBody::TimeoutNow(timeout) => self.on_timeout_now(from, term, timeout),
        }
    }

    /// Campaigns as soon as this peer's vote hold allows. The driver calls this when it knows that
    /// the leader is down, staggering the calls so that peers do not all campaign at once. Leaders,
    /// candidates and non-voters ignore it. So do low-priority peers, which wait for their election
    /// timeout.
    pub fn campaign(&mut self, now: Duration) {
        self.advance_clock(now);
        self.leave_hibernation();
        if matches!(self.role_state, RoleState::Follower) && self.wants_leadership() {
            self.try_campaign();
        }
    }

    /// Forgets a leader that the driver knows will not return, so that clients are not redirected
    /// to it. Existing vote holds still apply. The next message from a leader sets the leader
    /// again.
    pub fn forget_leader(&mut self) {
        if matches!(self.role_state, RoleState::Follower) {
            self.leave_hibernation();
            self.leader = None;
        }
    }

    /// Sets this peer's priority for leadership.
    pub fn set_leader_priority(&mut self, leader_priority: LeaderPriority) {
        if self.config.leader_priority == leader_priority {
            return;
        }
        self.config.leader_priority = leader_priority;
        match &mut self.role_state {
            RoleState::Leader(lead) => lead.offered.clear(),
            RoleState::Follower => self.randomize_timeout(),
            RoleState::PreCandidate(_) | RoleState::Candidate(_) => {}
        }
    }

    /// Returns whether this peer has normal leader priority or is the only voter.
    pub(crate) fn wants_leadership(&self) -> bool {
        self.config.leader_priority == LeaderPriority::Normal
            || self.configuration.is_only_voter(self.config.id)
    }

    /// Campaigns immediately despite the vote hold after a split ([`Birth::Split`]). The parent's
    /// leader must be on this peer's store and have applied the split. Repeat the call while there
    /// is no leader, to reach peers that are created slightly later.
    pub fn campaign_first(&mut self, now: Duration) {
        self.advance_clock(now);
        let may = matches!(
            self.role_state,
            RoleState::Follower | RoleState::PreCandidate(_)
        );
        if may && self.leader.is_none() {
            self.begin_campaign(true);
        }
    }

    /// Records that the state machine has applied all entries up to `index`.
    pub fn on_applied(&mut self, index: LogIndex) {
        self.log.set_applied(index);
        if !self.memberships.is_empty() {
            self.memberships = self.memberships.split_off(&index.next());
        }
        self.maybe_campaign_for_transfer();
    }

    /// Records that the log on disk was compacted up to `upto`, which must not exceed the applied
    /// index.
    pub fn compact(&mut self, upto: LogIndex) {
        self.log.compact(upto);
    }

    /// Advances the clock to `now`. An earlier time is ignored.
    pub(crate) fn advance_clock(&mut self, now: Duration) {
        self.now = self.now.max(now);
    }

    /// Returns the term, vote and commit index.
    pub fn hard_state(&self) -> HardState {
        HardState {
            term: self.term,
            vote: self.vote,
            commit: self.log.commit(),
        }
    }

    pub(crate) fn send(&mut self, to: PeerId, body: MessageBody, wait: SendTiming) {
        let message = Message {
            from: self.config.id,
            to,
            term: self.term,
            body,
        };
        self.outbox.messages.push((message, wait));
    }

    /// Appends an entry as leader.
    pub(crate) fn append_as_leader(&mut self, payload: Payload) -> EntryId {
        self.leave_hibernation();
        let id = EntryId {
            term: self.term,
            index: self.log.last().index.next(),
        };
        let entry = Entry { id, payload };
        if is_membership(&entry) {
            self.memberships.insert(id.index);
        }
        if let RoleState::Leader(lead) = &mut self.role_state {
            lead.uncommitted_bytes += entry.size();
        }
        self.log.push(entry);
        id
    }

    pub(crate) fn randomize_timeout(&mut self) {
        let (min, max) = (
            self.config.election_ticks_min,
            self.config.election_ticks_max,
        );
        self.elapsed = 0;
        self.timeout = self.prng.between(min, max);
        if !self.wants_leadership() {
            // By then, every other peer has timed out twice.
            self.timeout += 2 * max;
        }
    }

    /// Switches to a new role and drops all state of the previous one.
    pub(crate) fn change_role(&mut self, state: RoleState) {
        let before = mem::replace(&mut self.role_state, state);
        if let RoleState::Leader(lead) = before {
            self.outbox.failed_reads.extend(lead.abandon_reads());
        }
        self.wake_at = None;
        self.pending_timeout_now = None;
        self.hibernating = false;
        self.randomize_timeout();
    }
}

pub(crate) fn is_membership(entry: &Entry) -> bool {
    matches!(entry.payload, Payload::Membership(_))
}
