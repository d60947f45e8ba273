//! Measures the stores of a cluster during one load.

use tinykv_harness::cost::{Activity, Counters, SystemCalls, Threads};
use tinykv_harness::{Cluster, Node};
use tokio::time::Instant;

use super::load::Load;
use super::{Outcome, Settings};

/// The cost of a load, summed over the stores. A count is per call, and `None` if the stores or the
/// machine do not provide it.
#[derive(Debug)]
pub(super) struct Cost {
    pub(super) calls_per_second: f64,
    /// The work of the stores' threads.
    pub(super) activity: Activity,
    /// The CPU time per call of this process, in microseconds.
    pub(super) own_micros: f64,
    pub(super) system_calls: Option<f64>,
    /// The reason why `system_calls` is `None`.
    pub(super) system_calls_problem: Option<String>,
    /// Raft messages sent.
    pub(super) messages: Option<f64>,
    /// Syncs of the log.
    pub(super) syncs: Option<f64>,
    pub(super) allocations: Option<f64>,
    /// Misses of the block cache.
    pub(super) cache_misses: Option<f64>,
}

impl Cost {
    /// Returns the CPU time per call of the threads whose name satisfies `is_wanted`, in
    /// microseconds.
    pub(super) fn micros_of(&self, is_wanted: fn(&str) -> bool) -> f64 {
        1e6 * self.activity.cores_of(is_wanted) / self.calls_per_second
    }

    /// Returns the context switches per call.
    pub(super) fn switches(&self) -> f64 {
        self.activity.switches_per_second() / self.calls_per_second
    }
}

pub(super) fn is_network(thread: &str) -> bool {
    thread == "tinykv-io"
}

pub(super) fn is_shard(thread: &str) -> bool {
    thread.starts_with("shard-")
}

pub(super) fn is_log(thread: &str) -> bool {
    thread == "log"
}

/// Measures a load after its warm-up, and stops it. System calls are counted last and alone,
/// because counting them takes time.
pub(super) async fn measure(
    cluster: &Cluster,
    mut load: Load,
    settings: &Settings,
) -> Outcome<Cost> {
    let addresses = cluster.stores();
    let stores = (0..addresses.len()).map(Node::Store);
    let processes: Vec<u32> = stores.filter_map(|it| cluster.process_id(it)).collect();
    for _ in 0..settings.warm_up_seconds {
        load.next_second().await?;
    }
    // The threads are read between the scrapes, which leaves out the cost of scraping.
    let start = Instant::now();
    let old_counters = Counters::fetch(&addresses).await?;
    let old_threads = Threads::read(&processes)?;
    let old_own = Threads::read(&[std::process::id()])?;
    let calls_per_second = rate(&mut load, start, settings.seconds).await?;
    let start = Instant::now();
    let own = Threads::read(&[std::process::id()])?.since(&old_own);
    let activity = Threads::read(&processes)?.since(&old_threads);
    let counters = Counters::fetch(&addresses).await?;
    let system_calls = system_calls(&mut load, &processes, start).await?;
    load.stop().await?;
    let per_call = |name| Some(counters.rate_since(&old_counters, name)? / calls_per_second);
    Ok(Cost {
        calls_per_second,
        activity,
        own_micros: 1e6 * own.cores() / calls_per_second,
        system_calls: system_calls.as_ref().ok().copied(),
        system_calls_problem: system_calls.err(),
        messages: per_call("tinykv_transport_sent_total"),
        syncs: per_call("tinykv_log_sync_seconds_count"),
        allocations: per_call("tinykv_allocations_total"),
        cache_misses: per_call("tinykv_engine_cache_misses_total"),
    })
}

/// Returns the system calls per call, or the reason why they cannot be counted. The pool's threads are left
/// out: while a new log grows, they fill each segment with thousands of small writes.
async fn system_calls(
    load: &mut Load,
    processes: &[u32],
    start: Instant,
) -> Outcome<Result<f64, String>> {
    let counter = match SystemCalls::start(processes, |thread| !thread.starts_with("pool-")) {
        Ok(counter) => counter,
        Err(error) => return Ok(Err(error.to_string())),
    };
    let calls_per_second = rate(load, start, 2).await?;
    Ok(Ok(counter.finish()? / calls_per_second))
}

/// Follows the load for `seconds`, and returns its calls per second. `start` is the end of its
/// previous second.
async fn rate(load: &mut Load, start: Instant, seconds: u64) -> Outcome<f64> {
    let mut calls = 0;
    for _ in 0..seconds {
        let progress = load.next_second().await?;
        if progress.errors > 0 {
            return Err(format!("{} calls failed", progress.errors).into());
        }
        calls += progress.calls;
    }
    if calls == 0 {
        return Err(format!("no call completed in {seconds} s").into());
    }
    Ok(calls as f64 / start.elapsed().as_secs_f64())
}
