//! Collects the regions of waiting reads into one question for each other store, and measures how soon
//! each store answers.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{EntryId, GroupId, PeerId, Term};

use super::Arrival;
use crate::region::StoreId;

/// Time for which an open question delays the next one to its store. On a slow link, several questions
/// are therefore open, and a read need not wait for two round trips.
pub(super) const DELAY_MAX: Duration = Duration::from_millis(5);

/// The number of round trips after which a store counts as silent.
pub(super) const PATIENCE_ROUND_TRIPS: u32 = 3;

/// Maximum number of regions in one question. The others wait for the next.
const GROUPS_MAX: usize = 4_096;

/// Age of a store's last question at which its round trip is measured again.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// The evidence that a store accepts for a leader's claim to be current.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Evidence {
    /// The terms of a majority, which need no clock.
    #[default]
    Terms,
    /// The leader's lease. Release 0.1.5 knows no other.
    Lease,
}

/// The identity of a question, which its answer repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct QuestionId {
    /// The boot number of the store that asks.
    pub boot: u64,
    /// Increases with each question of that boot, to any store.
    pub number: u64,
    /// The time on that store's clock, read before the question is sent.
    pub sent_at: Duration,
}

/// A message between two stores. It may be lost, delayed or duplicated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadMessage {
    /// Asks about the receiver's replicas.
    Question {
        /// The question.
        id: QuestionId,
        /// The evidence that the sender wants.
        evidence: Evidence,
        /// At least one group.
        groups: Vec<GroupId>,
    },
    /// Answers a question.
    Answer {
        /// The question.
        id: QuestionId,
        /// The answer for each of its groups, in any order.
        replicas: Vec<(GroupId, ReplicaAnswer)>,
    },
}

/// A store's answer for one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaAnswer {
    /// The state of its replica, for [`Evidence::Terms`].
    State(PeerState),
    /// The last committed entry, read under the lease.
    Lease(EntryId),
    /// The store has no replica in service, or no lease.
    Refusal,
}

/// The state of a replica in service, at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerState {
    /// The replica's peer.
    pub peer: PeerId,
    /// Its current term.
    pub term: Term,
    /// Set if it leads in that term, and may serve reads.
    pub leader: Option<LeaderState>,
}

/// The part of a [`PeerState`] that only a leader has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderState {
    /// The last committed entry.
    pub commit: EntryId,
    /// The version of the applied membership.
    pub conf_ver: u64,
}

/// The questions of one store. Its replicas and their stores bound the size.
#[derive(Debug, Default)]
pub struct Questions {
    next_number: u64,
    /// The regions for the next question to each store. No set is empty.
    queued: BTreeMap<StoreId, BTreeSet<GroupId>>,
    /// The stores that have been asked.
    links: BTreeMap<StoreId, Link>,
}

/// The exchanges with one other store.
#[derive(Debug)]
struct Link {
    /// The last question.
    last: QuestionId,
    /// The time since which an answer is due, or `None` once `last` is answered.
    waiting_since: Option<Duration>,
    /// A moving average of the time until an answer, or zero before the first.
    round_trip: Duration,
}

impl Link {
    /// Returns whether the open question delays the next one.
    fn is_busy(&self, now: Duration) -> bool {
        self.waiting_since.is_some() && now < self.last.sent_at + DELAY_MAX
    }
}

impl Questions {
    /// Returns the present moment, which only future questions cover.
    pub fn arrival(&self) -> Arrival {
        Arrival(self.next_number)
    }

    /// Returns the questions to send now.
    pub fn take(
        &mut self,
        boot: u64,
        evidence: Evidence,
        now: Duration,
    ) -> Vec<(StoreId, ReadMessage)> {
        let mut questions = Vec::new();
        self.queued.retain(|store, queued| {
            if self.links.get(store).is_some_and(|it| it.is_busy(now)) {
                return true;
            }
            let id = QuestionId {
                boot,
                number: self.next_number,
                sent_at: now,
            };
            self.next_number += 1;
            let link = self.links.entry(*store).or_insert(Link {
                last: id,
                waiting_since: None,
                round_trip: Duration::ZERO,
            });
            link.last = id;
            link.waiting_since.get_or_insert(now);
            let groups = std::iter::from_fn(|| queued.pop_first());
            let question = ReadMessage::Question {
                id,
                evidence,
                groups: groups.take(GROUPS_MAX).collect(),
            };
            questions.push((*store, question));
            !queued.is_empty()
        });
        questions
    }

    /// Handles an answer from `store`. Returns whether its question is one of this boot.
    pub fn on_answer(&mut self, store: StoreId, id: QuestionId, boot: u64, now: Duration) -> bool {
        if id.boot != boot || id.number >= self.next_number {
            return planted(Mutant::AnswerToEarlierStart);
        }
        if let Some(link) = self.links.get_mut(&store) {
            let taken = now.saturating_sub(id.sent_at);
            link.round_trip = if link.round_trip.is_zero() {
                taken
            } else {
                (link.round_trip * 3 + taken) / 4
            };
            let is_open = link.waiting_since.is_some() && link.last != id;
            link.waiting_since = is_open.then_some(link.last.sent_at);
        }
        true
    }

    /// Adds a region to the next question for `store`. Returns whether the caller has to send it.
    /// Otherwise an earlier caller does, or the answer to the open question.
    pub(super) fn queue(&mut self, store: StoreId, group: GroupId, now: Duration) -> bool {
        let queued = self.queued.entry(store).or_default();
        let is_first = queued.is_empty();
        queued.insert(group);
        is_first && !self.links.get(&store).is_some_and(|it| it.is_busy(now))
    }

    /// Returns the usual time until `store` answers, or zero if it never has.
    pub(super) fn round_trip(&self, store: StoreId) -> Duration {
        let link = self.links.get(&store);
        link.map_or(Duration::ZERO, |it| it.round_trip)
    }

    /// Like [`Questions::round_trip`], but grows once the store has been silent for several of them.
    pub(super) fn expected_delay(&self, store: StoreId, now: Duration) -> Duration {
        self.links.get(&store).map_or(Duration::ZERO, |link| {
            let silence = now.saturating_sub(link.waiting_since.unwrap_or(now));
            link.round_trip.max(silence / PATIENCE_ROUND_TRIPS)
        })
    }

    /// Returns whether `store` should get a question although others are nearer, because its round trip
    /// is unknown or old.
    pub(super) fn needs_probe(&self, store: StoreId, now: Duration) -> bool {
        let link = self.links.get(&store);
        link.is_none_or(|it| now >= it.last.sent_at + PROBE_INTERVAL)
    }
}
