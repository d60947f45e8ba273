//! Collects the regions of waiting reads into one question for each other store.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_raft::{EntryId, GroupId};

use super::Arrival;
use crate::region::StoreId;

/// Time for which an open question delays the next one to its store. On a slow link, several questions
/// are therefore open, and a read need not wait for two round trips.
const DELAY_MAX: Duration = Duration::from_millis(5);

/// Maximum number of regions in one question. The others wait for the next.
const GROUPS_MAX: usize = 4_096;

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
    /// Asks for commit indexes.
    Question {
        /// The question.
        id: QuestionId,
        /// At least one group that the receiver is believed to lead.
        groups: Vec<GroupId>,
    },
    /// Answers a question.
    Answer {
        /// The question.
        id: QuestionId,
        /// The last committed entry of each group on which the sender has a lease.
        commits: Vec<(GroupId, EntryId)>,
        /// The other groups.
        refused: Vec<GroupId>,
    },
}

/// The questions of one store. Its replicas bound their size.
#[derive(Debug, Default)]
pub struct Questions {
    next_number: u64,
    /// The regions for the next question to each store. No set is empty.
    queued: BTreeMap<StoreId, BTreeSet<GroupId>>,
    /// The last question to each store, with its sorted regions, until it is answered.
    open: BTreeMap<StoreId, (QuestionId, Vec<GroupId>)>,
}

impl Questions {
    /// Returns the present moment, which only future questions cover.
    pub fn arrival(&self) -> Arrival {
        Arrival(self.next_number)
    }

    /// Adds a region to the next question for `store`, unless the open one covers `arrival`.
    pub fn queue(&mut self, store: StoreId, group: GroupId, arrival: Arrival) {
        let is_covered = self.open.get(&store).is_some_and(|(id, groups)| {
            id.number >= arrival.0 && groups.binary_search(&group).is_ok()
        });
        if !is_covered {
            self.queued.entry(store).or_default().insert(group);
        }
    }

    /// Returns the questions to send now.
    pub fn take(&mut self, boot: u64, now: Duration) -> Vec<(StoreId, ReadMessage)> {
        let mut questions = Vec::new();
        self.queued.retain(|store, queued| {
            if self
                .open
                .get(store)
                .is_some_and(|(id, _)| now < id.sent_at + DELAY_MAX)
            {
                return true;
            }
            let id = QuestionId {
                boot,
                number: self.next_number,
                sent_at: now,
            };
            self.next_number += 1;
            let groups: Vec<_> = std::iter::from_fn(|| queued.pop_first())
                .take(GROUPS_MAX)
                .collect();
            self.open.insert(*store, (id, groups.clone()));
            questions.push((*store, ReadMessage::Question { id, groups }));
            !queued.is_empty()
        });
        questions
    }

    /// Handles an answer from `store`. Returns whether its question is one of this boot.
    pub fn on_answer(&mut self, store: StoreId, id: QuestionId, boot: u64) -> bool {
        if self.open.get(&store).is_some_and(|(open, _)| *open == id) {
            self.open.remove(&store);
        }
        id.boot == boot && id.number < self.next_number
    }
}
