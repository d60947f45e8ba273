//! The handle through which connections and links share a store's broker.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::Waker;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tinykv_types::unit::{Channel, Message};
use tokio::sync::{Notify, oneshot};

use super::broker::Broker;
use super::frame::{Answer, BadFrame, Frame, Kind, Origin, Request};
use super::limits::Refusal;
use super::peer::Ticket;
use super::subscriptions::SubscriberId;

/// A store's access to the subscribers of the whole cluster. Clones share their state.
///
/// Requests take effect in the order of the calls, whether or not their futures are polled. The
/// futures need [`Hub::run`] to finish, and pass over a store that is silent for a second.
#[derive(Clone)]
pub struct Hub(Arc<Shared>);

struct Shared {
    /// Behind a lock rather than in a task, so that a call delivers to this store's subscribers at once.
    state: Mutex<State>,
    /// Signals that a batch may be due.
    work: Notify,
    /// Signals that the listeners may need a reload.
    reload: Notify,
    /// Whether the other stores have been greeted.
    is_ready: AtomicBool,
    flush_scripts: OnceLock<Box<dyn Fn() + Send + Sync>>,
    answer_query: OnceLock<QueryHandler>,
}

/// Answers an encoded query about this store's connections.
type QueryHandler = Box<dyn Fn(&[Bytes]) -> Vec<Bytes> + Send + Sync>;

/// The broker and the tasks that wait for it.
pub(super) struct State {
    pub(super) broker: Broker,
    pub(super) callers: BTreeMap<Ticket, oneshot::Sender<Answer>>,
    pub(super) wakers: BTreeMap<SubscriberId, Waker>,
}

impl Hub {
    /// Creates the hub of a process. Subscriptions and unread pushes may each take `bytes_max`, but at
    /// least 16 MiB.
    pub fn new(origin: Origin, bytes_max: usize) -> Hub {
        Hub(Arc::new(Shared {
            state: Mutex::new(State {
                broker: Broker::new(origin, bytes_max),
                callers: BTreeMap::new(),
                wakers: BTreeMap::new(),
            }),
            work: Notify::new(),
            reload: Notify::new(),
            is_ready: AtomicBool::new(false),
            flush_scripts: OnceLock::new(),
            answer_query: OnceLock::new(),
        }))
    }

    /// Returns whether [`Hub::wait_until_ready`] has finished once.
    pub fn is_ready(&self) -> bool {
        self.0.is_ready.load(Ordering::Acquire)
    }

    /// Greets the other stores unless that is done. An earlier subscription would take their past
    /// messages for a gap.
    pub fn wait_until_ready(&self) -> BoxFuture<'static, ()> {
        if self.is_ready() {
            return std::future::ready(()).boxed();
        }
        let hub = self.clone();
        self.submit(&Request::Greet, move |_| {
            hub.0.is_ready.store(true, Ordering::Release)
        })
    }

    /// Publishes a message, and returns the number of subscriptions that received it.
    pub fn publish(&self, message: Message) -> BoxFuture<'static, u64> {
        self.submit(&Request::Publish(message), |answer| match answer {
            Answer::Recipients(count) => count,
            other => unreachable!("a sum keeps the kind of this store's answer: {other:?}"),
        })
    }

    /// Returns each channel with the number of subscriptions that would receive its messages.
    pub(crate) fn count_recipients(
        &self,
        channels: Vec<Channel>,
    ) -> BoxFuture<'static, Vec<(Channel, u64)>> {
        self.submit(
            &Request::CountRecipients(channels.clone()),
            |answer| match answer {
                Answer::Counts(counts) => channels.into_iter().zip(counts).collect(),
                other => unreachable!("a sum keeps the kind of this store's answer: {other:?}"),
            },
        )
    }

    /// Publishes a message to this store's subscribers only.
    pub(crate) fn publish_locally(&self, channel: &[u8], payload: &[u8]) {
        self.with_state(|it| {
            it.broker
                .subscriptions
                .deliver_unsharded(channel, payload, None)
        });
    }

    /// Returns the names that have subscribers and match the pattern, in ascending order.
    pub fn channels(
        &self,
        kind: Kind,
        pattern: Option<Bytes>,
    ) -> BoxFuture<'static, Result<Vec<Bytes>, Refusal>> {
        self.submit(&Request::List(kind, pattern), |answer| match answer {
            Answer::Names(names) => Ok(names),
            _ => Err(Refusal::Listing),
        })
    }

    /// Returns the number of subscribers of each name.
    pub fn subscriber_counts(
        &self,
        kind: Kind,
        names: Vec<Bytes>,
    ) -> BoxFuture<'static, Result<Vec<u64>, Refusal>> {
        self.submit(&Request::Count(kind, names), |answer| match answer {
            Answer::Counts(counts) => Ok(counts),
            _ => Err(Refusal::Listing),
        })
    }

    /// Returns the number of different patterns that have subscribers.
    pub fn pattern_count(&self) -> BoxFuture<'static, Result<u64, Refusal>> {
        let patterns = self.channels(Kind::Pattern, None);
        patterns.map(|it| Ok(it?.len() as u64)).boxed()
    }

    /// Returns the number of different names that have subscribers on this store.
    pub fn local_count(&self, kind: Kind) -> usize {
        self.with_state(|state| state.broker.subscriptions.name_count(kind))
    }

    /// Sets the function that empties this store's cache of scripts.
    ///
    /// # Panics
    /// If it is already set.
    pub fn on_flush_scripts(&self, flush: impl Fn() + Send + Sync + 'static) {
        let is_first = self.0.flush_scripts.set(Box::new(flush)).is_ok();
        assert!(is_first, "a store has one cache of scripts");
    }

    /// Empties every store's cache of scripts. A store that is passed over does so on its return.
    pub fn flush_scripts(&self) -> BoxFuture<'static, ()> {
        self.flush_own_scripts();
        self.submit(&Request::FlushScripts, drop)
    }

    /// Sets the function that answers other stores' queries.
    pub(crate) fn on_query(&self, handler: QueryHandler) {
        let is_first = self.0.answer_query.set(handler).is_ok();
        assert!(is_first, "a store has one list of connections");
    }

    /// Returns the answers of the other stores to an encoded query.
    pub(crate) fn query_others(&self, query: Vec<Bytes>) -> BoxFuture<'static, Vec<Bytes>> {
        self.submit(&Request::Clients(query), |answer| match answer {
            Answer::Names(answers) => answers,
            _ => Vec::new(),
        })
    }

    /// Executes a frame from a link that another store has opened, and returns the response.
    ///
    /// # Errors
    /// The reason to close the link.
    pub fn answer(&self, frame: Bytes) -> Result<Bytes, BadFrame> {
        let batch = Frame::decode(frame)?;
        let mut response = self.with_state(|state| state.broker.on_batch(&batch))?;
        for (request, answer) in batch.items.iter().zip(&mut response.items) {
            if let (Request::Clients(query), Some(handler)) = (request, self.0.answer_query.get()) {
                *answer = Answer::Names(handler(query));
            }
        }
        if batch.items.contains(&Request::FlushScripts) {
            self.flush_own_scripts();
        }
        self.0.work.notify_one();
        Ok(response.encode())
    }

    /// Waits until a batch may be due.
    pub(super) async fn wait_for_work(&self) {
        self.0.work.notified().await;
    }

    /// Waits until the listeners may need a reload.
    pub(super) async fn reload_requested(&self) {
        self.0.reload.notified().await;
    }

    /// Calls `action` under the lock, and then wakes the callers and subscribers that it concerned.
    pub(super) fn with_state<T>(&self, action: impl FnOnce(&mut State) -> T) -> T {
        let mut state = self.0.state.lock();
        let result = action(&mut state);
        let woken = state.broker.subscriptions.take_woken();
        let wakers: Vec<_> = woken
            .iter()
            .filter_map(|id| state.wakers.remove(id))
            .collect();
        let mut answers = Vec::new();
        while let Some((ticket, answer)) = state.broker.next_answer() {
            answers.extend(state.callers.remove(&ticket).map(|it| (it, answer)));
        }
        let needs_reload = state.broker.subscriptions.listeners.needs_reload();
        drop(state);
        if needs_reload {
            self.0.reload.notify_one();
        }
        wakers.into_iter().for_each(Waker::wake);
        for (caller, answer) in answers {
            // The caller's connection may have closed.
            let _ = caller.send(answer);
        }
        result
    }

    /// Sends a request to all stores, and passes the sum of their answers to `finish`.
    pub(super) fn submit<T>(
        &self,
        request: &Request,
        finish: impl FnOnce(Answer) -> T + Send + 'static,
    ) -> BoxFuture<'static, T> {
        let (caller, answer) = oneshot::channel();
        self.with_state(|state| state.callers.insert(state.broker.submit(request), caller));
        self.0.work.notify_one();
        let hub = self.clone();
        Box::pin(async move {
            let answer = answer
                .await
                .expect("the hub keeps a caller until it answers");
            drop(hub);
            finish(answer)
        })
    }

    fn flush_own_scripts(&self) {
        if let Some(flush) = self.0.flush_scripts.get() {
            flush();
        }
    }
}

impl fmt::Debug for Hub {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Hub").finish_non_exhaustive()
    }
}
