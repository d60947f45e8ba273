//! `bench`: measures a cluster's throughput and latency under a realistic workload.
//!
//! A run first writes the keys that the workload needs. An unmeasured warm-up follows, then the
//! measured period. All keys share a reserved prefix, which is deleted at the end.

mod keys;
mod load;
mod measure;
mod report;
mod stores;
mod workload;

use std::num::{NonZeroU32, NonZeroU64, NonZeroUsize};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use parking_lot::Mutex;
use tinykv_client::{Options, RawClient, TransactionClient};
use tinykv_console::failure::Failure;
use tinykv_console::global::{Global, whole_seconds};
use tinykv_console::output;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep_until};

use crate::build_profile::warn_if_unoptimised;
use keys::{Distribution, Keys, PREFIX, PREFIX_END, key};
use load::{Clients, Load, Pacer, Values};
use measure::Measurements;
use report::Report;
use workload::Workload;

/// Maximum keys and bytes of a batch of the initial keys. A larger value is a batch of its own.
const FILL_BATCH_KEYS: u64 = 500;
const FILL_BATCH_BYTES: u64 = 512 << 10;

/// Maximum number and total bytes of the concurrent batches.
const FILL_CALLS: u64 = 16;
const FILL_BYTES: u64 = FILL_CALLS * FILL_BATCH_BYTES;

/// Flags of `bench`.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = "\
Latency is measured from the start of a call or, with --rate, from its scheduled start, so that a \
cluster that falls behind does not look fast. Only keys with the prefix `tinykv-ctl/bench/` are \
written, and they are deleted at the end. The YCSB workloads are those of the \
Yahoo! Cloud Serving Benchmark.")]
pub(crate) struct Bench {
    /// Workload to run
    #[arg(value_enum, default_value = "ycsb-a")]
    workload: Workload,
    /// Number of concurrent callers, each with one call in flight
    #[arg(long, value_name = "N", default_value = "64")]
    callers: NonZeroUsize,
    /// Number of clients among which the callers are divided, each with its own connections
    #[arg(long, value_name = "N", default_value = "1")]
    connections: NonZeroUsize,
    /// Number of keys
    #[arg(long, value_name = "N", default_value = "100000")]
    keys: NonZeroU64,
    /// Size of each value in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 100,
          value_parser = clap::value_parser!(u32).range(0..=tinykv_keys::VALUE_BYTES_MAX as i64))]
    value_size: u32,
    /// Distribution of requests over the keys [default: as the YCSB workload defines, otherwise
    /// uniform]
    #[arg(long, value_enum)]
    distribution: Option<Distribution>,
    /// Number of keys per batch or scan
    #[arg(long, value_name = "N", default_value = "50")]
    length: NonZeroU32,
    /// Length of the measurement in seconds
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = whole_seconds::<NonZeroU32>)]
    duration: NonZeroU32,
    /// Length of the unmeasured warm-up in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 2, value_parser = whole_seconds::<u32>)]
    warm_up: u32,
    /// Calls to start per second, whether or not earlier calls have finished [default: as fast as
    /// possible]
    #[arg(long, value_name = "N", default_value_if("check", "true", "1000"))]
    rate: Option<NonZeroU32>,
    /// Keep the keys, so that the next run does not have to write them again
    #[arg(long)]
    keep: bool,
    /// Print PASS if the cluster sustains --rate [default: 1000] with no errors and a p99 latency
    /// below 500 ms, otherwise FAIL
    #[arg(long)]
    check: bool,
}

impl Bench {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let mut clients = Vec::new();
        for _ in 0..self.connections.get() {
            clients.push(self.connect(global).await?);
        }
        warn_if_unoptimised();
        let values = Values::new(self.value_size as usize);
        let outcome = tokio::select! {
            outcome = self.measure(global, &clients, values) => outcome,
            _ = tokio::signal::ctrl_c() => Err(Failure::Refused("interrupted".to_owned())),
        };
        if !self.keep {
            delete_keys(&clients[0].plain).await?;
            if let Some(transactions) = &clients[0].transactions
                && transactions
                    .destroy_range(PREFIX, PREFIX_END)
                    .await
                    .is_err()
            {
                // This is slower, but needs no `admin` grant.
                transactions.delete_range(PREFIX, PREFIX_END).await?;
            }
        }
        let mut report = outcome?;
        report.passed = self
            .rate
            .filter(|_| self.check)
            .map(|rate| report.sustains_rate(rate.get()));
        report.print(global.output());
        if report.passed == Some(false) {
            Err(Failure::Quiet)
        } else {
            Ok(())
        }
    }

    async fn connect(&self, global: &Global) -> Result<Clients, Failure> {
        let deadline = global.call_timeout();
        let options = global.transaction_options();
        let transactions = TransactionClient::connect(&global.placement, options);
        Ok(Clients {
            plain: RawClient::new_with(
                &global.placement,
                Options { deadline },
                global.credentials.clone(),
            ),
            transactions: if self.workload.is_transactional() {
                Some(transactions.await?)
            } else {
                None
            },
        })
    }

    async fn measure(
        &self,
        global: &Global,
        clients: &[Clients],
        values: Values,
    ) -> Result<Report, Failure> {
        self.fill(&clients[0].plain, &values).await?;
        let distribution = self.distribution;
        let distribution = distribution.unwrap_or_else(|| self.workload.distribution());
        let load = Arc::new(Load {
            workload: self.workload,
            keys: Keys::new(distribution, self.keys.get()),
            values,
            length: self.length.get(),
            pace: Pacer::new(self.rate.map(NonZeroU32::get)),
            measurements: Mutex::default(),
        });
        let start = Instant::now() + Duration::from_secs(self.warm_up.into());
        let end = start + Duration::from_secs(self.duration.get().into());
        let mut callers = JoinSet::new();
        for caller in 0..self.callers.get() {
            let (load, client) = (Arc::clone(&load), clients[caller % clients.len()].clone());
            callers.spawn(async move { load.run_caller(&client, caller, end).await });
        }
        sleep_until(start).await;
        let before = stores::sample_usage(global).await?;
        let begun = Instant::now();
        std::mem::take(&mut *load.measurements.lock());
        let mut measured = report_progress(&load.measurements, end).await;
        let seconds = begun.elapsed().as_secs_f64();
        let taken = stores::sample_usage(global).await?;
        // Calls that started before the deadline count, even if they finish slightly after it.
        while callers.join_next().await.is_some() {}
        measured.add(std::mem::take(&mut *load.measurements.lock()));
        Ok(Report {
            workload: self.workload,
            callers: self.callers.get(),
            seconds,
            calls_per_second: measured.count() as f64 / seconds,
            latencies: measured.latencies(),
            errors: measured.errors(),
            passed: None,
            stores: stores::usage_since(&before, taken),
        })
    }

    /// Writes the keys that the workload needs, unless an earlier run has kept them.
    async fn fill(&self, client: &RawClient, values: &Values) -> Result<(), Failure> {
        if self.workload.needs_keys() && self.is_filled(client).await? {
            return Ok(());
        }
        delete_keys(client).await?;
        if !self.workload.needs_keys() {
            return Ok(());
        }
        output::print_note(&format!("writing {} keys", self.keys));
        let last = self.keys.get();
        let value_bytes = u64::from(self.value_size).max(1);
        let batch_keys = (FILL_BATCH_BYTES / value_bytes).clamp(1, FILL_BATCH_KEYS);
        let calls = (FILL_BYTES / value_bytes).clamp(1, FILL_CALLS);
        let batches = (0..last).step_by(batch_keys as usize).map(|first| {
            let mut random = keys::seeded_rng(usize::try_from(first).unwrap_or(usize::MAX));
            let numbers = first..last.min(first + batch_keys);
            let pairs = numbers.map(|number| (key(number), values.choose(&mut random)));
            let (client, pairs) = (client.clone(), pairs.collect());
            async move { client.batch_put(pairs).await }
        });
        let mut written = stream::iter(batches).buffer_unordered(calls as usize);
        while written.try_next().await?.is_some() {}
        Ok(())
    }

    async fn is_filled(&self, client: &RawClient) -> Result<bool, Failure> {
        let Some(value) = client.get(key(0)).await? else {
            return Ok(false);
        };
        let count = client.count(PREFIX, PREFIX_END).await?;
        Ok(value.len() == self.value_size as usize && count == self.keys.get())
    }
}

/// Deletes all raw keys with the benchmark's prefix.
async fn delete_keys(client: &RawClient) -> Result<(), Failure> {
    let (start, end) = (Bytes::from_static(PREFIX), Bytes::from_static(PREFIX_END));
    client.delete_range(start, end).await?;
    Ok(())
}

/// Prints a progress line every second until `end`, and returns the combined measurements.
async fn report_progress(measured: &Mutex<Measurements>, end: Instant) -> Measurements {
    let mut all = Measurements::default();
    let mut seconds = interval(Duration::from_secs(1));
    seconds.set_missed_tick_behavior(MissedTickBehavior::Skip);
    seconds.tick().await;
    while Instant::now() < end {
        tokio::select! {
            _ = seconds.tick() => {}
            () = sleep_until(end) => {}
        }
        let last = std::mem::take(&mut *measured.lock());
        if Instant::now() < end {
            output::print_note(&report::progress_line(&last));
        }
        all.add(last);
    }
    all
}
