//! The server's metrics.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::encoding::EncodeLabelSet;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;
use tinykv_types::number;
use tinykv_types::reply::Reply;

use crate::plan::{Call, CommandStats, ServerInfo};

/// Counts connections, commands and errors.
#[derive(Debug, Default)]
pub(crate) struct Metrics {
    /// Number of open connections.
    connections: Gauge,
    /// Number of connections accepted since startup.
    accepted: Counter,
    /// Number of connections rejected because of the connection limit.
    refused: Counter,
    /// Number of connections that wait in a blocking command.
    blocked: Gauge,
    /// Number of keys whose expiry this store awaits.
    pub(crate) expiry_timers: Gauge,
    commands: Family<CommandLabels, Counter>,
    /// The sum of `commands`.
    commands_total: AtomicU64,
    errors: Family<ErrorLabels, Counter>,
    /// The sum of `errors`.
    errors_total: AtomicU64,
    /// This and the following fields are those of [`ServerInfo`].
    pub(crate) input_bytes: Counter,
    pub(crate) output_bytes: Counter,
    hits: Counter,
    misses: Counter,
    answered: Mutex<BTreeMap<&'static str, CommandStats>>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct CommandLabels {
    command: &'static str,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct ErrorLabels {
    /// The error's category, derived from its first word.
    kind: &'static str,
}

/// Counts a connection as blocked until it is dropped.
pub(crate) struct BlockedGuard<'a>(&'a Gauge);

impl Drop for BlockedGuard<'_> {
    fn drop(&mut self) {
        self.0.dec();
    }
}

impl Metrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        let connections = "Open connections of clients of Redis's protocol";
        registry.register(
            "tinykv_resp_connections",
            connections,
            self.connections.clone(),
        );
        let accepted = "Connections accepted from clients of Redis's protocol";
        registry.register(
            "tinykv_resp_connections_accepted",
            accepted,
            self.accepted.clone(),
        );
        let refused = "Connections of clients of Redis's protocol that were refused, because there were too many";
        registry.register(
            "tinykv_resp_connections_refused",
            refused,
            self.refused.clone(),
        );
        let timers = "Keys whose expiry this store awaits for keyspace notifications";
        registry.register(
            "tinykv_resp_expiry_timers",
            timers,
            self.expiry_timers.clone(),
        );
        let commands = "Commands of Redis's protocol, by name";
        registry.register("tinykv_resp_commands", commands, self.commands.clone());
        let errors = "Errors answered by Redis's protocol, by their first word";
        registry.register("tinykv_resp_errors", errors, self.errors.clone());
    }

    pub(crate) fn on_open(&self) {
        self.accepted.inc();
        self.connections.inc();
    }

    pub(crate) fn on_close(&self) {
        self.connections.dec();
    }

    pub(crate) fn has_connections(&self) -> bool {
        self.connections.get() > 0
    }

    pub(crate) fn on_refused(&self) {
        self.refused.inc();
    }

    pub(crate) fn on_block(&self) -> BlockedGuard<'_> {
        self.blocked.inc();
        BlockedGuard(&self.blocked)
    }

    pub(crate) fn on_command(&self, command: &'static str) {
        self.commands
            .get_or_create(&CommandLabels { command })
            .inc();
        self.commands_total.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts commands whose replies are ready, with the time that each has taken.
    pub(crate) fn on_answered(&self, commands: impl Iterator<Item = (&'static str, Duration)>) {
        let mut answered = self.answered.lock();
        for (name, time) in commands {
            let stats = answered.entry(name).or_default();
            stats.calls += 1;
            stats.time += time;
        }
    }

    /// Counts the keys that a `GET`, `MGET` or `EXISTS` has found and missed.
    pub(crate) fn on_read(&self, call: &Call, reply: &Reply) {
        let (keys, hits) = match (call, reply) {
            (Call::Get(_), Reply::Bulk(_)) => (1, 1),
            (Call::Get(_), Reply::Null) => (1, 0),
            (Call::GetMany(keys), Reply::Array(values)) => (
                keys.len(),
                values.iter().filter(|it| **it != Reply::Null).count() as u64,
            ),
            (Call::Exists(keys), Reply::Integer(found)) => (keys.len(), found.unsigned_abs()),
            (_, Reply::Encoded(bytes)) if bytes.starts_with(b"-") => return,
            (Call::Get(_), Reply::Encoded(bytes)) => (1, encoded_hits(bytes)),
            (Call::GetMany(keys) | Call::Exists(keys), Reply::Encoded(bytes)) => {
                (keys.len(), encoded_hits(bytes))
            }
            _ => return,
        };
        self.hits.inc_by(hits);
        self.misses.inc_by((keys as u64).saturating_sub(hits));
    }

    /// Counts an error reply with the given text.
    pub(crate) fn on_error(&self, text: &[u8]) {
        let kind = match text.split(|byte| *byte == b' ').next() {
            Some(b"UNDETERMINED") => "undetermined",
            Some(b"TRYAGAIN") => "try_again",
            Some(b"PARTIAL") => "partial",
            _ => "refused",
        };
        self.errors.get_or_create(&ErrorLabels { kind }).inc();
        self.errors_total.fetch_add(1, Ordering::Relaxed);
    }

    /// Copies the counters that `INFO` reports into `facts`.
    pub(crate) fn fill_info(&self, facts: &mut ServerInfo) {
        facts.connections = u64::try_from(self.connections.get()).unwrap_or(0);
        facts.blocked = u64::try_from(self.blocked.get()).unwrap_or(0);
        facts.input_bytes = self.input_bytes.get();
        facts.output_bytes = self.output_bytes.get();
        facts.hits = self.hits.get();
        facts.misses = self.misses.get();
        facts.commands.clone_from(&self.answered.lock());
        facts.connections_total = self.accepted.get();
        facts.connections_refused = self.refused.get();
        facts.commands_total = self.commands_total.load(Ordering::Relaxed);
        facts.errors_total = self.errors_total.load(Ordering::Relaxed);
    }
}

/// Returns the number of keys that the encoded reply to a `GET`, `MGET` or `EXISTS` has found.
fn encoded_hits(mut encoded: &[u8]) -> u64 {
    let mut hits = 0;
    while let Some(end) = encoded.iter().position(|byte| *byte == b'\n') {
        let (line, rest) = encoded.split_at(end + 1);
        let number = line.trim_ascii_end().get(1..).and_then(number::parse);
        encoded = match (line[0], number.and_then(|it| usize::try_from(it).ok())) {
            (b':', Some(count)) => return count as u64,
            (b'$', Some(len)) => {
                hits += 1;
                rest.get(len + 2..).unwrap_or_default()
            }
            _ => rest,
        };
    }
    hits
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hits_of_a_leaders_reply_are_counted() {
        for (encoded, hits) in [
            ("$-1\r\n", 0),
            ("$0\r\n\r\n", 1),
            (":3\r\n", 3),
            ("*4\r\n$4\r\n:7\r\n\r\n_\r\n$-1\r\n$1\r\nx\r\n", 2),
        ] {
            assert_eq!(encoded_hits(encoded.as_bytes()), hits, "{encoded:?}");
        }
    }
}
