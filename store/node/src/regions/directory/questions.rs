//! Asks and answers the questions for reads at followers, on the calling thread.
//!
//! A shard runs only if a follower has to learn a commit index, or a leader has to wake.
//! `store/node/replica/src/confirmed_reads.rs` has the rules.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_raft::{EntryId, GroupId};
use tinykv_replica::{Arrival, Event, QuestionId, Questions, ReadMessage, ReadState, StoreId};

use super::{Directory, RegionEntry};
use crate::regions::lease::read_in_lease;

/// The questions of this store.
#[derive(Debug, Default)]
pub(super) struct SharedQuestions {
    core: Mutex<Questions>,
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

    /// Adds a region to the next question for `store`, unless an open one covers `arrival`.
    pub fn queue_question(&self, store: StoreId, group: GroupId, arrival: Arrival) {
        self.questions.core.lock().queue(store, group, arrival);
    }

    /// Returns the questions to send now. `boot` is this process's start number.
    pub fn take_questions(&self, boot: u64, now: Duration) -> Vec<(StoreId, ReadMessage)> {
        let mut core = self.questions.core.lock();
        let questions = core.take(boot, now);
        self.questions
            .arrival
            .store(core.arrival().0, Ordering::SeqCst);
        questions
    }

    /// Keeps a follower fresh enough for further reads with this bound.
    pub fn on_stale_read(&self, entry: &RegionEntry, bound: Duration, now: Duration) {
        if entry.reads.update(|it| it.on_stale_read(bound, now)) {
            self.questions.refreshed.lock().insert(entry.group);
        }
    }

    /// Queues the questions that reads with bounded staleness will need. Call it at every tick.
    pub fn queue_refreshes(&self, now: Duration) {
        self.questions.refreshed.lock().retain(|group| {
            let Some(entry) = self.group(*group) else {
                return false;
            };
            let is_due = entry.reads.update(|it| it.poll_refresh(now));
            if is_due == Some(true)
                && let Some(store) = entry.view().followed_store()
            {
                self.queue_question(store, *group, self.arrival());
            }
            is_due.is_some()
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
            ReadMessage::Question { id, groups } => {
                let (mut commits, mut refused) = (Vec::new(), Vec::new());
                for group in groups {
                    match self.commit_in_lease(group, &now, &mut post) {
                        Some(commit) => commits.push((group, commit)),
                        None => refused.push(group),
                    }
                }
                vec![(
                    from,
                    ReadMessage::Answer {
                        id,
                        commits,
                        refused,
                    },
                )]
            }
            ReadMessage::Answer {
                id,
                mut commits,
                refused,
            } => {
                if !self.questions.core.lock().on_answer(from, id, boot) {
                    return Vec::new();
                }
                let now = now();
                commits.retain(|(group, commit)| self.on_answer(id, *group, *commit, now));
                if !commits.is_empty() {
                    post(Event::Committed(commits));
                }
                for entry in refused.into_iter().filter_map(|it| self.group(it)) {
                    entry.reads.update(|it| it.on_refusal(id));
                    entry.reads.wake_readers();
                }
                self.take_questions(boot, now)
            }
        }
    }

    /// Reads a group's commit index under its lease. Wakes a leader that has none.
    fn commit_in_lease(
        &self,
        group: GroupId,
        now: &impl Fn() -> Duration,
        post: &mut impl FnMut(Event),
    ) -> Option<EntryId> {
        let entry = self.group(group)?;
        let answer = || entry.reads.update(ReadState::answer);
        let commit = read_in_lease(&entry.lease, |_| true, answer, now).ok();
        if commit.is_none() && entry.reads.update(|it| it.take_wake(now())) {
            post(Event::LeaseWanted(group));
        }
        commit
    }

    /// Records the answer for one group. Returns whether its replica has yet to learn of the commit.
    fn on_answer(&self, id: QuestionId, group: GroupId, commit: EntryId, now: Duration) -> bool {
        let Some(entry) = self.group(group) else {
            return false;
        };
        let is_news = entry.reads.update(|it| it.on_answer(id, commit, now));
        if !is_news {
            entry.reads.wake_readers();
        }
        is_news
    }
}
