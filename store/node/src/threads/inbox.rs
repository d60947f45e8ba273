//! The input queue of a shard thread.
//!
//! Raft messages are limited in bytes and dropped at the limit, since Raft retransmits them.
//! Requests are limited in number and rejected at the limit. Notices (durability, fetched values,
//! finished jobs) are never dropped. They respond to the shard's own requests, which bounds their
//! number.
//!
//! Proposals are held back while the log syncs for the shard. They could not become durable before
//! the next sync anyway. As a batch they need only one shard run, and one append and sync per
//! follower.
//!
//! The thread sleeps in the poll of its sockets. A producer wakes it only if it sleeps, and the
//! notice of a sync only if the shard [waits for it](Shard::awaits_log).

use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::{Mutex, MutexGuard};
use tinykv_raft::GroupId;
use tinykv_replica::{Event, Handover, PeerMessage, Shard, StateMachine, WaiterId};
use tokio::sync::oneshot;

use super::waiters::Reply;
use crate::transport::{IncomingConnection, message_size};

/// Maximum number of requests queued for one shard.
const REQUESTS_MAX: usize = 16 << 10;

/// One unit of input for a shard.
pub(crate) enum Item<S: StateMachine> {
    /// A message or a notice.
    Event(Event),
    /// A request that expects a reply.
    Request(Event, WaiterId, Reply<S::Reply>),
    /// Messages that waited for a sync, which the log thread leaves to the shard.
    Send(Vec<PeerMessage>),
    /// A read-only query about the shard's groups.
    Query(ShardQuery<S>),
    /// A connection for the shard's thread to read.
    Connection(Box<IncomingConnection>),
    /// A group from another shard, with the channels of its pending requests.
    Handover(Box<Handover<S>>, Vec<(WaiterId, Reply<S::Reply>)>),
}

impl<S: StateMachine> Item<S> {
    fn event(&self) -> Option<&Event> {
        match self {
            Item::Event(event) | Item::Request(event, ..) => Some(event),
            Item::Send(_) | Item::Query(_) | Item::Connection(_) | Item::Handover(..) => None,
        }
    }
}

/// A query that runs on the shard's thread.
pub(crate) type ShardQuery<S> = Box<dyn FnOnce(&Shard<S>) + Send>;

/// The reason the inbox rejected a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum InboxError {
    /// Too many requests are queued.
    Full,
    /// The shard's thread has stopped or is about to stop.
    Closed,
}

/// The inbox of one shard, with many producers and the shard's thread as its only consumer.
pub(crate) struct Inbox<S: StateMachine> {
    waiting: Mutex<InboxState<S>>,
    /// Interrupts the thread's sleep.
    wake: Box<dyn Fn() + Send + Sync>,
    /// Maximum size of the queued Raft messages.
    message_bytes_max: usize,
    dropped: AtomicU64,
}

struct InboxState<S: StateMachine> {
    items: Vec<Item<S>>,
    /// Proposals held back until the current sync finishes.
    deferred: Vec<Item<S>>,
    /// Whether a sync is in progress.
    is_deferring: bool,
    message_bytes: usize,
    requests: usize,
    closed: bool,
    /// Whether `items` holds more than notices of syncs.
    has_work: bool,
    /// Whether the shard waits for the notice of a sync.
    awaits_log: bool,
    /// Whether the thread sleeps and has not been woken yet.
    is_asleep: bool,
}

impl<S: StateMachine> InboxState<S> {
    fn release_proposals(&mut self) {
        self.has_work |= !self.deferred.is_empty();
        self.is_deferring = false;
        self.items.append(&mut self.deferred);
    }

    fn needs_run(&self) -> bool {
        self.has_work || (self.awaits_log && !self.items.is_empty())
    }
}

impl<S: StateMachine> Inbox<S> {
    pub(crate) fn new(
        message_bytes_max: usize,
        wake: impl Fn() + Send + Sync + 'static,
    ) -> Inbox<S> {
        Inbox {
            waiting: Mutex::new(InboxState {
                items: Vec::new(),
                deferred: Vec::new(),
                is_deferring: false,
                message_bytes: 0,
                requests: 0,
                closed: false,
                has_work: false,
                awaits_log: false,
                is_asleep: false,
            }),
            wake: Box::new(wake),
            message_bytes_max,
            dropped: AtomicU64::new(0),
        }
    }

    /// Delivers messages; those that do not fit are dropped.
    pub(crate) fn push_messages(&self, messages: impl IntoIterator<Item = PeerMessage>) {
        let mut waiting = self.waiting.lock();
        for message in messages {
            let size = message_size(&message);
            if waiting.closed || waiting.message_bytes + size > self.message_bytes_max {
                self.dropped.fetch_add(1, Ordering::Relaxed);
                continue;
            }
            waiting.message_bytes += size;
            waiting.items.push(Item::Event(Event::Message(message)));
        }
        waiting.has_work = true;
        self.wake_if_needed(waiting);
    }

    /// Delivers a request.
    pub(crate) fn push_request(
        &self,
        event: Event,
        waiter: WaiterId,
        reply: Reply<S::Reply>,
    ) -> Result<(), InboxError> {
        let mut waiting = self.waiting.lock();
        if waiting.closed {
            return Err(InboxError::Closed);
        }
        if waiting.requests >= REQUESTS_MAX {
            return Err(InboxError::Full);
        }
        waiting.requests += 1;
        if waiting.is_deferring && matches!(event, Event::Propose(_)) {
            waiting.deferred.push(Item::Request(event, waiter, reply));
            return Ok(());
        }
        waiting.items.push(Item::Request(event, waiter, reply));
        waiting.has_work = true;
        self.wake_if_needed(waiting);
        Ok(())
    }

    /// Returns whether a group that leaves the shard now would miss nothing that is queued.
    pub(crate) fn allows_move(&self) -> bool {
        let waiting = self.waiting.lock();
        waiting
            .items
            .iter()
            .all(|item| item.event().is_some_and(|it| !it.prevents_move()))
    }

    /// Removes and returns the queued events of a group, in order.
    pub(crate) fn take_group(&self, group: GroupId) -> Vec<Item<S>> {
        let is_its = |item: &mut Item<S>| item.event().and_then(Event::group) == Some(group);
        let InboxState {
            items,
            deferred: gathered,
            ..
        } = &mut *self.waiting.lock();
        let gathered = gathered.extract_if(.., is_its);
        items.extract_if(.., is_its).chain(gathered).collect()
    }

    /// Delivers items that were already admitted by another inbox.
    pub(crate) fn push_all(&self, items: Vec<Item<S>>) {
        items.into_iter().for_each(|item| self.push(item));
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.waiting.lock().closed
    }

    /// Delivers a notice. It is discarded if the shard's thread has stopped.
    pub(crate) fn push_notice(&self, event: Event) {
        self.push(Item::Event(event));
    }

    /// Queues a query for the shard. The receiver yields an error if the shard has stopped.
    pub(crate) fn query<T: Send + 'static>(
        &self,
        question: impl FnOnce(&Shard<S>) -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let (answer, receiver) = oneshot::channel();
        self.push(Item::Query(Box::new(move |shard| {
            // The caller may have stopped waiting for the result.
            let _unwanted = answer.send(question(shard));
        })));
        receiver
    }

    /// Holds proposals back until the next [`Event::Persisted`] or [`Inbox::release_proposals`].
    pub(crate) fn defer_proposals(&self) {
        self.waiting.lock().is_deferring = true;
    }

    /// Releases the held proposals to the shard, so that they are answered even if the log is
    /// stuck.
    pub(crate) fn release_proposals(&self) {
        self.waiting.lock().release_proposals();
    }

    /// Calls `sleep` with whether it may block, which it may only if no run is needed. The waker
    /// interrupts it as soon as one is.
    pub(crate) fn sleep(&self, awaits_log: bool, sleep: impl FnOnce(bool)) {
        let mut waiting = self.waiting.lock();
        waiting.awaits_log = awaits_log;
        let may_block = !waiting.needs_run();
        waiting.is_asleep = may_block;
        drop(waiting);
        sleep(may_block);
        self.waiting.lock().is_asleep = false;
    }

    /// Exchanges the queued items for the empty list `items`, whose capacity the inbox reuses.
    pub(crate) fn take(&self, items: &mut Vec<Item<S>>) {
        let mut waiting = self.waiting.lock();
        waiting.message_bytes = 0;
        waiting.requests = waiting.deferred.len();
        waiting.has_work = false;
        std::mem::swap(&mut waiting.items, items);
    }

    /// Closes the inbox and returns the remaining items.
    pub(crate) fn close(&self) -> Vec<Item<S>> {
        let mut waiting = self.waiting.lock();
        waiting.closed = true;
        waiting.release_proposals();
        std::mem::take(&mut waiting.items)
    }

    /// Returns the number of Raft messages dropped because the inbox was full.
    pub(crate) fn dropped_count(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    pub(crate) fn push(&self, item: Item<S>) {
        let mut waiting = self.waiting.lock();
        if waiting.closed {
            return;
        }
        waiting.items.push(item);
        match waiting.items.last() {
            Some(Item::Event(Event::Persisted(_))) => waiting.release_proposals(),
            _ => waiting.has_work = true,
        }
        self.wake_if_needed(waiting);
    }

    fn wake_if_needed(&self, mut waiting: MutexGuard<'_, InboxState<S>>) {
        if waiting.is_asleep && waiting.needs_run() {
            waiting.is_asleep = false;
            drop(waiting);
            (self.wake)();
        }
    }
}

#[cfg(test)]
mod tests;
