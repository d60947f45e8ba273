//! Estimates the number of keys in tables, regardless of the sizes of their values.
//!
//! Tables and index partitions that lie inside a range are counted without reading data. The partitions
//! at its bounds may hold any share of their keys inside it. They are read, the fullest first, until the
//! rest cannot change the result much. Large ranges therefore cause no read of data.

use std::sync::Arc;

use bytes::Bytes;

use crate::Lsm;
use crate::range::KeyRange;
use crate::table::Table;

/// Partitions stay unread once they hold at most this share of the keys that have been counted.
const UNCERTAIN_SHARE_MAX: f64 = 1.0 / 3.0;

/// The first or the last partition of a table that a range touches.
struct Edge<'a> {
    table: Arc<Table>,
    partition: usize,
    range: &'a KeyRange,
    /// The estimated live keys of the whole partition.
    keys_max: f64,
    /// The share of the table's values in the range that are live.
    live_share: f64,
}

impl Lsm {
    /// Returns the approximate number of keys that tables hold in disjoint ranges, each given by its start
    /// and its exclusive end. An end must not be empty. Leaves out the known garbage, and unreadable tables.
    /// May read index blocks and, for small ranges, data blocks.
    pub fn keys_in_tables(&self, ranges: &[[Bytes; 2]]) -> u64 {
        let half_open = |[start, end]: &[Bytes; 2]| KeyRange::half_open(start.clone(), end.clone());
        let ranges = Vec::from_iter(ranges.iter().map(half_open));
        let state = self.inner.state();
        let (mut counted, mut edges) = (0.0, Vec::new());
        for range in &ranges {
            for file in state.version.runs(range).flatten() {
                let entry_share = file.samples.live_share(range);
                if range.covers(&file.meta().range) {
                    counted += entry_share * file.meta().entries as f64;
                    continue;
                }
                let Ok(table) = file.table() else { continue };
                let (touched, entries) = (table.partitions_in(range), table.entries_by_partition());
                for partition in touched.clone() {
                    let keys_max = entry_share * entries[partition];
                    if partition != touched.start && partition + 1 != touched.end {
                        counted += keys_max;
                        continue;
                    }
                    edges.push(Edge {
                        table: Arc::clone(&table),
                        partition,
                        range,
                        keys_max,
                        live_share: file.samples.live_share_of_values(range),
                    });
                }
            }
        }
        (counted + count_edges(edges, counted)).round() as u64
    }
}

/// Returns the keys that the edges add to the `counted` ones.
fn count_edges(mut edges: Vec<Edge<'_>>, counted: f64) -> f64 {
    edges.sort_by(|one, other| other.keys_max.total_cmp(&one.keys_max));
    let mut uncertain: f64 = edges.iter().map(|it| it.keys_max).sum();
    let mut added = 0.0;
    for edge in edges.iter().filter(|it| it.keys_max > 0.0) {
        let matters = uncertain > UNCERTAIN_SHARE_MAX * (counted + added);
        // A damaged table reports itself, and is estimated like an unread one.
        let values = matters.then(|| edge.table.count_values(edge.partition, edge.range));
        if let Some(Ok(values)) = values {
            added += edge.live_share * values as f64;
            uncertain -= edge.keys_max;
        } else {
            added += edge.keys_max * edge.table.share_of_partition(edge.partition, edge.range);
        }
    }
    added
}
