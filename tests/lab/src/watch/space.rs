//! Measures how long a journal and its disk space outlast the last read, on an otherwise idle store.
//!
//! All writes replace one key, so nearly all bytes in the tables belong to the journal.

use std::path::Path;

use serde::Serialize;
use tinykv_client::watch::Watch;
use tokio::time::Instant;

use super::Failure;
use super::setup::{self, flood, receive};

/// Long enough for the journal to be written and flushed before it is trimmed.
const KEEP_MS: u64 = 20_000;
const FLOOD_MIB: u64 = 100;
const TABLE_BYTES: &str = "tinykv_engine_level_bytes";

/// The results. Times count from the last read.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// The setting `watch_keep_ms`.
    pub(crate) keep_ms: u64,
    written_mib: u64,
    /// Size of the store's tables after the writes.
    tables_before_kib: u64,
    /// Time until the store had no journal.
    pub(crate) ended_after_ms: u64,
    /// Time until the tables had shrunk to a twentieth of the written bytes.
    freed_after_ms: u64,
    tables_after_kib: u64,
}

/// Fills a journal and abandons it. Fails unless it reaches the tables and later leaves them.
pub(crate) async fn measure(binary: &Path) -> Result<Report, Failure> {
    // A small budget means small memtables.
    let (cluster, client) = setup::start(binary, 1, &["--memory", "512MiB"]).await?;
    cluster.ctl_ok(&["config", "set", "watch_keep_ms", &KEEP_MS.to_string()]);
    let mut watcher = client.watch(Watch::key("key")).await?;
    let write = async {
        for value in flood(FLOOD_MIB) {
            client.put("key", value).await?;
        }
        Ok(())
    };
    tokio::try_join!(write, receive(&mut watcher, flood(FLOOD_MIB)))?;
    drop(watcher);
    let last_read = Instant::now();

    let written = FLOOD_MIB << 20;
    let before = cluster.until_metric(TABLE_BYTES, written / 2..).await?;
    cluster.until_metric("tinykv_feed_regions", 1..).await?;
    cluster.until_metric("tinykv_feed_regions", ..=0).await?;
    let ended_after_ms = last_read.elapsed().as_millis() as u64;
    let after = cluster.until_metric(TABLE_BYTES, ..written / 20).await?;
    Ok(Report {
        keep_ms: KEEP_MS,
        written_mib: FLOOD_MIB,
        tables_before_kib: before >> 10,
        ended_after_ms,
        freed_after_ms: last_read.elapsed().as_millis() as u64,
        tables_after_kib: after >> 10,
    })
}
