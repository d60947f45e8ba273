//! The summary of a cluster's change feeds, for `tinykv-ctl status` and the dashboard.

use serde::Serialize;
use tinykv_proto::placement::OverviewResponse;

/// The change feeds of a cluster.
#[derive(Clone, Debug, Serialize)]
pub struct Feeds {
    /// The number of regions with a journal.
    pub regions: u64,
    /// The size of one replica of all journals, in bytes before compression.
    pub journal_bytes: u64,
    /// The number of watchers. Each counts once for every region that it is reading.
    pub watchers: u64,
    /// The highest lag among the stores, in milliseconds.
    pub lag_ms: u64,
    /// The stores that report feeds, by id.
    pub stores: Vec<StoreFeeds>,
}

/// The change feeds of the regions that one store leads.
#[derive(Clone, Debug, Serialize)]
pub struct StoreFeeds {
    /// The store's id.
    pub id: u64,
    /// The number of regions with a journal.
    pub regions: u64,
    /// Up to 16 of those regions, largest journals first.
    pub region_ids: Vec<u64>,
    /// The size of the journals, in bytes before compression.
    pub journal_bytes: u64,
    /// The age of the oldest record, in milliseconds.
    pub oldest_ms: u64,
    /// The number of reads in progress.
    pub watchers: u64,
    /// The age of the oldest record that a recent read had yet to receive, in milliseconds.
    pub lag_ms: u64,
}

impl Feeds {
    /// Sums up the reports of the stores. Returns `None` if no store has a feed.
    pub fn of(overview: &OverviewResponse) -> Option<Feeds> {
        let reports = overview.stores.iter().filter_map(|status| {
            let stats = status.feeds.as_ref()?;
            Some(StoreFeeds {
                id: status.store.as_ref()?.id,
                regions: stats.regions,
                region_ids: stats.region_ids.clone(),
                journal_bytes: stats.journal_bytes,
                oldest_ms: stats.oldest_ms,
                watchers: stats.watchers,
                lag_ms: stats.lag_ms,
            })
        });
        let stores: Vec<_> = reports.collect();
        let sum =
            |field: fn(&StoreFeeds) -> u64| stores.iter().map(field).fold(0, u64::saturating_add);
        Some(Feeds {
            regions: sum(|it| it.regions),
            journal_bytes: sum(|it| it.journal_bytes),
            watchers: sum(|it| it.watchers),
            lag_ms: stores.iter().map(|it| it.lag_ms).max()?,
            stores,
        })
    }
}
