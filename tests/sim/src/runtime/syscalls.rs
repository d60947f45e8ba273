//! What production code wants of the simulated world.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use tinykv_replica::{Event, Outcome, Shard, StateMachine, StoreId, WaiterId};
use tinykv_store::context::platform::PlatformFuture;
use tokio::sync::oneshot;

use super::super::client::Packet;
use super::super::placement::{Question, Reply};
use super::super::transactions::Errand;

/// A look at a shard.
type Look<S> = Box<dyn FnOnce(&Shard<S>) + Send>;

/// One syscall, often with the place for its outcome.
pub(crate) enum Syscall<S: StateMachine> {
    /// Another task starts.
    Spawn(PlatformFuture<'static, ()>),
    Sleep(Duration, oneshot::Sender<()>),
    /// The shard is told something.
    Post(Event),
    /// The shard is looked at.
    Look(Look<S>),
    /// The shard is asked.
    Request(
        Box<dyn FnOnce(WaiterId) -> Event + Send>,
        oneshot::Sender<Outcome<S::Reply>>,
    ),
    /// A member of placement is called.
    Call(StoreId, Question, oneshot::Sender<Reply>),
    /// A member of placement is told something.
    Tell(StoreId, Question),
    /// The leader of a transactional key is called, wherever it is.
    CallLeader(Errand),
    /// A client is answered.
    Answer(Packet),
    /// Something cannot be done that always can, but on a disk that fails.
    Fail(String),
    /// Something rare has happened.
    Probe(&'static str),
}

/// The syscalls that nobody has seen to yet.
pub(crate) struct Syscalls<S: StateMachine>(Mutex<Vec<Syscall<S>>>);

impl<S: StateMachine> Default for Syscalls<S> {
    fn default() -> Syscalls<S> {
        Syscalls(Mutex::default())
    }
}

impl<S: StateMachine> Syscalls<S> {
    pub(crate) fn make(&self, syscall: Syscall<S>) {
        let mut syscalls = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        syscalls.push(syscall);
    }

    pub(super) fn take(&self) -> Vec<Syscall<S>> {
        std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Makes a syscall once it is polled, and ends with the outcome. Without one it never ends.
    pub(crate) fn ask<'a, T: Send + 'static>(
        &'a self,
        syscall: impl FnOnce(oneshot::Sender<T>) -> Syscall<S> + Send + 'a,
    ) -> PlatformFuture<'a, T> {
        Box::pin(async move {
            let (done, outcome) = oneshot::channel();
            self.make(syscall(done));
            match outcome.await {
                Ok(outcome) => outcome,
                Err(_) => std::future::pending().await,
            }
        })
    }

    pub(crate) fn sleep(&self, time: Duration) -> PlatformFuture<'_, ()> {
        self.ask(move |done| Syscall::Sleep(time, done))
    }

    /// What the shard says of itself.
    pub(crate) fn look<T: Send + 'static>(
        &self,
        look: impl FnOnce(&Shard<S>) -> T + Send + 'static,
    ) -> PlatformFuture<'_, T> {
        let tell = move |done: oneshot::Sender<T>| {
            Syscall::Look(Box::new(move |shard: &Shard<S>| {
                let _gave_up_waiting = done.send(look(shard));
            }))
        };
        self.ask(tell)
    }

    /// What the shard answers to an event.
    pub(crate) fn request(
        &self,
        event: impl FnOnce(WaiterId) -> Event + Send + 'static,
    ) -> PlatformFuture<'_, Outcome<S::Reply>> {
        self.ask(move |done| Syscall::Request(Box::new(event), done))
    }
}
