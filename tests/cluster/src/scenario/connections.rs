//! Thousands of clients of Redis's protocol at one store, nearly all of them silent: what their
//! connections cost.

use std::io;
use std::path::Path;
use std::time::Duration;

use serde::Serialize;
use tokio::time::Instant;

use crate::resp::{Answer, Connection, command};
use crate::tally::{Stretch, Tally};
use crate::{Cluster, Node, Usage};

use super::whole_cluster;

/// Connections that send a command before the first of them reads its answer.
const AT_ONCE: usize = 100;
/// How long some connections are used while the others are silent.
const USED: Duration = Duration::from_secs(5);
/// Commands before the first measurement, so that the store has its routes and buffers.
const WARM_UP: usize = 1_000;

/// What the connections of silent clients cost.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ConnectionsReport {
    /// Connections that were open at once; all answered at the end.
    pub connections: usize,
    /// Resident memory of the store before them, in mebibytes.
    pub before_mebibytes: f64,
    /// What they added to it.
    pub added_mebibytes: f64,
    /// Reads through one connection after another, while the others are silent.
    pub reads: Stretch,
}

/// Opens so many connections to one store of three, lets each write and read once, and measures.
///
/// # Errors
/// A connection was refused, or did not answer.
pub async fn connections(binary: &Path, count: usize) -> Result<ConnectionsReport, String> {
    // The client needs as many descriptors as the store.
    tinykv_process::descriptors::raise_limit().map_err(|failure| failure.to_string())?;
    let cluster = whole_cluster(binary).await?;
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
        ask_all(&mut opened, &["SET", "key", "value"], &Answer::ok())?;
        ask_all(&mut opened, &["GET", "key"], &Answer::bulk("value"))?;
        clients.extend(opened);
    }
    let added_mebibytes = resident()? - before_mebibytes;

    let (tally, end) = (Tally::new(), Instant::now() + USED);
    // Neighbours in the row are not neighbours in time.
    for at in (0..count).cycle().step_by(AT_ONCE + 1) {
        let begin = Instant::now();
        if begin >= end {
            break;
        }
        let answer = clients[at].call(&["GET", "key"])?;
        tally.ended(begin, 1);
        expect(&answer, &Answer::bulk("value"))?;
    }
    let reads = tally.take();
    for some in clients.chunks_mut(AT_ONCE) {
        ask_all(some, &["PING"], &Answer::Simple("PONG".to_owned()))?;
    }
    Ok(ConnectionsReport {
        connections: clients.len(),
        before_mebibytes,
        added_mebibytes,
        reads,
    })
}

/// Sends a command through each connection, then reads all answers.
fn ask_all(clients: &mut [Connection], words: &[&str], expected: &Answer) -> io::Result<()> {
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

/// Refuses any other answer.
pub(super) fn expect(found: &Answer, expected: &Answer) -> io::Result<()> {
    match found == expected {
        true => Ok(()),
        false => Err(io::Error::other(format!(
            "{found:?} instead of {expected:?}"
        ))),
    }
}
