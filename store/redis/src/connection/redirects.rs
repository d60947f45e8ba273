//! Directs clients to the primary, from the discovery port and from a store in cluster mode that is being drained.
//! A cluster that is not the primary refuses them.

use bytes::Bytes;
use tinykv_types::reply::Reply;

use super::Connection;
use crate::cluster::refusal::closed_reply;
use crate::discovery::{SPARE_SLOTS, is_event_channel, key_slot};
use crate::plan::{self, is_among};

/// The libraries that reload their slots when a connection closes. Outside cluster mode they also resend their
/// commands then, but would pass `MOVED` on to the application.
const RECONNECTING_LIBRARIES: [&[u8]; 2] = [b"ioredis", b"redis-py"];

/// The commands that need no key and no channel, with which a client sets up a connection or finds the primary.
const ALLOWED_WHILE_CLOSED: [&str; 27] = [
    "acl",
    "asking",
    "auth",
    "client",
    "cluster",
    "command",
    "config",
    "discard",
    "echo",
    "exec",
    "hello",
    "info",
    "monitor",
    "multi",
    "ping",
    "punsubscribe",
    "quit",
    "readonly",
    "readwrite",
    "reset",
    "role",
    "select",
    "sentinel",
    "slowlog",
    "time",
    "unsubscribe",
    "unwatch",
];

impl Connection<'_> {
    /// Returns the reply to a command that must not run here.
    #[inline]
    pub(super) fn redirect(&self, words: &[Bytes]) -> Option<Reply> {
        if self.session.is_on_discovery_port {
            self.redirect_from_discovery_port(words)
        } else if self.session.is_closed {
            (!is_allowed_while_closed(words)).then(closed_reply)
        } else if self.is_redirecting
            && self.may_need_redirection()
            && !self.executor.discovery.is_primary()
        {
            self.executor
                .discovery
                .redirection(key_slot(plan::first_key(words)?))
        } else {
            None
        }
    }

    /// Returns whether the client may wait for `MOVED`. A connection does not state that it is in cluster mode.
    fn may_need_redirection(&self) -> bool {
        let session = &self.session;
        !session.has_asked_role
            && session.database.number() == 0
            && !RECONNECTING_LIBRARIES
                .iter()
                .any(|it| session.library[0].starts_with(it))
    }

    fn redirect_from_discovery_port(&self, words: &[Bytes]) -> Option<Reply> {
        let is_cluster_mode = self.session.shared.is_cluster_mode;
        let refusal = || {
            Reply::error(
                "this is the discovery port; send commands on keys to the store's --resp-addr",
            )
        };
        // Clients add up the keys of all masters, and the primary lists every key.
        let no_keys = match plan::name(words) {
            "scan" => Reply::Array(vec![Reply::text(0), Reply::Array(Vec::new())]),
            "keys" => Reply::Array(Vec::new()),
            "dbsize" => Reply::Integer(0),
            _ => {
                return match key_slot(plan::first_key(words)?) {
                    _ if !is_cluster_mode => Some(refusal()),
                    slot if SPARE_SLOTS.contains(&slot) => None,
                    slot => self.executor.discovery.redirection(slot),
                };
            }
        };
        Some(if is_cluster_mode && !self.session.is_queueing() {
            no_keys
        } else {
            refusal()
        })
    }
}

fn is_allowed_while_closed(words: &[Bytes]) -> bool {
    let is_for_sentinel = || words[1..].iter().all(|it| is_event_channel(it));
    is_among(&words[0], &ALLOWED_WHILE_CLOSED)
        || is_among(&words[0], &["subscribe", "psubscribe"]) && is_for_sentinel()
}
