//! The loads whose cost is measured: `tinykv-ctl bench`, and GETs in Redis's protocol.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::{Options, RawClient};
use tinykv_cluster::bench::{self, Bench, Progress};
use tinykv_cluster::{Cluster, resp};
use tinykv_env::Prng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{KEYS, Outcome};

/// Number of Redis connections.
const CONNECTIONS: u64 = 64;
/// Size of a value, in bytes: the default of `bench`.
const VALUE_BYTES: usize = 100;
/// The start of a reply that holds such a value.
const REPLY_HEAD: &[u8] = b"$100\r\n";
const REPLY_BYTES: usize = REPLY_HEAD.len() + VALUE_BYTES + b"\r\n".len();

/// A running load.
pub(super) enum Load {
    Bench(Box<Bench>),
    Redis {
        /// A task for each connection. It ends only if it fails.
        connections: JoinSet<io::Result<()>>,
        /// Number of replies since the last second ended.
        calls: Arc<AtomicU64>,
    },
}

impl Load {
    /// Starts `tinykv-ctl bench` with a workload and its flags.
    pub(super) fn bench(cluster: &Cluster, workload: &str) -> io::Result<Load> {
        Ok(Load::Bench(Box::new(Bench::start(cluster, workload)?)))
    }

    /// Starts GETs of existing keys. Each connection sends `depth` at once and awaits the replies.
    pub(super) async fn redis(address: &str, depth: usize) -> io::Result<Load> {
        let get = |number| resp::command(&[b"GET", bench::key(number).as_bytes()]);
        let commands: Arc<[Vec<u8>]> = (0..KEYS).map(get).collect();
        let (mut connections, calls) = (JoinSet::new(), Arc::default());
        for seed in 0..CONNECTIONS {
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            let (commands, calls) = (Arc::clone(&commands), Arc::clone(&calls));
            connections.spawn(send_gets(stream, commands, depth, Prng::new(seed), calls));
        }
        Ok(Load::Redis { connections, calls })
    }

    /// Waits for the end of the next second of load.
    pub(super) async fn next_second(&mut self) -> io::Result<Progress> {
        match self {
            Load::Bench(bench) => bench.next_second().await,
            Load::Redis { connections, calls } => {
                let failure = timeout(Duration::from_secs(1), connections.join_next()).await;
                if let Ok(Some(ended)) = failure {
                    ended??;
                }
                let calls = calls.swap(0, Ordering::Relaxed);
                Ok(Progress { calls, errors: 0 })
            }
        }
    }

    pub(super) async fn stop(self) -> io::Result<()> {
        match self {
            Load::Bench(bench) => bench.stop().await?,
            Load::Redis {
                mut connections, ..
            } => connections.shutdown().await,
        }
        Ok(())
    }
}

/// Writes all keys, as `bench` does before it reads them.
pub(super) async fn fill(cluster: &Cluster) -> Outcome<()> {
    const BATCH: u64 = 1_000;
    let client = RawClient::new(&cluster.placements(), Options::default());
    let value = Bytes::from(vec![b'v'; VALUE_BYTES]);
    for first in (0..KEYS).step_by(BATCH as usize) {
        let pairs = (first..first + BATCH).map(|number| (bench::key(number).into(), value.clone()));
        client.batch_put(pairs.collect()).await?;
    }
    Ok(())
}

async fn send_gets(
    mut stream: TcpStream,
    commands: Arc<[Vec<u8>]>,
    depth: usize,
    mut random: Prng,
    calls: Arc<AtomicU64>,
) -> io::Result<()> {
    let (mut request, mut replies) = (Vec::new(), vec![0; depth * REPLY_BYTES]);
    loop {
        request.clear();
        for _ in 0..depth {
            request.extend_from_slice(&commands[random.below(KEYS) as usize]);
        }
        stream.write_all(&request).await?;
        let mut filled = 0;
        while filled < replies.len() {
            let count = stream.read(&mut replies[filled..]).await?;
            filled += count;
            // An error or a null is shorter than a value, so the rest would never arrive.
            if count == 0 || !are_values(&replies[..filled]) {
                let text = replies[..filled].escape_ascii();
                return Err(io::Error::other(format!("GET returned no value: {text}")));
            }
        }
        calls.fetch_add(depth as u64, Ordering::Relaxed);
    }
}

/// Returns whether each reply holds a value. The last one may be incomplete.
fn are_values(replies: &[u8]) -> bool {
    let mut replies = replies.chunks(REPLY_BYTES);
    replies.all(|reply| reply.starts_with(REPLY_HEAD) || REPLY_HEAD.starts_with(reply))
}
