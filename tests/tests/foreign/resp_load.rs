//! Tests the effect of many Redis protocol clients on a store and on each other. `lab redis` runs
//! the same scenarios at full size.

use std::time::Duration;

use tinykv_harness::scenario::{connections, slow_readers, transactions};

use super::{binary, within_limit};

/// The memory budget per connection: 300 MiB for ten thousand connections.
const CONNECTION_BYTES_MAX: f64 = (300 << 20) as f64 / 10_000.0;

#[test]
fn an_idle_connection_costs_little() {
    let report = within_limit(connections(binary(), 1_000));
    let each = report.added_mebibytes * f64::from(1 << 20) / report.connections as f64;
    assert!(each < CONNECTION_BYTES_MAX, "{report:?}");
}

#[test]
fn slow_readers_do_not_block_other_clients() {
    let report = within_limit(slow_readers(binary(), 8, 1, Duration::from_secs(2)));
    // The scenario checks every answer; `lab redis slow-readers` bounds their latency.
    assert!(report.beside[0].calls > 0, "{report:?}");
}

#[test]
fn transactions_are_linearizable_while_stores_die_and_regions_split() {
    let report = within_limit(transactions(binary(), Duration::ZERO));
    println!("{report:?}");
    assert!(report.succeeded > 1_200, "{report:?}");
}
