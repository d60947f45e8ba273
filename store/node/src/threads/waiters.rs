//! The pending requests of one shard thread. Each is answered exactly once.

use std::collections::BTreeMap;

use tinykv_replica::{Outcome, Refusal, UndeterminedReason, WaiterId};
use tokio::sync::oneshot;

use crate::threads::replies::{Answers, Replies};

/// The channel for the outcome of one request.
pub(crate) type Reply<R> = oneshot::Sender<Outcome<R>>;

/// The pending requests of one shard.
pub(crate) struct Waiters<R> {
    open: BTreeMap<WaiterId, Reply<R>>,
    /// The outcomes of the current run.
    answered: Answers<R>,
    replies: Replies<R>,
}

impl<R: Send + 'static> Waiters<R> {
    pub(crate) fn new(replies: Replies<R>) -> Waiters<R> {
        Waiters {
            answered: Vec::new(),
            replies,
            open: BTreeMap::new(),
        }
    }

    /// Registers a waiter.
    ///
    /// # Panics
    /// If the id is already registered. Ids are never reused.
    pub(crate) fn insert(&mut self, waiter: WaiterId, reply: Reply<R>) {
        let taken = self.open.insert(waiter, reply);
        assert!(taken.is_none(), "waiter {waiter:?} registered twice");
    }

    /// Answers one waiter at the next [`Waiters::flush`].
    ///
    /// # Panics
    /// If no waiter has this id, which means that the core answered twice.
    pub(crate) fn answer(&mut self, waiter: WaiterId, outcome: Outcome<R>) {
        let reply = self.remove(waiter);
        self.answered.push((reply, outcome));
    }

    /// Sends the outcomes since the last call together.
    pub(crate) fn flush(&mut self) {
        self.replies.send(&mut self.answered);
    }

    /// Removes a waiter and returns its channel. Panics like [`Waiters::answer`].
    pub(crate) fn remove(&mut self, waiter: WaiterId) -> Reply<R> {
        let reply = self.open.remove(&waiter);
        reply.unwrap_or_else(|| panic!("waiter {waiter:?} answered twice"))
    }

    /// Answers all remaining waiters as undetermined when the thread exits, because their requests
    /// may be in the log.
    pub(crate) fn abandon(&mut self) {
        self.flush();
        for reply in std::mem::take(&mut self.open).into_values() {
            answer(
                reply,
                Outcome::Undetermined(UndeterminedReason::ShuttingDown),
            );
        }
    }
}

/// Rejects a request that never reached a shard and therefore certainly had no effect.
pub(crate) fn refuse<R>(reply: Reply<R>, refusal: Refusal) {
    answer(reply, Outcome::DefinitelyNot(refusal));
}

pub(super) fn answer<R>(reply: Reply<R>, outcome: Outcome<R>) {
    // The caller may be gone, for example because its connection broke.
    let _unheard = reply.send(outcome);
}
