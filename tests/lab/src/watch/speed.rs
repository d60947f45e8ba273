//! Measures the watches of three TinyKV stores, and then those of three etcd members.
//!
//! Both get the same keys and values, and are called at their leader. Every watcher must receive one
//! event for each put.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tinykv_harness::operator::split;
use tinykv_harness::{Node, Usage, records};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::Failure;
use super::setup::{self, LIMIT};
use super::system::System;
use crate::etcd::{self, Etcd};
use crate::processes;

/// The first key of TinyKV's watched region. All watched keys begin with it.
const WATCHED_START: &str = "watched";
const ETCD_CONNECTIONS: usize = 8;
/// Number of callers that put concurrently.
const WRITERS: usize = 64;
/// Number of puts whose delivery is timed, and the pause before each.
const DELIVERIES: usize = 1_000;
const DELIVERY_PAUSE: Duration = Duration::from_millis(2);
/// Number of pairs of rate measurements, and the puts of each measurement.
const RATE_ROUNDS: usize = 5;
const RATE_PUTS: usize = 30_000;
/// Number of watchers of one prefix, and the puts that each of them receives.
const FAN_OUT_WATCHERS: usize = 1_000;
const FAN_OUT_PUTS: usize = 3_000;

/// The results of both systems.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    tinykv: Measurements,
    /// `None` if etcd is not installed.
    etcd: Option<Measurements>,
}

#[derive(Debug, Serialize)]
struct Measurements {
    delivery: Delivery,
    puts: Rates,
    fan_out: FanOut,
}

/// The time until a put reaches a watcher. An event that precedes the acknowledgement counts as 0.
#[derive(Debug, Serialize)]
struct Delivery {
    after_acknowledgement_p50_us: u64,
    after_acknowledgement_p99_us: u64,
    after_request_p50_us: u64,
}

/// The median rates of puts without a watcher, and with one that reads all of them.
#[derive(Debug, Serialize)]
struct Rates {
    unwatched_per_second: u64,
    watched_per_second: u64,
    ratio: f64,
}

/// The deliveries to many watchers of one prefix, from the first put to the last event.
#[derive(Debug, Serialize)]
struct FanOut {
    events: usize,
    events_per_second: u64,
    /// CPU time of the three servers together.
    server_cpu_ms: u64,
}

impl Report {
    /// Returns each aim that was measured, and whether it was met.
    pub(crate) fn targets(&self) -> Vec<(&'static str, bool)> {
        let Measurements {
            delivery,
            puts,
            fan_out,
        } = &self.tinykv;
        let is_prompt = delivery.after_acknowledgement_p50_us <= 2_000;
        let mut aims = vec![
            ("the median delivery takes at most 2 ms", is_prompt),
            ("watched puts keep 0.7 of their rate", puts.ratio >= 0.7),
        ];
        if let Some(etcd) = &self.etcd {
            let is_met = fan_out.events_per_second >= 3 * etcd.fan_out.events_per_second;
            aims.push(("1,000 watchers get three times etcd's events", is_met));
        }
        aims
    }
}

/// Measures one system at a time. A missing etcd is reported and skipped.
pub(crate) async fn measure(binary: &Path, etcd_program: &Path) -> Result<Report, Failure> {
    let tinykv = {
        let (cluster, client) = setup::start(binary, 3, &[]).await?;
        split(&cluster.placements(), &[WATCHED_START], LIMIT).await?;
        let stores = (0..3).filter_map(|number| cluster.process_id(Node::Store(number)));
        let measured = measure_system(&System::Tinykv(client), &Vec::from_iter(stores)).await;
        measured.map_err(|error| format!("{}\nTinyKV: {error}", cluster.logs()))?
    };
    if let Err(problem) = processes::check(etcd_program, etcd::INSTALL_HINT) {
        tinykv_harness::skip("etcd", &problem);
        return Ok(Report { tinykv, etcd: None });
    }
    let dir = std::env::temp_dir();
    let members = Arc::new(Etcd::start(etcd_program, &dir, ETCD_CONNECTIONS, drop).await?);
    let measured = measure_system(&System::Etcd(members.clone()), &members.processes.ids()).await;
    let failed = |error| format!("{}\netcd: {error}", members.processes.logs());
    let etcd = Some(measured.map_err(failed)?);
    Ok(Report { tinykv, etcd })
}

async fn measure_system(system: &System, servers: &[u32]) -> Result<Measurements, Failure> {
    Ok(Measurements {
        delivery: timeout(LIMIT, delivery(system)).await??,
        puts: rates(system).await?,
        fan_out: timeout(LIMIT, fan_out(system, servers)).await??,
    })
}

async fn delivery(system: &System) -> Result<Delivery, Failure> {
    let folder = format!("{WATCHED_START}/delivery");
    let mut feed = system.watch(&folder).await?;
    let (mut after_acknowledgement, mut after_request) = (Vec::new(), Vec::new());
    for number in 0..DELIVERIES {
        let (key, value) = (format!("{folder}/{number}"), records::value(number as u64));
        let put = async {
            sleep(DELIVERY_PAUSE).await;
            let requested = Instant::now();
            system.put(key, value).await?;
            Ok((requested, Instant::now()))
        };
        let event = async { feed.receive(1).await.map(|()| Instant::now()) };
        let ((requested, acknowledged), delivered) = tokio::try_join!(put, event)?;
        let since = |start| delivered.saturating_duration_since(start).as_micros() as u64;
        after_acknowledgement.push(since(acknowledged));
        after_request.push(since(requested));
    }
    Ok(Delivery {
        after_acknowledgement_p50_us: percentile(&mut after_acknowledgement, 50),
        after_acknowledgement_p99_us: percentile(&mut after_acknowledgement, 99),
        after_request_p50_us: percentile(&mut after_request, 50),
    })
}

async fn rates(system: &System) -> Result<Rates, Failure> {
    let folder = format!("{WATCHED_START}/rate");
    let mut feed = system.watch(&folder).await?;
    let (mut unwatched, mut watched) = (Vec::new(), Vec::new());
    for _ in 0..RATE_ROUNDS {
        unwatched.push(write(system, "unwatched/rate", RATE_PUTS).await?);
        let events = async { timeout(LIMIT, feed.receive(RATE_PUTS)).await? };
        let (rate, ()) = tokio::try_join!(write(system, &folder, RATE_PUTS), events)?;
        watched.push(rate);
    }
    let (unwatched, watched) = (percentile(&mut unwatched, 50), percentile(&mut watched, 50));
    Ok(Rates {
        unwatched_per_second: unwatched,
        watched_per_second: watched,
        ratio: watched as f64 / unwatched as f64,
    })
}

async fn fan_out(system: &System, servers: &[u32]) -> Result<FanOut, Failure> {
    let folder = format!("{WATCHED_START}/fan-out");
    let mut watchers = JoinSet::new();
    for _ in 0..FAN_OUT_WATCHERS {
        let mut feed = system.watch(&folder).await?;
        watchers.spawn(async move { feed.receive(FAN_OUT_PUTS).await });
    }
    let cpu =
        || -> std::io::Result<Duration> { servers.iter().map(|id| Ok(Usage::of(*id)?.cpu)).sum() };
    let (cpu_before, begin) = (cpu()?, Instant::now());
    write(system, &folder, FAN_OUT_PUTS).await?;
    while let Some(received) = watchers.join_next().await {
        received??;
    }
    let events = FAN_OUT_WATCHERS * FAN_OUT_PUTS;
    Ok(FanOut {
        events,
        events_per_second: per_second(events, begin),
        server_cpu_ms: (cpu()? - cpu_before).as_millis() as u64,
    })
}

/// Puts `count` keys into a folder, and returns the puts per second.
async fn write(system: &System, folder: &str, count: usize) -> Result<u64, Failure> {
    let (begin, mut writers) = (Instant::now(), JoinSet::new());
    for writer in 0..WRITERS {
        let (system, folder) = (system.clone(), folder.to_owned());
        writers.spawn(async move {
            for number in (writer..count).step_by(WRITERS) {
                let value = records::value(number as u64);
                system.put(format!("{folder}/{number}"), value).await?;
            }
            Ok::<(), Failure>(())
        });
    }
    while let Some(written) = writers.join_next().await {
        written??;
    }
    Ok(per_second(count, begin))
}

fn per_second(count: usize, begin: Instant) -> u64 {
    (count as f64 / begin.elapsed().as_secs_f64()) as u64
}

fn percentile(values: &mut [u64], percent: usize) -> u64 {
    *values.select_nth_unstable(values.len() * percent / 100).1
}
