//! One connection's description, and the signals that other tasks send it.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Waker;

use bytes::Bytes;
use futures::task::AtomicWaker;
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{Inbox, Invalidation};

/// The addresses of a connection's socket.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Endpoints {
    pub(crate) peer: SocketAddr,
    pub(crate) local: SocketAddr,
}

/// The shared part of a connection.
#[derive(Debug)]
pub(crate) struct Client {
    pub(crate) id: u64,
    pub(crate) endpoints: Endpoints,
    pub(super) opened: Instant,
    pub(crate) description: Mutex<Description>,
    /// The time and the name of the last command.
    last_command: Mutex<(Instant, &'static str)>,
    is_blocked: AtomicBool,
    is_killed: AtomicBool,
    /// The unsent invalidations, by [`Inbox`].
    inboxes: Mutex<[Invalidation; 2]>,
    is_signalled: AtomicBool,
    waker: AtomicWaker,
}

/// The state that a connection's commands have set.
#[derive(Debug, Default)]
pub(crate) struct Description {
    pub(crate) name: Bytes,
    pub(crate) user: String,
    /// The letters that `CLIENT LIST` shows, such as `P` for a subscriber.
    pub(crate) flags: String,
    /// The other fields of `CLIENT LIST`.
    pub(crate) fields: String,
}

impl Client {
    pub(super) fn new(id: u64, endpoints: Endpoints) -> Client {
        let opened = Instant::now();
        Client {
            id,
            endpoints,
            opened,
            description: Mutex::default(),
            last_command: Mutex::new((opened, "NULL")),
            is_blocked: AtomicBool::new(false),
            is_killed: AtomicBool::new(false),
            inboxes: Mutex::default(),
            is_signalled: AtomicBool::new(false),
            waker: AtomicWaker::new(),
        }
    }

    pub(crate) fn on_command(&self, name: &'static str) {
        *self.last_command.lock() = (Instant::now(), name);
    }

    /// Returns whether a blocking command is running.
    pub(crate) fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::Relaxed)
    }

    pub(crate) fn set_blocked(&self, is_blocked: bool) {
        self.is_blocked.store(is_blocked, Ordering::Relaxed);
    }

    /// Returns the connection's line in `CLIENT LIST`.
    pub(crate) fn line(&self) -> String {
        let (active, command) = *self.last_command.lock();
        let (id, Endpoints { peer, local }) = (self.id, self.endpoints);
        let [age, idle] = [self.opened, active].map(|it| it.elapsed().as_secs());
        let Description {
            name,
            user,
            flags,
            fields,
        } = &*self.description.lock();
        let state = match (self.is_blocked(), flags.is_empty()) {
            (true, _) => "b",
            (false, true) => "N",
            (false, false) => "",
        };
        format!(
            "id={id} addr={peer} laddr={local} age={age} idle={idle} name={} flags={state}{flags} {fields} \
             user={user} cmd={command}\n",
            String::from_utf8_lossy(name)
        )
    }

    pub(super) fn kill(&self) {
        self.is_killed.store(true, Ordering::Relaxed);
        self.signal();
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.is_killed.load(Ordering::Relaxed)
    }

    pub(crate) fn invalidate(&self, inbox: Inbox, keys: Invalidation) {
        self.inboxes.lock()[inbox as usize].add(keys);
        self.signal();
    }

    pub(crate) fn take_invalidation(&self, inbox: Inbox) -> Invalidation {
        std::mem::take(&mut self.inboxes.lock()[inbox as usize])
    }

    /// Sets the task that the next signal wakes.
    pub(crate) fn register(&self, waker: &Waker) {
        self.waker.register(waker);
    }

    /// Returns whether a signal has arrived since the last call.
    pub(crate) fn take_signal(&self) -> bool {
        self.is_signalled.load(Ordering::Acquire) && self.is_signalled.swap(false, Ordering::AcqRel)
    }

    pub(super) fn signal(&self) {
        self.is_signalled.store(true, Ordering::Release);
        self.waker.wake();
    }
}

#[cfg(test)]
impl Client {
    pub(super) fn example(id: u64) -> Client {
        let address = SocketAddr::from(([127, 0, 0, 1], 9));
        Client::new(
            id,
            Endpoints {
                peer: address,
                local: address,
            },
        )
    }
}
