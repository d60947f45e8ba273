//! Tracks the keys that a connection reads, and sends their invalidations.
//!
//! An invalidation follows the replies of all commands that were parsed before it. Otherwise a client could
//! cache a reply whose key is no longer tracked.

use bytes::{BufMut, Bytes};
use tinykv_access::{Family, Level};
use tinykv_process::security::Session;
use tinykv_types::reply::{Protocol, put_number};

use super::Connection;
use super::pipeline::SequenceNumber;
use crate::clients::{Inbox, Invalidation};
use crate::execute::access;
use crate::limits::CONNECTION_BYTES_MAX;
use crate::plan::Action;

/// The invalidations that a connection has yet to send.
#[derive(Debug, Default)]
pub(super) struct Unsent {
    /// Whether there may be any, here or in the inboxes.
    pub(super) are_possible: bool,
    /// The keys that follow the replies before this number.
    next: Option<(SequenceNumber, Invalidation)>,
    /// The prefixes that the caller could read at the last check, or `None` while tracking is off.
    readable: Option<Vec<Bytes>>,
}

impl Connection<'_> {
    /// Tracks the keys of a planned command, if the client may cache its reply.
    pub(super) fn track_reads(&mut self, name: &str, action: &Action) {
        let is_queueing = self.session.is_queueing();
        let Some(options) = &mut self.session.tracking else {
            self.invalidations.readable = None;
            return;
        };
        self.invalidations
            .readable
            .get_or_insert_with(|| readable_prefixes(&self.caller));
        if let Action::Call(call) = action
            && options.tracks_reads()
            && access::check(call, &self.caller).is_ok()
        {
            let tracking = &self.executor.shared.clients.tracking;
            tracking.track(self.client.id, &call.cacheable_keys());
        }
        options.has_exception &= is_queueing || name == "client";
    }

    /// Empties the client's cache if the caller has lost a grant. It hears no more of those keys, and
    /// would otherwise serve their old values indefinitely.
    pub(super) fn check_tracked_grants(&mut self) {
        if let Some(before) = &mut self.invalidations.readable
            && self.caller.guard().has_tls()
        {
            let now = readable_prefixes(&self.caller);
            let is_kept = |prefix: &Bytes| now.iter().any(|it| prefix.starts_with(it));
            if !before.iter().all(is_kept) {
                self.client.invalidate(Inbox::Own, Invalidation::ALL);
            }
            *before = now;
        }
    }

    /// Moves the invalidations that are due to the output.
    pub(super) fn encode_invalidations(&mut self) {
        while self.invalidations.are_possible
            && self.reading
            && self.out.len() < CONNECTION_BYTES_MAX
            && self.subscriber.may_reply()
        {
            let redirected = self.client.take_invalidation(Inbox::Redirected);
            if !redirected.is_empty()
                && (self.protocol == Protocol::Resp3 || self.subscriber.is_subscribed())
            {
                redirected.encode(self.protocol, &mut self.out);
            }
            let (after, keys) = self.invalidations.next.take().unwrap_or_else(|| {
                (
                    self.pipeline.next_number(),
                    self.client.take_invalidation(Inbox::Own),
                )
            });
            // The reply of a blocking command is not cached, and may never come.
            let unsent_max = u64::from(self.client.is_blocked());
            if keys.is_empty() {
                self.invalidations.are_possible = false;
            } else if self.pipeline.unsent_before(after) <= unsent_max {
                self.send_invalidation(keys);
            } else {
                self.invalidations.next = Some((after, keys));
                return;
            }
        }
    }

    fn send_invalidation(&mut self, mut invalidation: Invalidation) {
        let Some(options) = &self.session.tracking else {
            return;
        };
        if self.caller.guard().has_tls() {
            invalidation.keys.retain(|key| {
                self.caller
                    .check_keys(Level::Read, Family::Raw, [key])
                    .is_ok()
            });
        }
        match (options.redirect, self.protocol) {
            _ if invalidation.is_empty() => {}
            (Some(id), _) if let Some(target) = self.session.own_connection(id) => {
                target.invalidate(Inbox::Redirected, invalidation)
            }
            (Some(id), Protocol::Resp3) => {
                self.out
                    .put_slice(b">2\r\n$21\r\ntracking-redir-broken\r\n");
                put_number(&mut self.out, b':', id.cast_signed());
            }
            (None, Protocol::Resp3) => invalidation.encode(self.protocol, &mut self.out),
            (_, Protocol::Resp2) => {}
        }
    }
}

fn readable_prefixes(caller: &Session) -> Vec<Bytes> {
    match caller.raw_prefixes() {
        Ok(Some([readable, _])) => readable,
        Ok(None) => vec![Bytes::new()],
        Err(_) => Vec::new(),
    }
}
