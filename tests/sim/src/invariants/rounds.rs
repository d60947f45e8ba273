//! Tracks the heartbeat rounds that each leader sent, the voters that acknowledged them, and the
//! promises implied by those acknowledgements.
//!
//! Each message is observed from outside when it is sent, so the checker knows at least as much as
//! the leader. Every lease and read index is checked against this upper bound on the leader's
//! knowledge.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_raft::{
    Configuration, GroupId, LogIndex, Message, MessageBody, Payload, PeerId, Seq, Term,
    TransferToken, VoteKind, VoteRequest,
};
use tinykv_replica::{LeaseCell, PeerBody, PeerMessage, StoreId};

use super::super::host::Clock;

/// Tolerance for rounding errors in clock readings.
pub(super) const ROUNDING: Duration = Duration::from_micros(1);

/// Maximum clock drift that the guarantees allow, in percent.
pub(super) const DRIFT_PERCENT: u32 = 20;

/// The tag of a split command, stored in its second byte.
const KIND_SPLIT: u8 = 2;

/// The heartbeat rounds of all leaders.
#[derive(Debug, Default)]
pub(crate) struct Rounds {
    clocks: BTreeMap<StoreId, Clock>,
    terms: BTreeMap<GroupId, BTreeMap<Term, LeaderTerm>>,
    /// The transfer tokens that release voters from their promises, by group, candidate and
    /// campaign term.
    tokens: BTreeMap<(GroupId, PeerId, Term), TransferToken>,
}

/// The rounds and lease of one leader in one term.
#[derive(Debug)]
struct LeaderTerm {
    leader: PeerId,
    /// The rounds sent, in ascending order.
    rounds: Vec<Round>,
    /// Each peer's store, and the last round that the peer acknowledged.
    acknowledged: BTreeMap<PeerId, (StoreId, Seq)>,
    /// That round as it was when the peer first acknowledged it.
    promised: BTreeMap<PeerId, Round>,
    /// The index of the last proposed split, and the lease's expiry at that time.
    split: Option<(LogIndex, Duration)>,
    /// The lease's expiry on the leader's own clock.
    lease: Duration,
}

/// A heartbeat round: the true time at which it was first sent, and how long an acknowledgement
/// prevents its sender from voting.
#[derive(Clone, Copy, Debug)]
struct Round {
    seq: Seq,
    sent_at: Duration,
    vote_hold: Duration,
}

impl Rounds {
    /// Forgets a group whose id a new group takes over.
    pub(super) fn forget_group(&mut self, group: GroupId) {
        self.terms.remove(&group);
    }

    /// Records a machine's clock.
    pub(crate) fn on_clock(&mut self, store: StoreId, clock: Clock) {
        self.clocks.insert(store, clock);
    }

    /// Checks that a peer that acknowledged a round neither campaigns nor votes for another
    /// candidate in a later term until its promise expires (C2). The promise survives restarts, and
    /// only a leadership transfer releases it.
    pub(super) fn on_send(&mut self, now: Duration, message: &PeerMessage) -> Result<(), String> {
        let PeerBody::Raft(raft) = &message.body else {
            return Ok(());
        };
        let (group, store) = (message.group, message.from.store);
        match &raft.body {
            MessageBody::Append(_) => self.on_append(now, group, raft),
            MessageBody::AppendReply(reply) => {
                let reigns = self.terms.get_mut(&group);
                if let Some(reign) = reigns.and_then(|reigns| reigns.get_mut(&raft.term)) {
                    let (_, echoed) = reign
                        .acknowledged
                        .entry(raft.from)
                        .or_insert((store, Seq(0)));
                    if *echoed < reply.seq {
                        *echoed = reply.seq;
                        reign
                            .promised
                            .extend(reign.round(reply.seq).map(|it| (raft.from, it)));
                    }
                }
            }
            MessageBody::VoteRequest(request) if request.kind == VoteKind::Vote => {
                self.on_campaign(group, raft.from, request);
                return self.check_may_vote(now, group, raft.from, raft.from, request.campaign);
            }
            MessageBody::VoteReply(reply)
                if reply.kind == VoteKind::Vote && reply.refusal.is_none() =>
            {
                return self.check_may_vote(now, group, raft.from, raft.to, reply.campaign);
            }
            _ => {}
        }
        Ok(())
    }

    fn on_campaign(&mut self, group: GroupId, candidate: PeerId, request: &VoteRequest) {
        if let Some(token) = request.token {
            let known = self.tokens.entry((group, candidate, request.campaign));
            let known = known.or_insert(token);
            *known = (*known).max(token);
        }
    }

    fn on_append(&mut self, now: Duration, group: GroupId, raft: &Message) {
        let MessageBody::Append(append) = &raft.body else {
            return;
        };
        let reigns = self.terms.entry(group).or_default();
        let reign = reigns.entry(raft.term).or_insert_with(|| LeaderTerm {
            leader: raft.from,
            rounds: Vec::new(),
            acknowledged: BTreeMap::new(),
            promised: BTreeMap::new(),
            split: None,
            lease: Duration::ZERO,
        });
        if reign.last() < append.round.seq {
            reign.rounds.push(Round {
                seq: append.round.seq,
                sent_at: now,
                vote_hold: append.round.vote_hold,
            });
        } else if let Some(round) = reign
            .rounds
            .last_mut()
            .filter(|it| it.seq == append.round.seq)
        {
            // A transfer repeats its last round, with a shorter hold if the leader has begun to use support.
            round.vote_hold = round.vote_hold.min(append.round.vote_hold);
        }
        let known = reign.split.map_or(LogIndex(0), |(index, _)| index);
        let news = append.entries.iter();
        let mut news = news.filter(|entry| entry.id.term == raft.term && entry.id.index > known);
        if let Some(split) = news.rfind(|entry| is_split(&entry.payload)) {
            reign.split = Some((split.id.index, reign.lease));
        }
    }

    fn check_may_vote(
        &self,
        now: Duration,
        group: GroupId,
        voter: PeerId,
        candidate: PeerId,
        campaign: Term,
    ) -> Result<(), String> {
        let Some(reigns) = self.terms.get(&group) else {
            return Ok(());
        };
        let token = self.tokens.get(&(group, candidate, campaign)).copied();
        for (term, reign) in reigns.range(..campaign) {
            let Some((store, seq)) = reign.acknowledged.get(&voter).copied() else {
                continue;
            };
            let is_lifted = token.is_some_and(|token| token >= TransferToken { term: *term, seq });
            let (Some(round), Some(clock)) = (reign.promised.get(&voter), self.clocks.get(&store))
            else {
                continue;
            };
            let until = clock.true_instant(clock.local(round.sent_at) + round.vote_hold);
            if !is_lifted && reign.leader != candidate && now + ROUNDING < until {
                return Err(format!(
                    "C2: peer {voter} of group {group} votes for {candidate} in term {campaign} \
                     at {now:?}, though round {seq} of term {term} binds it until {until:?}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that a lease starts at the send time of a round that a majority of voters
    /// acknowledged (C2), and is not renewed during a split (M4). `applied` is the leader's applied
    /// index.
    pub(crate) fn on_lease(
        &mut self,
        store: StoreId,
        lease: &LeaseCell,
        configuration: Option<&Configuration>,
        applied: LogIndex,
    ) -> Result<(), String> {
        let needed = lease.supporters.as_ref().map(|it| it.needed);
        if let (Some(needed), Some(it)) = (needed, configuration)
            && (needed < it.voters.len() / 2 || !it.voters_outgoing.is_empty())
        {
            return Err(format!(
                "C7: the supporters of {lease:?} are no quorum of {it:?}"
            ));
        }
        if configuration.is_some_and(has_single_voter) {
            return Ok(());
        }
        let reigns = self.terms.get_mut(&lease.group);
        let reign = reigns.and_then(|reigns| reigns.get_mut(&lease.term));
        let (Some(reign), Some(clock)) = (reign, self.clocks.get(&store)) else {
            return Err(format!(
                "C2: store {store} has a lease and sent no round: {lease:?}"
            ));
        };
        let confirmed = configuration.and_then(|it| reign.confirmed(it));
        let until = confirmed.and_then(|seq| reign.round(seq)).map(|it| {
            clock.local(it.sent_at) + it.vote_hold * (100 - DRIFT_PERCENT) / (100 + DRIFT_PERCENT)
        });
        let until = until.unwrap_or_default();
        if lease.valid_until > until + ROUNDING {
            return Err(format!(
                "C2: the lease {lease:?} of store {store} ends at {until:?} by the last round \
                 that a majority has echoed"
            ));
        }
        reign.lease = lease.valid_until;
        match reign.split {
            Some((index, limit))
                if applied < index && (lease.valid_until > limit || lease.supporters.is_some()) =>
            {
                Err(format!(
                    "M4: store {store} renews the lease {lease:?} beyond {limit:?}, and a split \
                     at {index} is proposed and not applied: {applied}"
                ))
            }
            _ => Ok(()),
        }
    }

    /// Checks that a read index is confirmed by a round sent no earlier than the request time,
    /// `asked` (R10).
    pub(super) fn check_read(
        &self,
        group: GroupId,
        term: Term,
        configuration: &Configuration,
        asked: Duration,
    ) -> Result<(), String> {
        let reign = self.terms.get(&group).and_then(|it| it.get(&term));
        if has_single_voter(configuration) {
            return Ok(());
        }
        let confirmed = reign.and_then(|reign| reign.round(reign.confirmed(configuration)?));
        match confirmed {
            Some(round) if round.sent_at >= asked => Ok(()),
            other => Err(format!(
                "R10: group {group} in term {term} lets read what was asked for at {asked:?}; the \
                 last round that a majority has echoed is {other:?}"
            )),
        }
    }
}

impl LeaderTerm {
    fn last(&self) -> Seq {
        self.rounds.last().map_or(Seq(0), |round| round.seq)
    }

    /// Returns the last round whose number is at most `seq`.
    fn round(&self, seq: Seq) -> Option<Round> {
        let known = self.rounds.partition_point(|round| round.seq <= seq);
        self.rounds[..known].last().copied()
    }

    /// Returns the last round acknowledged by a majority of both the incoming and the outgoing
    /// voters.
    fn confirmed(&self, configuration: &Configuration) -> Option<Seq> {
        let echoed = |peer: &PeerId| {
            if *peer == self.leader {
                self.last()
            } else {
                self.acknowledged.get(peer).map_or(Seq(0), |(_, seq)| *seq)
            }
        };
        let reached = |voters: &BTreeSet<PeerId>| {
            let mut all: Vec<Seq> = voters.iter().map(echoed).collect();
            all.sort_unstable();
            // Skip the largest minority that leaves a majority.
            let fewer = all.len().saturating_sub(1) / 2;
            all.get(fewer).copied()
        };
        let incoming = reached(&configuration.voters)?;
        let outgoing = reached(&configuration.voters_outgoing);
        Some(outgoing.map_or(incoming, |outgoing| outgoing.min(incoming)))
    }
}

/// Returns whether the group has a single voter, which needs no acknowledgements.
fn has_single_voter(configuration: &Configuration) -> bool {
    configuration.voters.len() == 1 && configuration.voters_outgoing.is_empty()
}

fn is_split(payload: &Payload) -> bool {
    match payload {
        Payload::Command(command) => command.get(1) == Some(&KIND_SPLIT),
        Payload::Empty | Payload::Membership(_) => false,
    }
}
