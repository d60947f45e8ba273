//! Reports on this store, for `INFO`, `TIME` and `WAIT`.

use std::sync::atomic::{AtomicU64, Ordering};

use prometheus_client::metrics::counter::Counter;
use tinykv_client::range::Count;
use tinykv_client::{Error, RawClient, Scan};
use tinykv_keys::Database;
use tinykv_process::memory::MemoryMonitor;
use tinykv_process::security::Session;
use tinykv_types::reply::Reply;
use tokio::time::{Instant, timeout};

use super::{Executor, access};
use crate::cluster::keyspace::Keyspace;
use crate::limits::{COUNT_AGE_MAX, COUNT_TIME_MAX};
use crate::plan::{Action, Call, ServerInfo};
use crate::pubsub::Kind;

/// The identity, the age and the memory of the store's process.
#[derive(Debug)]
pub(super) struct ProcessInfo {
    pub(super) store: u64,
    pub(super) cluster: u64,
    pub(super) port: u16,
    pub(super) started: Instant,
    pub(super) memory: MemoryMonitor,
    pub(super) expired_keys: Counter,
    /// See [`ServerInfo::memory_peak_bytes`].
    pub(super) memory_peak: AtomicU64,
}

/// The cached key count for `INFO`.
#[derive(Debug, Default)]
pub(super) struct CachedKeyCount {
    /// The time at which the last count started.
    at: Option<Instant>,
    /// The lines of the section, or `None` if counting failed or timed out.
    keys: Option<String>,
}

impl Executor {
    /// Turns an action that reports on this store into a reply or a call.
    pub(crate) fn resolve(&self, action: Action, caller: &Session) -> Action {
        match action {
            Action::Info(sections) => {
                let text = self.server_info().text(&sections);
                let may_count = access::check(&Call::InfoKeyspace(String::new()), caller).is_ok();
                if sections.includes("keyspace") && may_count {
                    Action::Call(Call::InfoKeyspace(text))
                } else {
                    Action::Answer(Reply::verbatim(text))
                }
            }
            Action::Acl(query) => Action::Answer(self.answer_acl(query, caller)),
            Action::Time => Action::Answer(self.time()),
            Action::Replicas => Action::Answer(Reply::count(
                self.settings.replicas().map_or(0, |all| all / 2).into(),
            )),
            other => other,
        }
    }

    /// Returns the reply to `TIME`: seconds since the Unix epoch, and microseconds.
    fn time(&self) -> Reply {
        let now = self.env.wall_clock();
        Reply::Array(vec![
            Reply::text(now.as_secs()),
            Reply::text(now.subsec_micros()),
        ])
    }

    fn server_info(&self) -> ServerInfo {
        let memory_bytes = self.process.memory.resident();
        let peak = self
            .process
            .memory_peak
            .fetch_max(memory_bytes, Ordering::Relaxed);
        let mut facts = ServerInfo {
            store: self.process.store,
            cluster: self.process.cluster,
            port: self.process.port,
            uptime_seconds: self.process.started.elapsed().as_secs(),
            memory_bytes,
            memory_peak_bytes: peak.max(memory_bytes),
            channels: self.hub.local_count(Kind::Channel),
            patterns: self.hub.local_count(Kind::Pattern),
            expired_keys: self.process.expired_keys.get(),
            is_cluster_mode: self.shared.is_cluster_mode,
            ..ServerInfo::default()
        };
        self.metrics.fill_info(&mut facts);
        facts
    }
}

/// Appends the keyspace section to `text` if the keys can be counted quickly. The count is cached,
/// because some clients send `INFO` on every new connection.
pub(super) async fn append_keyspace(executor: &Executor, text: String) -> Reply {
    let known = {
        let mut counted = executor.key_count.lock();
        let is_fresh = counted.at.is_some_and(|at| at.elapsed() < COUNT_AGE_MAX);
        if !is_fresh {
            counted.at = Some(Instant::now());
        }
        is_fresh.then(|| counted.keys.clone())
    };
    let keys = match known {
        Some(keys) => keys,
        None => {
            let count = count_databases(&executor.client);
            let keys = timeout(COUNT_TIME_MAX, count).await;
            let keys = keys.ok().and_then(Result::ok);
            executor.key_count.lock().keys.clone_from(&keys);
            keys
        }
    };
    let Some(keys) = keys else {
        return Reply::verbatim(text);
    };
    let between = if text.is_empty() { "" } else { "\r\n" };
    Reply::verbatim(format!("{text}{between}# Keyspace\r\n{keys}"))
}

/// Returns a line for each database that has keys.
async fn count_databases(client: &RawClient) -> Result<String, Error> {
    let mut others = client.scan(Scan {
        keys_only: true,
        limit: Some(1),
        ..Scan::prefix(Database::RESERVED)
    });
    let used = others
        .next()
        .await?
        .map_or(1, |_| i64::from(Database::COUNT));
    let mut lines = String::new();
    for database in (0..used).filter_map(Database::new) {
        let parts = Keyspace::Database(database).count_parts(client).await?;
        let keys: u64 = parts.iter().map(|it| it.count).sum();
        if keys > 0 {
            let expiries = expiry_fields(&parts);
            lines.push_str(&format!("db{database}:keys={keys}{expiries}\r\n"));
        }
    }
    Ok(lines)
}

/// Returns a database's fields about expiries.
fn expiry_fields(parts: &[Count]) -> String {
    let expiring: u64 = parts.iter().map(|it| it.expiring).sum();
    let ttl_ms_sum: u128 = parts.iter().map(|it| it.ttl_ms_sum).sum();
    let average = ttl_ms_sum / u128::from(expiring.max(1));
    format!(",expires={expiring},avg_ttl={average}")
}
