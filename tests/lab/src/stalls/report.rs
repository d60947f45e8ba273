//! Prints the latencies of a run, and its stalls with the episodes that overlap them.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::Instant;

use super::Episode;
use super::load::Put;

/// A longer gap between completed puts is listed, and so is a longer put.
const STALL_MIN: Duration = Duration::from_millis(50);
/// The number of listed stalls of each kind. The longest come first.
const LISTED_MAX: usize = 30;

/// The beginning and the end of a stall.
type Span = (Instant, Instant);

pub(super) fn print(puts: &[Put], episodes: &[Episode]) {
    let Some(begun) = puts.iter().map(|it| it.due).min() else {
        return;
    };
    let mut latencies = Vec::from_iter(puts.iter().map(|it| it.completed - it.due));
    latencies.sort_unstable();
    let [p50, p99, p999, most] =
        [500, 990, 999, 1_000].map(|it| latencies[(puts.len() - 1) * it / 1_000]);
    let mut completions = Vec::from_iter(puts.iter().map(|it| it.completed));
    completions.sort_unstable();
    let gaps = completions.windows(2).map(|it| (it[0], it[1]));
    let longest = gaps.clone().map(length).max().unwrap_or_default();
    println!(
        "  p50 {p50:.1?}, p99 {p99:.1?}, p99.9 {p999:.1?}, at most {most:.1?}; the longest gap is {longest:.1?}"
    );
    let mut counts = BTreeMap::new();
    for episode in episodes {
        *counts.entry(episode.what).or_insert(0) += 1;
    }
    println!("  during the run: {counts:?}");
    list("gaps", gaps, begun, episodes);

    // A region may wait while others complete their puts. Slow puts that overlap count once.
    let mut slow = Vec::from_iter(puts.iter().map(|it| (it.due, it.completed)));
    slow.retain(|it| length(*it) > STALL_MIN);
    slow.sort_unstable();
    let overlapping = slow.chunk_by(|one, next| next.0 < one.1);
    let slowest = overlapping.filter_map(|it| it.iter().copied().max_by_key(|it| length(*it)));
    list("waits of puts", slowest, begun, episodes);
}

fn list(name: &str, spans: impl Iterator<Item = Span>, begun: Instant, episodes: &[Episode]) {
    let mut spans = Vec::from_iter(spans.filter(|it| length(*it) > STALL_MIN));
    spans.sort_by_key(|it| std::cmp::Reverse(length(*it)));
    println!("  {} {name} above {STALL_MIN:?}", spans.len());
    for (from, to) in spans.into_iter().take(LISTED_MAX) {
        let mut overlaps = BTreeMap::new();
        for it in episodes
            .iter()
            .filter(|it| it.begun < to && it.ended > from)
        {
            *overlaps.entry(it.what).or_insert(Duration::ZERO) +=
                it.ended.min(to) - it.begun.max(from);
        }
        println!(
            "    {:.0?} at {:.2?}, beside {overlaps:.0?}",
            to - from,
            from - begun
        );
    }
}

fn length((from, to): Span) -> Duration {
    to - from
}
