//! A connection's subscriptions.

use std::collections::BTreeSet;
use std::task::{Context, Poll};

use bytes::{Bytes, BytesMut};
use tinykv_process::security::Session;
use tinykv_types::reply::{Protocol, Reply};

use super::frame::Kind;
use super::hub::Hub;
use super::limits::Refusal;
use super::mailbox::CloseReason;
use super::subscriptions::{SubscriberId, Subscriptions};

/// The subscriptions and unread pushes of one connection. It neither allocates nor locks before its
/// first subscription command. Dropping it ends the subscriptions.
///
/// Confirmations share a queue with messages. A subscription command therefore runs once all earlier
/// replies are encoded, and has no reply of its own unless it is refused.
#[derive(Debug)]
pub struct Subscriber {
    hub: Hub,
    id: Option<SubscriberId>,
    /// The number of subscriptions after the last call, by [`Kind`].
    counts: [usize; 3],
    may_reply: bool,
    /// Whether the result of [`Subscriber::listen`] has yet to be reported.
    awaits_admission: bool,
}

impl Hub {
    /// Returns a subscriber without subscriptions.
    pub fn subscriber(&self) -> Subscriber {
        Subscriber {
            hub: self.clone(),
            id: None,
            counts: [0; 3],
            may_reply: true,
            awaits_admission: false,
        }
    }
}

impl Subscriber {
    /// Subscribes to the names, and queues a confirmation for each. Call it after [`Hub::wait_until_ready`].
    ///
    /// # Errors
    /// The limit that would be exceeded. No name is subscribed to then.
    pub fn subscribe(&mut self, kind: Kind, names: &[Bytes]) -> Result<(), Refusal> {
        self.update(|all, id| all.subscribe(id, kind, names))
    }

    /// Prepares a subscription to keyspace notifications. Returns `None` until the store has reloaded, which
    /// [`Subscriber::poll`] reports.
    pub(crate) fn listen(&mut self, caller: &Session) -> Option<Result<(), Reply>> {
        let admission = self.update(|all, id| {
            all.listeners.put(id, caller.clone());
            all.listeners.admission(id)
        });
        self.awaits_admission = admission.is_none();
        admission
    }

    /// Updates a listener's identity, or stops listening if no subscription needs it.
    pub(crate) fn update_listener(&mut self, caller: &Session) {
        if self.id.is_some() {
            self.update(|all, id| match all.get(id).notified {
                0 => all.listeners.remove(id),
                _ => all.listeners.put(id, caller.clone()),
            });
        }
    }

    /// Ends the subscriptions to the names, or all of this kind if `names` is empty, and queues the
    /// confirmations.
    ///
    /// # Errors
    /// The confirmations are too large. No subscription is ended then.
    pub fn unsubscribe(&mut self, kind: Kind, names: &[Bytes]) -> Result<(), Refusal> {
        self.update(|all, id| {
            all.check_confirmations(names)?;
            all.unsubscribe(id, kind, names);
            Ok(())
        })
    }

    /// Ends all subscriptions without confirmations, and drops the unread messages.
    pub fn reset(&mut self) {
        if self.id.is_some() {
            self.update(Subscriptions::reset);
        }
    }

    /// Returns whether the connection has any subscription.
    pub fn is_subscribed(&self) -> bool {
        self.counts != [0; 3]
    }

    /// Returns the number of subscriptions of one kind.
    pub fn count(&self, kind: Kind) -> usize {
        self.counts[kind as usize]
    }

    /// Returns the subscribed names of one kind.
    pub fn names(&self, kind: Kind) -> Vec<Bytes> {
        let Some(id) = self.id else {
            return Vec::new();
        };
        self.hub.with_state(|state| {
            let names = &state.broker.subscriptions.get(id).names[kind as usize];
            names.iter().cloned().collect()
        })
    }

    /// Fills `out` with pushes up to 16 KiB. It may stop inside a push, so that a large message is not
    /// copied for all its subscribers at once.
    pub fn drain(&mut self, protocol: Protocol, out: &mut BytesMut) {
        if self.id.is_some() {
            self.update(|all, id| all.drain(id, protocol, out));
        }
    }

    /// Returns whether a reply would neither interrupt a push nor overtake a confirmation.
    pub fn may_reply(&self) -> bool {
        self.may_reply
    }

    /// Waits until the subscriber is closed or admitted or, if `wants_pushes` is set, has something to drain.
    ///
    /// # Errors
    /// The reason to drop the connection without further output.
    pub fn poll(
        &mut self,
        context: &mut Context<'_>,
        wants_pushes: bool,
    ) -> Poll<Result<(), CloseReason>> {
        let Some(id) = self.id else {
            return Poll::Pending;
        };
        self.hub.with_state(|state| {
            let all = &state.broker.subscriptions;
            let entry = all.get(id);
            match entry.closed {
                Some(reason) => Poll::Ready(Err(reason)),
                None if self.awaits_admission && all.listeners.admission(id).is_some() => {
                    self.awaits_admission = false;
                    Poll::Ready(Ok(()))
                }
                None if wants_pushes && !entry.mailbox.is_empty() => Poll::Ready(Ok(())),
                None => {
                    state.wakers.insert(id, context.waker().clone());
                    Poll::Pending
                }
            }
        })
    }

    fn update<T>(&mut self, action: impl FnOnce(&mut Subscriptions, SubscriberId) -> T) -> T {
        self.hub.with_state(|state| {
            let all = &mut state.broker.subscriptions;
            let id = *self.id.get_or_insert_with(|| all.add());
            let result = action(all, id);
            let entry = all.get(id);
            self.counts = entry.names.each_ref().map(BTreeSet::len);
            self.may_reply = entry.closed.is_none() && entry.mailbox.allows_reply();
            result
        })
    }
}

impl Drop for Subscriber {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.hub.with_state(|state| {
                state.broker.subscriptions.remove(id);
                state.wakers.remove(&id);
            });
        }
    }
}
