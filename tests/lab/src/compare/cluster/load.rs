//! Runs concurrent callers that each make one call at a time, and measures their latency.

use std::fmt;
use std::sync::Arc;

use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::super::embedded::Random;
use super::data::Data;
use super::system::{Caller, System};
use super::{Settings, pipeline};

/// Number of pairs that a scan reads.
const SCAN_LENGTH: u32 = 50;

/// The operation that the callers perform.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Operation {
    /// Write a value.
    Put,
    /// Read the latest value.
    Get,
    /// Send 16 GETs of Redis's protocol at once, and read their replies.
    PipelinedGet,
    /// Send a GET of Redis's protocol on a connection that all callers share.
    SharedGet,
    /// Half reads and half writes, with skewed key popularity.
    YcsbA,
    /// Read 50 pairs in order.
    Scan,
    /// Write a value in a transaction.
    Commit,
    /// Swap the values of two keys, which are in different regions if the system has regions.
    Exchange,
}

/// One workload to measure.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Workload {
    /// The operation to perform.
    pub operation: Operation,
    /// Number of concurrent callers.
    pub callers: usize,
}

impl Workload {
    /// Returns the name that selects this workload on the command line, such as `put-64`.
    pub(crate) fn name(self) -> String {
        let operation = match self.operation {
            Operation::Put => "put",
            Operation::Get => "get",
            Operation::PipelinedGet => "pipelined-get",
            Operation::SharedGet => "shared-get",
            Operation::YcsbA => "ycsb-a",
            Operation::Scan => "scan",
            Operation::Commit => "commit",
            Operation::Exchange => "exchange",
        };
        format!("{operation}-{}", self.callers)
    }
}

impl fmt::Display for Workload {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let operation = match self.operation {
            Operation::Put => "put",
            Operation::Get => "get",
            Operation::PipelinedGet => "get in pipelines of 16",
            Operation::SharedGet => "get on one shared connection",
            Operation::YcsbA => "YCSB A",
            Operation::Scan => "scan of 50",
            Operation::Commit => "put by a transaction",
            Operation::Exchange => "exchange of two values",
        };
        let callers = self.callers;
        let plural = if callers == 1 { "" } else { "s" };
        write!(f, "{operation}, {callers} caller{plural}")
    }
}

/// The results of one workload.
#[derive(Clone, Copy, Debug, Serialize)]
pub(crate) struct Measurements {
    /// Total calls per second of all callers.
    pub per_second: f64,
    /// Median latency in microseconds.
    pub p50_us: u64,
    /// 99th percentile latency in microseconds.
    pub p99_us: u64,
}

pub(super) async fn run<S: System>(
    system: &S,
    work: Workload,
    data: &Arc<Data>,
    settings: &Settings,
) -> Result<Measurements, String> {
    let mut asking = match (work.operation, system.resp_address()) {
        (Operation::PipelinedGet | Operation::SharedGet, Some(address)) => {
            pipeline::spawn(address, work, data, settings).await?
        }
        _ => spawn(system, work, data, settings).await?,
    };
    let mut latencies = Vec::new();
    while let Some(took) = asking.join_next().await {
        latencies.extend(took.map_err(|error| error.to_string())??);
    }
    latencies.sort_unstable();
    let quantile = |share: f64| latencies[(latencies.len() as f64 * share) as usize];
    Ok(Measurements {
        per_second: latencies.len() as f64 / settings.duration.as_secs_f64(),
        p50_us: quantile(0.5),
        p99_us: quantile(0.99),
    })
}

/// Tasks that generate load. Each returns the latencies of its measured calls, in microseconds.
pub(super) type Tasks = JoinSet<Result<Vec<u64>, String>>;

async fn spawn<S: System>(
    system: &S,
    work: Workload,
    data: &Arc<Data>,
    settings: &Settings,
) -> Result<Tasks, String> {
    let mut callers = Vec::new();
    for _ in 0..work.callers {
        callers.push(system.caller().await?);
    }
    let start = Instant::now() + settings.warm_up;
    let end = start + settings.duration;
    let mut asking = JoinSet::new();
    for (number, caller) in callers.into_iter().enumerate() {
        let data = Arc::clone(data);
        asking.spawn(
            async move { run_caller(caller, number, work.operation, &data, start, end).await },
        );
    }
    Ok(asking)
}

/// Runs one caller until `end`. Returns the latency, in microseconds, of each call that began after
/// the warm-up.
async fn run_caller<C: Caller>(
    mut caller: C,
    number: usize,
    operation: Operation,
    data: &Data,
    start: Instant,
    end: Instant,
) -> Result<Vec<u64>, String> {
    let mut random = Random(0x9E37_79B9_7F4A_7C15 ^ (number as u64 + 1));
    let mut latencies = Vec::new();
    loop {
        let begun = Instant::now();
        if begun >= end {
            return Ok(latencies);
        }
        match operation {
            Operation::Put => {
                let (key, value) = (data.uniform(&mut random), data.value(&mut random));
                caller.put(key, value).await?;
            }
            Operation::Get => expect(data, caller.get(data.uniform(&mut random)).await?)?,
            Operation::PipelinedGet | Operation::SharedGet => {
                return Err("the system does not use Redis's protocol".to_owned());
            }
            Operation::YcsbA => {
                let key = data.skewed(&mut random);
                match random.next().is_multiple_of(2) {
                    true => expect(data, caller.get(key).await?)?,
                    false => caller.put(key, data.value(&mut random)).await?,
                }
            }
            Operation::Commit => {
                let (key, value) = (data.uniform(&mut random), data.value(&mut random));
                caller.commit(key, value).await?;
            }
            Operation::Exchange => caller.exchange(data.pair(&mut random)).await?,
            Operation::Scan => {
                let (from, to) = data.range(SCAN_LENGTH, &mut random);
                let read = caller.scan(from, to, SCAN_LENGTH).await?;
                if read != SCAN_LENGTH as usize {
                    return Err(format!("a scan read {read} pairs"));
                }
            }
        }
        if begun >= start {
            latencies.push(u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX));
        }
    }
}

pub(super) fn expect(data: &Data, read: Option<usize>) -> Result<(), String> {
    match read == Some(data.value_bytes()) {
        true => Ok(()),
        false => Err(format!("a read found {read:?} bytes")),
    }
}
