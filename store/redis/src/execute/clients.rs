//! Records commands for `SLOWLOG` and `MONITOR`, and asks all stores about their connections.

use bytes::Bytes;
use tinykv_keys::Database;
use tinykv_types::reply::Reply;
use tokio::time::Instant;

use super::Executor;
use crate::clients::{Client, Query};

impl Executor {
    /// Executes a query on all stores that respond.
    pub(crate) async fn query(&self, query: &Query) -> Reply {
        let mut answers = query.answer(&self.shared.clients);
        answers.extend(self.hub.query_others(query.encode()).await);
        answers.sort_unstable();
        query.reply(&answers)
    }

    /// Shows a command to the monitors.
    pub(crate) fn show(&self, words: &[Bytes], client: &Client, database: Database) {
        let monitors = &self.shared.clients.monitors;
        if monitors.is_active() {
            monitors.record(words, client, database, self.env.wall_clock());
        }
    }

    /// Adds a finished call to the slow log if it took long.
    pub(crate) fn log_if_slow(
        &self,
        client: &Client,
        started: Instant,
        words: impl FnOnce() -> Option<Vec<Bytes>>,
    ) {
        let (log, duration) = (&self.shared.clients.slow_log, started.elapsed());
        if log.is_slow(duration)
            && let Some(words) = words()
        {
            log.record(&words, client, duration, self.env.wall_clock());
        }
    }
}
