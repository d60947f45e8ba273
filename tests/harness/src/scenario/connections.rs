//! Measures the cost of thousands of mostly idle Redis protocol connections to one store.

use std::io;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;

use crate::resp::{Answer, Connection, command};
use crate::tally::{IntervalStats, Tally};
use crate::{Cluster, Node, Usage};

use super::replicated_cluster;

/// Number of connections that send a command before the first of them reads its reply.
const AT_ONCE: usize = 100;
/// Duration of the read measurement, during which all but one connection at a time are idle.
const READ_DURATION: Duration = Duration::from_secs(5);
/// Number of commands sent before the first measurement, to warm up the store's routes and buffers.
const WARM_UP: usize = 1_000;

/// The measured cost of idle connections.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ConnectionsReport {
    /// Number of simultaneously open connections, all of which responded at the end.
    pub connections: usize,
    /// The store's resident memory before the connections were opened, in mebibytes.
    pub before_mebibytes: f64,
    /// The resident memory added by the connections, in mebibytes.
    pub added_mebibytes: f64,
    /// Statistics of reads on one connection at a time, while the others are idle.
    pub reads: IntervalStats,
}

/// Opens `count` connections to one of three stores, writes and reads once on each, and measures
/// their cost.
///
/// # Errors
/// A connection was refused or did not respond.
pub async fn connections(binary: &Path, count: usize) -> Result<ConnectionsReport, String> {
    // The client needs as many descriptors as the store.
    tinykv_process::descriptors::raise_limit().map_err(|failure| failure.to_string())?;
    let cluster = replicated_cluster(binary).await?;
    measure(&cluster, count).map_err(|error| format!("{error}\n{}", cluster.logs()))
}

fn measure(cluster: &Cluster, count: usize) -> io::Result<ConnectionsReport> {
    let address = &cluster.resp()[0];
    let store = cluster.process_id(Node::Store(0));
    let store = store.ok_or_else(|| io::Error::other("the store does not run"))?;
    let resident =
        || Usage::of(store).map(|usage| usage.resident_bytes as f64 / f64::from(1 << 20));
    let mut first = Connection::open(address)?;
    for _ in 0..WARM_UP {
        expect(&first.call(&["SET", "warm", "up"])?, &Answer::ok())?;
    }
    let before_mebibytes = resident()?;

    let mut clients = vec![first];
    while clients.len() < count {
        let more = AT_ONCE.min(count - clients.len());
        let opened = (0..more).map(|_| Connection::open(address));
        let mut opened = opened.collect::<io::Result<Vec<_>>>()?;
        call_all(&mut opened, &["SET", "key", "value"], &Answer::ok())?;
        call_all(&mut opened, &["GET", "key"], &Answer::bulk("value"))?;
        clients.extend(opened);
    }
    let added_mebibytes = resident()? - before_mebibytes;

    let (tally, end) = (Tally::new(), Instant::now() + READ_DURATION);
    // The stride keeps adjacent connections from being used consecutively.
    for at in (0..count).cycle().step_by(AT_ONCE + 1) {
        let begin = Instant::now();
        if begin >= end {
            break;
        }
        let answer = clients[at].call(&["GET", "key"])?;
        tally.record(begin, 1);
        expect(&answer, &Answer::bulk("value"))?;
    }
    let reads = tally.take();
    for some in clients.chunks_mut(AT_ONCE) {
        call_all(some, &["PING"], &Answer::Simple("PONG".to_owned()))?;
    }
    Ok(ConnectionsReport {
        connections: clients.len(),
        before_mebibytes,
        added_mebibytes,
        reads,
    })
}

/// Sends a command on each connection, then reads and checks all replies.
fn call_all(clients: &mut [Connection], words: &[&str], expected: &Answer) -> io::Result<()> {
    let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes()).collect();
    let bytes = command(&words);
    for client in &mut *clients {
        client.send(&bytes)?;
    }
    for client in clients {
        expect(&client.read()?, expected)?;
    }
    Ok(())
}

/// Returns an error unless `found` equals `expected`.
pub(super) fn expect(found: &Answer, expected: &Answer) -> io::Result<()> {
    if found == expected {
        Ok(())
    } else {
        Err(io::Error::other(format!(
            "{found:?} instead of {expected:?}"
        )))
    }
}
