//! The stores' CPU and memory usage, read from their metrics.

use std::time::Duration;

use serde::Serialize;
use tinykv_client::Address;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use crate::status::{Store, fetch_overview};

/// Timeout for fetching a store's metrics.
const METRICS_TIMEOUT: Duration = Duration::from_secs(3);

/// A store's resource usage during a run.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct StoreUsage {
    pub(super) id: u64,
    pub(super) address: String,
    /// CPU time, user and system combined.
    pub(super) cpu_seconds: f64,
    /// Resident memory at the end of the run.
    pub(super) resident_bytes: u64,
}

/// Returns each store's cumulative resource usage. Stores that do not respond are omitted.
pub(super) async fn sample_usage(global: &Global) -> Result<Vec<StoreUsage>, Failure> {
    let stores = fetch_overview(&global.link()).await?.stores;
    let mut taken = Vec::new();
    for store in stores {
        taken.extend(fetch_usage(store, global).await);
    }
    Ok(taken)
}

/// Returns each store's resource usage since the sample `before`.
pub(super) fn usage_since(before: &[StoreUsage], now: Vec<StoreUsage>) -> Vec<StoreUsage> {
    let mut taken = now;
    taken.retain_mut(|store| {
        let before = before.iter().find(|before| before.id == store.id);
        // A store that restarted has reset its counter, so it is omitted.
        let before = before.filter(|before| before.cpu_seconds <= store.cpu_seconds);
        store.cpu_seconds -= before.map_or(0.0, |before| before.cpu_seconds);
        before.is_some()
    });
    taken
}

async fn fetch_usage(store: Store, global: &Global) -> Option<StoreUsage> {
    let figures = fetch_metrics(&store.address, global).await.ok()?;
    Some(StoreUsage {
        cpu_seconds: metric_value(&figures, "process_cpu_seconds_total")?,
        resident_bytes: metric_value(&figures, "process_resident_memory_bytes")? as u64,
        id: store.id,
        address: store.address,
    })
}

/// Fetches a store's `/metrics` page.
async fn fetch_metrics(address: &str, global: &Global) -> std::io::Result<String> {
    let address: Address = address.parse().map_err(std::io::Error::other)?;
    let mut stream = global.credentials.open(address.as_str()).await?;
    let login = global
        .credentials
        .authorization()
        .map(|it| format!("Authorization: {it}\r\n"));
    let login = login.unwrap_or_default();
    let request = format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\n{login}\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut page = String::new();
    timeout(METRICS_TIMEOUT, stream.read_to_string(&mut page)).await??;
    Ok(page)
}

fn metric_value(figures: &str, name: &str) -> Option<f64> {
    let mut lines = figures.lines();
    let value = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
    value.trim().parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn store_usage_is_the_difference_between_two_samples() {
        let taken = |id, cpu_seconds| StoreUsage {
            id,
            address: String::new(),
            cpu_seconds,
            resident_bytes: 7,
        };
        let before = [taken(1, 2.0), taken(2, 9.0)];
        let now = vec![taken(1, 5.5), taken(2, 1.0), taken(3, 1.0)];
        assert_eq!(usage_since(&before, now), [taken(1, 3.5)]);
    }

    #[test]
    fn metrics_are_matched_by_their_full_name() {
        let page = "HTTP/1.0 200 OK\r\n\r\n# HELP a b\na_total{x=\"1\"} 3\na_total 2.5\nab 1\n";
        assert_eq!(metric_value(page, "a_total"), Some(2.5));
        assert_eq!(metric_value(page, "a"), None);
    }
}
