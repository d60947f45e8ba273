//! Measures how Redis protocol clients that do not read their replies affect other clients of the
//! same store.

use std::io;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;

use crate::resp::{Answer, Connection, command};
use crate::tally::{IntervalStats, Tally, percentile};
use crate::{Cluster, Node, Usage};

use super::connections::expect;
use super::replicated_cluster;

/// The size of the requested value in bytes, and the number of requests per slow reader,
/// respectively.
const VALUE_BYTES: usize = 1 << 20;
const LARGE_ANSWERS: usize = 200;
/// Number of normal clients, which read their replies.
const NORMAL_CLIENTS: usize = 8;

/// The effect of slow readers on the normal clients.
#[derive(Clone, Debug, Default, Serialize)]
pub struct SlowReadersReport {
    /// Number of clients that did not read their replies.
    pub slow_readers: usize,
    /// Statistics of the normal clients without slow readers, one entry per round.
    pub without: Vec<IntervalStats>,
    /// Statistics of the normal clients with slow readers, one entry per round.
    pub beside: Vec<IntervalStats>,
    /// Median of the rounds' 99th percentile latencies without slow readers, in microseconds.
    pub p99_us_without: u32,
    /// Median of the rounds' 99th percentile latencies with slow readers, in microseconds.
    pub p99_us_beside: u32,
    /// The store's peak resident memory, in mebibytes.
    pub resident_peak_mebibytes: u64,
}

/// Measures reads and writes at one store, alternately without and with slow readers.
///
/// # Errors
/// A normal client received a wrong reply or none.
pub async fn slow_readers(
    binary: &Path,
    slow_readers: usize,
    rounds: usize,
    stretch: Duration,
) -> Result<SlowReadersReport, String> {
    let cluster = replicated_cluster(binary).await?;
    let measured = measure(&cluster, slow_readers, rounds, stretch);
    measured.map_err(|error| format!("{error}\n{}", cluster.logs()))
}

fn measure(
    cluster: &Cluster,
    slow_readers: usize,
    rounds: usize,
    stretch: Duration,
) -> io::Result<SlowReadersReport> {
    let address = &cluster.resp()[0];
    let value = "v".repeat(VALUE_BYTES);
    let mut client = Connection::open(address)?;
    expect(&client.call(&["SET", "large", &value])?, &Answer::ok())?;
    let mut report = SlowReadersReport {
        slow_readers,
        ..SlowReadersReport::default()
    };
    // Warm up the connections, routes and buffers.
    measure_normal_clients(address, stretch / 4)?;
    for _ in 0..rounds {
        report
            .without
            .push(measure_normal_clients(address, stretch)?);
        let silent = (0..slow_readers).map(|_| send_without_reading(address));
        let silent = silent.collect::<io::Result<Vec<_>>>()?;
        report
            .beside
            .push(measure_normal_clients(address, stretch)?);
        drop(silent);
    }
    report.p99_us_without = median_p99(&report.without);
    report.p99_us_beside = median_p99(&report.beside);
    let store = cluster.process_id(Node::Store(0));
    let store = store.ok_or_else(|| io::Error::other("the store does not run"))?;
    report.resident_peak_mebibytes = Usage::of(store)?.resident_peak_bytes >> 20;
    Ok(report)
}

fn send_without_reading(address: &str) -> io::Result<Connection> {
    let mut connection = Connection::open(address)?;
    connection.send(&command(&[b"GET", b"large"]).repeat(LARGE_ANSWERS))?;
    Ok(connection)
}

/// Measures clients that write and read small values for the duration `stretch`.
fn measure_normal_clients(address: &str, stretch: Duration) -> io::Result<IntervalStats> {
    let (tally, end) = (Tally::new(), Instant::now() + stretch);
    let work = |number: usize| -> io::Result<()> {
        let mut client = Connection::open(address)?;
        let key = format!("small {number}");
        let mut calls = 0_u64;
        while calls == 0 || Instant::now() < end {
            let value = calls.to_string();
            let begin = Instant::now();
            let stored = client.call(&["SET", &key, &value])?;
            tally.record(begin, 1);
            let begin = Instant::now();
            let found = client.call(&["GET", &key])?;
            tally.record(begin, 1);
            expect(&stored, &Answer::ok())?;
            expect(&found, &Answer::bulk(&value))?;
            calls += 1;
        }
        Ok(())
    };
    let work = &work;
    std::thread::scope(|scope| {
        let clients = (0..NORMAL_CLIENTS).map(|number| scope.spawn(move || work(number)));
        let clients: Vec<_> = clients.collect();
        clients.into_iter().try_for_each(|client| {
            let ended = client.join();
            ended.unwrap_or_else(|_| Err(io::Error::other("a client has panicked")))
        })
    })?;
    Ok(tally.take())
}

fn median_p99(stretches: &[IntervalStats]) -> u32 {
    let mut all: Vec<u32> = stretches.iter().map(|stretch| stretch.p99_us).collect();
    all.sort_unstable();
    percentile(&all, 50)
}
