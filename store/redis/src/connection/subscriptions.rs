//! Connects a client's subscriptions to its socket and to its grants.

use std::io;
use std::task::{Context, Poll};

use bytes::Bytes;
use tinykv_types::reply::Reply;

use super::Connection;
use crate::execute::access;
use crate::plan;
use crate::pubsub::{Kind, matches_notifications};

const KINDS: [Kind; 3] = [Kind::Channel, Kind::Pattern, Kind::Shard];

impl Connection<'_> {
    /// Returns whether a command subscribes to keyspace notifications, and must wait until the store can
    /// deliver them.
    pub(super) fn awaits_notifications(&mut self, words: &[Bytes]) -> bool {
        plan::subscription_of(words).is_some_and(|(kind, names)| {
            names.iter().any(|name| matches_notifications(kind, name))
                && !self.session.is_queueing()
                && access::check_subscription(kind, names, &self.caller).is_ok()
                && self.subscriber.listen(&self.caller).is_none()
        })
    }

    pub(super) fn subscribe(&mut self, command: &str, kind: Kind, names: &[Bytes]) {
        if let Err(denial) = access::check_subscription(kind, names, &self.caller) {
            self.refuse(command, denial);
        } else if names.iter().any(|name| matches_notifications(kind, name))
            && let Some(Err(refusal)) = self.subscriber.listen(&self.caller)
        {
            self.pipeline.push_answer(refusal, None);
        } else if let Err(refusal) = self.subscriber.subscribe(kind, names) {
            self.pipeline
                .push_answer(Reply::error(refusal.to_string()), None);
        }
        self.checked_grants = None;
        self.update_client_info();
    }

    /// Updates the session and `CLIENT LIST` after a change of the connection's state.
    pub(super) fn update_client_info(&mut self) {
        self.subscriber.update_listener(&self.caller);
        self.session.subscriptions = KINDS.map(|kind| self.subscriber.count(kind));
        self.session.publish();
    }

    /// Moves pushes to the output. A closing connection only completes those that precede a reply.
    pub(super) fn drain_pushes(&mut self) {
        if self.subscriber.is_subscribed() && !self.is_revoked {
            self.recheck_grants();
        }
        if self.wants_pushes() && !self.is_revoked {
            self.subscriber.drain(self.protocol, &mut self.out);
        }
    }

    /// Waits for pushes. Fails if the client would miss a message or may no longer receive one.
    pub(super) fn poll_pushes(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_revoked {
            return Poll::Ready(Err(io::ErrorKind::PermissionDenied.into()));
        }
        let wants_pushes = self.out.is_empty() && self.wants_pushes();
        let polled = self.subscriber.poll(context, wants_pushes);
        polled.map_err(|_| io::ErrorKind::ConnectionAborted.into())
    }

    fn wants_pushes(&self) -> bool {
        self.reading || !self.subscriber.may_reply()
    }

    /// Checks all subscriptions again if the caller's grants have changed.
    fn recheck_grants(&mut self) {
        let checked = access::grants(&self.caller).and_then(|grants| {
            if grants.is_some() && grants != self.checked_grants {
                for kind in KINDS {
                    access::check_subscription(kind, &self.subscriber.names(kind), &self.caller)?;
                }
            }
            Ok(grants)
        });
        match checked {
            Ok(grants) => self.checked_grants = grants,
            Err(denial) => self.revoke("subscribe", denial),
        }
    }
}
