//! The part of `status` that shows change feeds.

use tinykv_console::output::{self, Output};
use tinykv_placement::feeds::{Feeds, StoreFeeds};

/// Maximum number of region ids in a row, so that it fits on one line.
const REGIONS_MAX: usize = 5;

/// Prints the totals, and a row for each store.
pub(crate) fn print(feeds: &Feeds) {
    output::print_line(&summary(feeds));
    let header = ["store", "watchers", "lag", "journals", "oldest", "regions"];
    output::list(Output::Table, &feeds.stores, &header, row);
}

pub(super) fn summary(feeds: &Feeds) -> String {
    format!(
        "change feeds: {} of journals in {}; {} (counted per region); lag: {}",
        output::format_size(feeds.journal_bytes),
        output::format_count(feeds.regions, "region"),
        output::format_count(feeds.watchers, "watcher"),
        format_age(feeds.lag_ms)
    )
}

pub(super) fn row(store: &StoreFeeds) -> Vec<String> {
    let ids = store.region_ids.iter().take(REGIONS_MAX);
    let mut regions: Vec<_> = ids.map(u64::to_string).collect();
    let more = store.regions.saturating_sub(regions.len() as u64);
    if more > 0 {
        regions.push(format!("and {more} more"));
    }
    vec![
        store.id.to_string(),
        store.watchers.to_string(),
        format_age(store.lag_ms),
        output::format_size(store.journal_bytes),
        format_age(store.oldest_ms),
        regions.join(" "),
    ]
}

fn format_age(ms: u64) -> String {
    match ms {
        0..1_000 => format!("{ms}ms"),
        _ => output::format_duration(ms),
    }
}
