//! Offers a cluster more calls than it can serve, and measures how many it completes.
//!
//! Calls arrive at a fixed rate, whether or not the earlier ones have ended. Each is made by one of a fixed
//! number of clients, so an arrival waits only while all of those have a call in flight.

mod calls;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use serde::Serialize;
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, sleep_until};

use super::replicated_cluster;
use crate::resp::{Answer, Connection};
use crate::tally::Tally;

pub use calls::CallKind;
pub(super) use calls::Target;

/// The numbers of clients with which the peak is searched. Each calls again as soon as it has a reply.
const PEAK_CLIENTS: [usize; 3] = [3, 24, 192];

/// Service is normal once this many consecutive calls take at most [`NORMAL_FACTOR`] times their usual time.
const NORMAL_CALLS: usize = 3;
const NORMAL_FACTOR: u32 = 3;

/// The time after which the wait for normal service ends.
const RECOVERY_TIME_MAX: Duration = Duration::from_mins(1);

/// The pause between two calls of the light client.
const LIGHT_PAUSE: Duration = Duration::from_millis(5);

/// The results for one kind of call.
#[derive(Clone, Debug, Serialize)]
pub struct OverloadReport {
    /// The kind of call.
    pub kind: CallKind,
    /// The highest rate of completed calls with a few clients, per second.
    pub peak: f64,
    /// The results when that rate is offered.
    pub at_peak: Rates,
    /// The results when ten times that rate is offered.
    pub overloaded: Rates,
    /// The light client's 99th percentile latency without other load, in microseconds.
    pub idle_p99_us: u32,
    /// The time from the end of the overload to normal service.
    pub recovery: Duration,
}

/// The results of one load.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Rates {
    /// Calls that succeeded, per second.
    pub completed: f64,
    /// Calls that failed, per second.
    pub failed: f64,
    /// The 99th percentile latency of a light client beside the load, in microseconds.
    pub light_p99_us: u32,
}

/// A load of one kind of call.
#[derive(Clone, Copy, Debug)]
pub(super) struct Offer {
    pub(super) kind: CallKind,
    pub(super) clients: usize,
    /// Arrivals per second, which may be infinite.
    pub(super) rate: f64,
    /// The duration. Only the second half is measured, when the queues have filled.
    pub(super) time: Duration,
}

#[derive(Default)]
struct Counts {
    arrived: AtomicU64,
    completed: AtomicU64,
    failed: AtomicU64,
}

/// Overloads a cluster of three stores with each kind of call for `time`, and passes each result to `report`.
///
/// # Errors
/// The cluster does not start, or a call of the light client fails.
pub async fn overload(
    binary: &Path,
    kinds: &[CallKind],
    clients: usize,
    time: Duration,
    mut report: impl FnMut(OverloadReport),
) -> Result<(), String> {
    tinykv_process::descriptors::raise_limit().map_err(|failure| failure.to_string())?;
    let cluster = replicated_cluster(binary).await?;
    let target = Target::fill(&cluster).await?;
    for &kind in kinds {
        if kind == CallKind::LargeTransactions {
            calls::separate_leaders(&cluster.placements()).await?;
        }
        let offer = Offer {
            kind,
            clients,
            rate: f64::INFINITY,
            time,
        };
        let measured = measure(&target, offer).await;
        report(measured.map_err(|error| format!("{kind:?}: {error}\n{}", cluster.logs()))?);
    }
    Ok(())
}

async fn measure(target: &Target, offer: Offer) -> io::Result<OverloadReport> {
    let short = |clients| Offer {
        clients,
        time: offer.time / 6,
        ..offer
    };
    let idle_p99_us = short(0).run(target).await?.light_p99_us;
    let usual = slowest_call(target, offer.kind)
        .await
        .ok_or_else(|| io::Error::other("a call fails without load"))?;
    let normal = NORMAL_FACTOR * usual + 2 * LIGHT_PAUSE;
    let mut peak = 1.0_f64;
    for clients in PEAK_CLIENTS {
        peak = peak.max(short(clients).run(target).await?.completed);
    }
    time_to_recover(target, offer.kind, normal).await;
    // At this rate the queues fill slowly, so a shorter run would measure the growth of the stores' memory.
    let at_peak = Offer {
        rate: peak,
        ..offer
    }
    .run(target)
    .await?;
    let overloaded = Offer {
        rate: 10.0 * peak,
        ..offer
    }
    .run(target)
    .await?;
    Ok(OverloadReport {
        kind: offer.kind,
        peak,
        at_peak,
        overloaded,
        idle_p99_us,
        recovery: time_to_recover(target, offer.kind, normal).await,
    })
}

async fn time_to_recover(target: &Target, kind: CallKind, normal: Duration) -> Duration {
    let ended = Instant::now();
    loop {
        let waited = ended.elapsed();
        if waited > RECOVERY_TIME_MAX
            || slowest_call(target, kind)
                .await
                .is_some_and(|it| it <= normal)
        {
            return waited;
        }
    }
}

/// Returns the longest time of some consecutive calls, or `None` if one fails.
async fn slowest_call(target: &Target, kind: CallKind) -> Option<Duration> {
    let mut slowest = Duration::ZERO;
    for number in 0..NORMAL_CALLS {
        let began = Instant::now();
        target
            .caller(kind, number)
            .call(number as u64)
            .await
            .then_some(())?;
        slowest = slowest.max(began.elapsed());
    }
    Some(slowest)
}

impl Offer {
    /// Runs the load. At its end, the clients abandon their calls and disconnect.
    pub(super) async fn run(self, target: &Target) -> io::Result<Rates> {
        let (counts, began, mut clients) =
            (Arc::new(Counts::default()), Instant::now(), JoinSet::new());
        for number in 0..self.clients {
            let (mut caller, counts) = (target.caller(self.kind, number), Arc::clone(&counts));
            clients.spawn(async move {
                loop {
                    let number = counts.arrived.fetch_add(1, Ordering::Relaxed);
                    sleep_until(began + Duration::from_secs_f64(number as f64 / self.rate)).await;
                    let count = if caller.call(number).await {
                        &counts.completed
                    } else {
                        &counts.failed
                    };
                    count.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        sleep(self.time / 2).await;
        let take =
            || [&counts.completed, &counts.failed].map(|it| it.swap(0, Ordering::Relaxed) as f64);
        let (_while_filling, middle, address) = (take(), Instant::now(), target.resp[0].clone());
        let light_p99_us =
            spawn_blocking(move || light_client(&address, middle + self.time / 2)).await??;
        let [completed, failed] = take().map(|count| count / middle.elapsed().as_secs_f64());
        clients.shutdown().await;
        Ok(Rates {
            completed,
            failed,
            light_p99_us,
        })
    }
}

/// Writes and reads a small hash in a loaded region, and returns the 99th percentile latency in microseconds.
fn light_client(address: &str, until: Instant) -> io::Result<u32> {
    let (mut client, tally) = (Connection::open(address)?, Tally::new());
    while Instant::now() < until {
        for words in [
            &["HINCRBY", "light", "calls", "1"][..],
            &["HGET", "light", "calls"],
        ] {
            let began = Instant::now();
            if let Answer::Error(error) = client.call(words)? {
                return Err(io::Error::other(format!(
                    "the light client's call failed: {error}"
                )));
            }
            tally.record(began, 1);
            #[expect(
                clippy::disallowed_methods,
                reason = "the light client has its own thread"
            )]
            std::thread::sleep(LIGHT_PAUSE);
        }
    }
    Ok(tally.take().p99_us)
}
