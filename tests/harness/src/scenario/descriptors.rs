//! Idle clients exhaust the connections of stores with a low descriptor limit, while other clients
//! write.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::sys::resource::{Resource, getrlimit};
use serde::Serialize;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::load::{Load, client};
use crate::open_files::set_soft_limit;
use crate::{Cluster, Node};

use super::{start, wait};

/// The descriptor limit of each store, as a shell or container might set it. It is above the
/// store's minimum.
const OPEN_FILES_MAX: u64 = 256;
/// Number of idle clients per port, which exceeds the descriptors available for that port.
const CLIENTS_PER_PORT: usize = 300;
/// Delay before a rejected client reconnects.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);
/// Timeout for all writes to complete.
const WRITES_TIME_MAX: Duration = Duration::from_mins(10);
/// Number of writes before the idle clients connect, so that the writers have found every leader.
const FIRST_WRITES: u64 = 200;

/// The descriptor limits of the stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Descriptors {
    /// Only the soft limit is low (`ulimit -Sn 256`).
    SoftLimit,
    /// Both limits are low (`ulimit -n 256`), and no descriptor is free once the idle clients have
    /// connected.
    UsedUp,
}

/// The results of the descriptors scenario.
#[derive(Clone, Debug, Default, Serialize)]
pub struct DescriptorsReport {
    /// Number of acknowledged writes.
    pub acknowledged: u64,
    /// Number of writes with an unknown outcome.
    pub undetermined: u64,
    /// Number of keys read back and verified.
    pub keys: usize,
    /// Number of connection attempts by the idle clients, including reconnects.
    pub connections: u64,
    /// Number of open files of each store while the idle clients were connected.
    pub open_files: Vec<usize>,
    /// CPU usage of each store while the idle clients were connected, as a fraction of one core.
    pub processor_share: Vec<f64>,
    /// Time from the idle clients' departure until the cluster was fully replicated.
    pub whole_after_seconds: f64,
}

/// Writes `records` records while idle clients hold every connection of every port. The idle
/// clients disconnect when half the records are written, or after `hold`.
///
/// # Errors
/// A process exited, an acknowledged write is missing, or the cluster does not recover.
pub async fn descriptors(
    binary: &Path,
    which: Descriptors,
    records: u64,
    writers: usize,
    hold: Duration,
) -> Result<DescriptorsReport, String> {
    // The clients need more descriptors than the usual soft limit of 1,024.
    tinykv_process::descriptors::raise_limit().map_err(|failure| failure.to_string())?;
    let mut cluster = Cluster::new(binary, 1, 3).map_err(|error| error.to_string())?;
    for number in 0..cluster.stores().len() {
        cluster.site(Node::Store(number)).open_files_max = Some(match which {
            Descriptors::SoftLimit => (OPEN_FILES_MAX, own_hard_limit()?),
            Descriptors::UsedUp => (OPEN_FILES_MAX, OPEN_FILES_MAX),
        });
    }
    let mut cluster = start(cluster).await?;
    let writing = client(&cluster.placements(), Duration::from_secs(10)).await?;
    let keys = records.div_ceil(writers as u64);
    let load = Load::start(&writing, writers, keys, true, 1);
    load.wait_for_writes(FIRST_WRITES, WRITES_TIME_MAX).await?;

    let mut report = DescriptorsReport::default();
    let crowd = IdleClients::connect(&cluster);
    crowd.wait_for_attempts().await;
    if which == Descriptors::UsedUp {
        for id in process_ids(&cluster) {
            limit_open_files(id, lowest_free(id)?)?;
        }
    }
    let (begin, before) = (Instant::now(), processor_times(&cluster)?);
    // Wait for half the writes or the timeout. The timeout is not a failure.
    let _held = load.wait_for_writes(records / 2, hold).await;
    let seconds = begin.elapsed().as_secs_f64();
    let used = processor_times(&cluster)?;
    let shares = used.iter().zip(&before).map(|(now, then)| {
        let used = now.saturating_sub(*then);
        used.as_secs_f64() / seconds
    });
    report.processor_share = shares.collect();
    for id in process_ids(&cluster) {
        report.open_files.push(open_files(id)?.len());
    }
    if which == Descriptors::UsedUp {
        for id in process_ids(&cluster) {
            limit_open_files(id, OPEN_FILES_MAX)?;
        }
    }
    report.connections = crowd.disconnect().await;

    let left = Instant::now();
    wait(&mut cluster).await?;
    report.whole_after_seconds = left.elapsed().as_secs_f64();
    let ledger = timeout(WRITES_TIME_MAX, load.finish()).await;
    let ledger = ledger.map_err(|_| format!("writes go on for ever\n{}", cluster.logs()))?;
    for node in cluster.nodes() {
        if let Some(status) = cluster.poll_exit(node).map_err(|error| error.to_string())? {
            return Err(format!("{node:?} ended: {status}\n{}", cluster.logs()));
        }
    }
    report.acknowledged = ledger.acknowledged;
    report.undetermined = ledger.undetermined;
    let checked = ledger.verify(&writing).await;
    report.keys = checked.map_err(|problem| format!("{problem}\n{}", cluster.logs()))?;
    Ok(report)
}

/// Clients that hold idle connections.
struct IdleClients {
    opened: Arc<AtomicU64>,
    clients: JoinSet<()>,
}

impl IdleClients {
    fn connect(cluster: &Cluster) -> IdleClients {
        let opened = Arc::new(AtomicU64::new(0));
        let mut clients = JoinSet::new();
        let ports = cluster
            .stores()
            .into_iter()
            .map(|port| (port, "GET /health HTTP/1.1\r\nhost: localhost\r\n\r\n"));
        let resp = cluster.resp().iter().map(|port| (port.clone(), "PING\r\n"));
        for (address, request) in ports.chain(resp) {
            for number in 0..CLIENTS_PER_PORT {
                // Half of the clients send one request first, and the others send nothing.
                let request = if number % 2 == 0 { request } else { "" };
                let (address, opened) = (address.clone(), Arc::clone(&opened));
                clients.spawn(async move {
                    loop {
                        hold(&address, request, &opened).await;
                        sleep(RECONNECT_DELAY).await;
                    }
                });
            }
        }
        IdleClients { opened, clients }
    }

    /// Waits until there have been as many connection attempts as there are clients.
    async fn wait_for_attempts(&self) {
        while self.opened.load(Ordering::Relaxed) < self.clients.len() as u64 {
            sleep(RECONNECT_DELAY).await;
        }
    }

    async fn disconnect(mut self) -> u64 {
        self.clients.shutdown().await;
        self.opened.load(Ordering::Relaxed)
    }
}

/// Holds a connection until the server closes it.
async fn hold(address: &str, request: &str, opened: &AtomicU64) {
    let connected = TcpStream::connect(address).await;
    opened.fetch_add(1, Ordering::Relaxed);
    if let Ok(mut stream) = connected
        && stream.write_all(request.as_bytes()).await.is_ok()
    {
        let mut buffer = [0; 1024];
        while stream.read(&mut buffer).await.is_ok_and(|count| count > 0) {}
    }
}

fn process_ids(cluster: &Cluster) -> Vec<u32> {
    let stores = (0..cluster.stores().len()).map(Node::Store);
    stores.filter_map(|node| cluster.process_id(node)).collect()
}

fn processor_times(cluster: &Cluster) -> Result<Vec<Duration>, String> {
    let usages = process_ids(cluster).into_iter().map(crate::Usage::of);
    let times = usages.map(|usage| usage.map(|usage| usage.cpu));
    times
        .collect::<Result<_, _>>()
        .map_err(|error| error.to_string())
}

/// Returns the open descriptor numbers of a process, sorted.
fn open_files(process_id: u32) -> Result<Vec<u64>, String> {
    let entries = std::fs::read_dir(format!("/proc/{process_id}/fd"));
    let entries = entries.map_err(|error| format!("process {process_id}: {error}"))?;
    let names = entries.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let mut numbers: Vec<u64> = names.collect();
    numbers.sort_unstable();
    Ok(numbers)
}

/// Returns the lowest unused descriptor number. With this as its limit, the process cannot open
/// another file.
fn lowest_free(process_id: u32) -> Result<u64, String> {
    let open = open_files(process_id)?;
    let in_row = (0..).zip(&open).take_while(|(at, number)| at == *number);
    Ok(in_row.count() as u64)
}

fn limit_open_files(process_id: u32, soft: u64) -> Result<(), String> {
    set_soft_limit(process_id, soft)
        .map(drop)
        .map_err(|error| error.to_string())
}

fn own_hard_limit() -> Result<u64, String> {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).map_err(|error| error.to_string())?;
    Ok(hard)
}
