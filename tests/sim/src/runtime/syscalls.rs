//! Requests from production code to the simulator.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tinykv_replica::{Event, Outcome, StateMachine, StoreId, WaiterId};
use tinykv_store::context::platform::PlatformFuture;
use tokio::sync::oneshot;

use super::super::client::Packet;
use super::super::host::Shards;
use super::super::placement::{Question, Reply};
use super::super::transactions::RelayedCall;

/// A closure that inspects a shard.
type Inspector<S> = Box<dyn FnOnce(&Shards<S>) + Send>;

/// A request to the simulator. Most variants that have a result carry a channel for it.
pub(crate) enum Syscall<S: StateMachine> {
    /// Spawns a task.
    Spawn(PlatformFuture<'static, ()>),
    Sleep(Duration, oneshot::Sender<()>),
    /// Posts an event to the shard.
    Post(Event),
    /// Sends the queued questions that confirm reads.
    SendQuestions,
    /// Inspects the shard.
    Inspect(Inspector<S>),
    /// Sends a request to the shard and awaits its response.
    Request(
        Box<dyn FnOnce(WaiterId) -> Event + Send>,
        oneshot::Sender<Outcome<S::Reply>>,
    ),
    /// Calls a placement member.
    Call(StoreId, Question, oneshot::Sender<Reply>),
    /// Sends a message to a placement member without awaiting a response.
    Notify(StoreId, Question),
    /// Calls the leader of the region that holds a transactional key, on any store.
    CallLeader(RelayedCall),
    /// Sends a response to a client.
    Answer(Packet),
    /// Reports an error from an operation that can fail only on a faulty disk.
    Fail(String),
    /// Counts a hit of a rare code path.
    Probe(&'static str),
}

/// A queue of pending syscalls.
pub(crate) struct Syscalls<S: StateMachine>(Mutex<Vec<Syscall<S>>>);

impl<S: StateMachine> Default for Syscalls<S> {
    fn default() -> Syscalls<S> {
        Syscalls(Mutex::default())
    }
}

impl<S: StateMachine> Syscalls<S> {
    pub(crate) fn push(&self, syscall: Syscall<S>) {
        let mut syscalls = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        syscalls.push(syscall);
    }

    pub(super) fn take(&self) -> Vec<Syscall<S>> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns a future that makes a syscall when first polled, and resolves to its result. The
    /// future stays pending if no result is delivered.
    pub(crate) fn invoke<'a, T: Send + 'static>(
        &'a self,
        syscall: impl FnOnce(oneshot::Sender<T>) -> Syscall<S> + Send + 'a,
    ) -> PlatformFuture<'a, T> {
        Box::pin(async move {
            let (done, outcome) = oneshot::channel();
            self.push(syscall(done));
            match outcome.await {
                Ok(outcome) => outcome,
                Err(_) => std::future::pending().await,
            }
        })
    }

    pub(crate) fn sleep(&self, time: Duration) -> PlatformFuture<'_, ()> {
        self.invoke(move |done| Syscall::Sleep(time, done))
    }

    /// Inspects the shard with `look` and returns the result.
    pub(crate) fn inspect<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Shards<S>) -> T + Send + 'static,
    ) -> PlatformFuture<'_, T> {
        let tell = move |done: oneshot::Sender<T>| {
            Syscall::Inspect(Box::new(move |shard: &Shards<S>| {
                let _gave_up_waiting = done.send(look(shard));
            }))
        };
        self.invoke(tell)
    }

    /// Sends an event to the shard and returns its response.
    pub(crate) fn request(
        &self,
        event: impl FnOnce(WaiterId) -> Event + Send + 'static,
    ) -> PlatformFuture<'_, Outcome<S::Reply>> {
        self.invoke(move |done| Syscall::Request(Box::new(event), done))
    }
}
