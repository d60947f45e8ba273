//! Asks and answers the questions that confirm reads, on the calling thread.
//!
//! A shard runs only if a follower has to learn a commit index, or a leader has to wake for a lease.
//! `store/node/replica/src/confirmed_reads.rs` has the rules.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_raft::{EntryId, GroupId};
use tinykv_replica::{
    Arrival, Event, Evidence, QuestionId, Questions, ReadMessage, ReadState, ReplicaAnswer, StoreId,
};

use super::{Directory, RegionEntry};
use crate::regions::lease::read_in_lease;

/// The questions of this store.
#[derive(Debug, Default)]
pub(super) struct SharedQuestions {
    /// Lock order: a region's read cell first, then this.
    pub(super) core: Mutex<Questions>,
    /// A copy of [`Questions::arrival`]. It is raised before a question is sent.
    arrival: AtomicU64,
    /// The regions that are read with bounded staleness. Lock order: this first, then any other.
    refreshed: Mutex<BTreeSet<GroupId>>,
}

impl Directory {
    /// Returns the present moment, for reads that have arrived.
    pub fn arrival(&self) -> Arrival {
        Arrival(self.questions.arrival.load(Ordering::SeqCst))
    }

    /// Returns the questions to send now. `boot` is this process's start number.
    pub fn take_questions(&self, boot: u64, now: Duration) -> Vec<(StoreId, ReadMessage)> {
        let mut core = self.questions.core.lock();
        let questions = core.take(boot, self.evidence, now);
        self.questions
            .arrival
            .store(core.arrival().0, Ordering::SeqCst);
        questions
    }

    /// Keeps a replica fresh enough for further reads with this bound.
    pub fn on_stale_read(&self, entry: &RegionEntry, bound: Duration, now: Duration) {
        if entry.reads.update(|it| it.on_stale_read(bound, now)) {
            self.questions.refreshed.lock().insert(entry.group);
        }
    }

    /// Queues the questions that reads with bounded staleness will need. Call it at every tick.
    pub fn queue_refreshes(&self, now: Duration) {
        self.questions.refreshed.lock().retain(|group| {
            let core = &self.questions.core;
            let poll = |it: &mut ReadState| it.poll_refresh(&mut core.lock(), now);
            self.group(*group).is_some_and(|it| it.reads.update(poll))
        });
    }

    /// Handles another store's message, and returns the messages to send. `post` gets the events for the
    /// shards.
    pub fn on_read_message(
        &self,
        from: StoreId,
        message: ReadMessage,
        boot: u64,
        now: impl Fn() -> Duration,
        mut post: impl FnMut(Event),
    ) -> Vec<(StoreId, ReadMessage)> {
        match message {
            ReadMessage::Question {
                id,
                evidence,
                groups,
            } => {
                let answer = |group| {
                    let answer = self.group(group).and_then(|entry| match evidence {
                        Evidence::Terms => Some(entry.reads.update(ReadState::answer_with_state)),
                        Evidence::Lease => answer_in_lease(&entry, &now, &mut post),
                    });
                    (group, answer.unwrap_or(ReplicaAnswer::Refusal))
                };
                let replicas = groups.into_iter().map(answer).collect();
                vec![(from, ReadMessage::Answer { id, replicas })]
            }
            ReadMessage::Answer { id, replicas } => {
                let now = now();
                if !self.questions.core.lock().on_answer(from, id, boot, now) {
                    return Vec::new();
                }
                let commits = Vec::from_iter(replicas.into_iter().filter_map(|(group, answer)| {
                    Some((group, self.on_answer(group, from, id, answer, now)?))
                }));
                if !commits.is_empty() {
                    post(Event::Committed(commits));
                }
                self.take_questions(boot, now)
            }
        }
    }

    /// Records the answer for one group. Returns a commit that its replica has yet to learn of, if any.
    fn on_answer(
        &self,
        group: GroupId,
        from: StoreId,
        id: QuestionId,
        answer: ReplicaAnswer,
        now: Duration,
    ) -> Option<EntryId> {
        let entry = self.group(group)?;
        let commit = entry.reads.update(|it| it.on_answer(from, id, answer, now));
        // Otherwise the readers wake when that commit is applied.
        if commit.is_none() {
            entry.reads.wake_readers();
        }
        commit
    }
}

/// Reads a group's commit index under its lease. Wakes a leader that has none.
fn answer_in_lease(
    entry: &RegionEntry,
    now: &impl Fn() -> Duration,
    post: &mut impl FnMut(Event),
) -> Option<ReplicaAnswer> {
    let answer = || entry.reads.update(ReadState::answer_in_lease);
    let answer = read_in_lease(&entry.lease, |_| true, answer, now).ok();
    if answer.is_none() && entry.reads.update(|it| it.take_wake(now())) {
        post(Event::LeaseWanted(entry.group));
    }
    answer
}
