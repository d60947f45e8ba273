//! Counts the answers for one region, and chooses the stores to ask.
//!
//! Only [`Tally::confirmation`] matters for safety. A bad choice of stores merely delays a read.

use std::sync::Arc;
use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{PeerId, Term};

use super::questions::{Evidence, PeerState, QuestionId, Questions};
use super::{Confirmation, ReplicaProgress};
use crate::region::{Peer, PeerRole, Region, StoreId};

/// Time for which a store is not asked again about a region, after an answer that confirms nothing.
const REFUSAL_TIME: Duration = Duration::from_millis(100);

/// The voters that a read asks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Breadth {
    /// The nearest ones that complete a majority.
    Nearest,
    /// All that can help.
    All,
}

/// The stores to ask about a region.
#[derive(Debug, Default)]
pub(super) struct Choice {
    /// The voters that complete a majority, and then any others that are asked too.
    pub(super) voters: Vec<Peer>,
    /// The longest usual round trip within that majority.
    pub(super) round_trip: Duration,
    /// Whether [`Breadth::All`] would ask further stores.
    pub(super) can_widen: bool,
}

/// The answers of a region's other stores.
#[derive(Debug, Default)]
pub(super) struct Tally {
    /// The region as the local replica has applied it.
    region: Option<Arc<Region>>,
    /// The leader that the local replica knows.
    leader: Option<PeerId>,
    /// The newest answer of each store that has a peer in `region`.
    answers: Vec<StoreAnswer>,
    /// The number of answers so far that could not confirm the known leader.
    refusals: u64,
}

#[derive(Clone, Copy, Debug)]
struct StoreAnswer {
    store: StoreId,
    question: QuestionId,
    /// `None` if the store has no replica in service, or runs a release that reports no terms.
    state: Option<PeerState>,
    /// The time until which the store is not asked again.
    avoided_until: Duration,
}

impl Tally {
    /// Records the local replica's region and leader. Returns whether either is new.
    pub(super) fn on_view(&mut self, region: Option<&Arc<Region>>, leader: Option<PeerId>) -> bool {
        let epoch = self.region.as_ref().map(|it| it.epoch);
        let is_new = (epoch, self.leader) != (region.map(|it| it.epoch), leader);
        if is_new {
            self.answers.clear();
        }
        self.region = region.cloned();
        self.leader = leader;
        is_new
    }

    pub(super) fn refusals(&self) -> u64 {
        self.refusals
    }

    /// Records a store's answer, unless it has answered a later question.
    pub(super) fn record(
        &mut self,
        store: StoreId,
        question: QuestionId,
        state: Option<PeerState>,
        own: &ReplicaProgress,
        now: Duration,
    ) {
        let Some(region) = &self.region else {
            return;
        };
        let Some(peer) = region.peer_on(store) else {
            return;
        };
        let newest = self.answer_of(store);
        if newest.is_some_and(|it| it.question.number >= question.number) {
            return;
        }
        let is_useful = state.is_some_and(|state| {
            let conf_ver = state.leader.map(|it| it.conf_ver);
            (state.peer, state.term) == (peer.id, own.term)
                && (self.leader != Some(peer.id) || conf_ver == Some(region.epoch.conf_ver))
        });
        let avoided_until = if is_useful {
            Duration::ZERO
        } else {
            self.refusals += 1;
            now + REFUSAL_TIME
        };
        self.answers.retain(|it| it.store != store);
        self.answers.push(StoreAnswer {
            store,
            question,
            state,
            avoided_until,
        });
    }

    /// Returns the confirmation that covers the latest arrivals, if the answers form one. `own` is the
    /// local replica's present state, so it is newer than every question.
    pub(super) fn confirmation(
        &self,
        own: &ReplicaProgress,
        now: Duration,
    ) -> Option<Confirmation> {
        let (region, own_state) = (self.region.as_ref()?, own.state());

        // One state must be a leader's. It vouches only for reads that had arrived before its question.
        let others = (self.answers.iter()).filter_map(|it| Some((it.question.number, it.state?)));
        let states = others.chain(own_state.map(|it| (u64::MAX, it)));
        let (newest_number, term, leader) = states
            .filter_map(|(number, state)| Some((number, state.term, state.leader?)))
            .max_by_key(|(number, ..)| *number)?;

        // Only the leader's own voters are within one change of those that elect its successor (R8).
        if leader.conf_ver != region.epoch.conf_ver && !planted(Mutant::OldVotersCounted) {
            return None;
        }

        // A majority must have been in the leader's term, each at some moment after the question.
        let is_confirmed = |question: &QuestionId| {
            let agrees = |voter: &Peer| {
                if voter.id == own.peer {
                    return is_in_term(own_state, voter.id, term);
                }
                self.answer_of(voter.store).is_some_and(|it| {
                    it.question.number >= question.number && is_in_term(it.state, voter.id, term)
                })
            };
            question.number <= newest_number
                && (has_majority(region, agrees) || planted(Mutant::ReadWithoutMajority))
        };
        let questions = self.answers.iter().map(|it| it.question);
        Some(Confirmation {
            question: questions.filter(is_confirmed).max_by_key(|it| it.number)?,
            commit: leader.commit,
            is_own: own.leads,
            received_at: now,
        })
    }

    /// Returns whether questions are likely to confirm a read now.
    pub(super) fn may_confirm(
        &self,
        own: &ReplicaProgress,
        evidence: Evidence,
        now: Duration,
    ) -> bool {
        let Some((region, leader)) = self.region.as_ref().zip(self.leader) else {
            return false;
        };
        let is_willing = |peer: &Peer| !self.is_avoided(peer.store, now);
        if leader == own.peer {
            // A leader that is entitled to a lease gets one through ReadIndex, which also wakes it.
            return own.leads
                && evidence == Evidence::Terms
                && !region.is_sole_voter(leader)
                && has_majority(region, is_willing);
        }
        (region.peer(leader)).is_some_and(|it| it.role.votes() && is_willing(&it))
            && (evidence == Evidence::Lease || has_majority(region, is_willing))
    }

    /// Chooses the stores for the region's next questions.
    pub(super) fn choose(
        &self,
        own: &ReplicaProgress,
        evidence: Evidence,
        breadth: Breadth,
        questions: &Questions,
        now: Duration,
    ) -> Choice {
        let Some(region) = &self.region else {
            return Choice::default();
        };
        let is_leader = |peer: &Peer| self.leader == Some(peer.id);
        let mut voters =
            Vec::from_iter(region.peers.iter().copied().filter(|it| {
                it.id != own.peer && it.role.votes() && !self.is_avoided(it.store, now)
            }));
        voters.sort_by_key(|it| (!is_leader(it), questions.expected_delay(it.store, now)));
        let suffices = |count: &usize| {
            let is_asked = |peer: &Peer| peer.id == own.peer || voters[..*count].contains(peer);
            evidence == Evidence::Lease || has_majority(region, is_asked)
        };
        let needed = (1..=voters.len()).find(suffices).unwrap_or(voters.len());
        let round_trips = (voters[..needed].iter()).map(|it| questions.round_trip(it.store));
        let round_trip = round_trips.max().unwrap_or_default();

        // No other store can replace the leader's.
        if voters[..needed].iter().all(is_leader) {
            voters.truncate(needed);
        }
        let possible = voters.len();
        if breadth == Breadth::Nearest {
            let spares = voters.extract_if(needed.., |it| !questions.needs_probe(it.store, now));
            spares.for_each(drop);
        }
        Choice {
            can_widen: voters.len() < possible,
            voters,
            round_trip,
        }
    }

    fn answer_of(&self, store: StoreId) -> Option<&StoreAnswer> {
        self.answers.iter().find(|it| it.store == store)
    }

    fn is_avoided(&self, store: StoreId, now: Duration) -> bool {
        self.answer_of(store)
            .is_some_and(|it| now < it.avoided_until)
    }
}

/// Returns whether `state` is that of `voter`, in exactly `term`. A store that knows too little about the
/// replica must not count as one with a low term.
fn is_in_term(state: Option<PeerState>, voter: PeerId, term: Term) -> bool {
    let Some(state) = state else {
        return planted(Mutant::OlderTermCounted);
    };
    (state.peer == voter || planted(Mutant::OtherPeerCounted))
        && (state.term == term
            || (state.term < term && planted(Mutant::OlderTermCounted))
            || (state.term > term && planted(Mutant::LaterTermCounted)))
}

/// Returns whether a majority of the voters agrees, in both halves of a joint membership.
fn has_majority(region: &Region, agrees: impl Fn(&Peer) -> bool) -> bool {
    let (mut incoming, mut outgoing) = (0_i32, 0_i32);
    for peer in &region.peers {
        let vote = if agrees(peer) { 1 } else { -1 };
        match peer.role {
            PeerRole::Voter => {
                incoming += vote;
                outgoing += vote;
            }
            PeerRole::IncomingVoter => incoming += vote,
            PeerRole::DemotingVoter | PeerRole::LeavingVoter => outgoing += vote,
            PeerRole::Learner => {}
        }
    }
    (incoming > 0 || planted(Mutant::OneHalfCounted)) && outgoing > 0
}
