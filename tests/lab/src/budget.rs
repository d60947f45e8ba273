//! The budget of a call: the work that it causes in all stores together.
//!
//! Counts depend far less on the machine and its other load than rates do, so they show a change
//! that a rate would hide. Most rows share one cluster, whose regions are split further between
//! them.

mod client;
mod idle;
mod load;
mod meter;
mod redis;
mod report;

use std::error::Error;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use tinykv_harness::health::wait_until_healthy;
use tinykv_harness::layout::{Layout, NO_LOAD_SPLITS};
use tinykv_harness::{Cluster, Node, bench, scenario};

use load::Load;
use meter::{Cost, is_shard};
use redis::{Command, FOLLOWER, LEADER};
use report::Report;

pub(crate) type Outcome<T> = Result<T, Box<dyn Error>>;

/// Number of keys that a load uses. They fit in the memtable.
pub(crate) const KEYS: u64 = 20_000;
/// The load of [`Row::Awake`]. It ends before the regions that were just filled hibernate.
const PACED_GETS: &str = "get --rate 1000 --distribution uniform";
/// Number of times that two loads alternate when their CPU times are compared. The speed of a
/// virtual machine can change by a third between two measurements.
const PAIRS: usize = 5;
/// Timeout for a restarted store to become healthy.
const RESTART_TIMEOUT: Duration = Duration::from_mins(1);

/// A measurement. Unless it says otherwise, it has three stores, one region, 64 callers and values
/// of 100 bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Row {
    /// Gets
    Get,
    /// Redis GETs at the store that leads the keys
    RedisGet,
    /// Redis GETs at another store
    RedisGetRemote,
    /// Redis GETs in pipelines of 16, at the store that leads the keys
    RedisPipeline,
    /// Redis GETs in pipelines of 16, at another store
    RedisPipelineRemote,
    /// Hashes against strings, and a follower against the leader
    RedisRatios,
    /// The CPU time of the Rust client against the redis crate's
    Client,
    /// Puts of one caller
    LonePut,
    /// Puts
    Put,
    /// Puts in 3 regions, with a leader on each store
    #[value(name = "put-3")]
    Put3,
    /// Puts in 64 regions
    #[value(name = "put-64")]
    Put64,
    /// Puts in 1,000 regions
    #[value(name = "put-1000")]
    Put1000,
    /// 1,000 gets a second, in one region and in 1,000
    Awake,
    /// Gets of 1 KiB from one store, which miss the block cache but not the page cache
    ColdGet,
    /// Puts in 64 regions on stores with four shards, before and after a restart
    Shards,
    /// Puts on 3 and on 9 stores, with 20 leaders and 21 callers for each store
    Stores,
    /// A playground without load
    Idle,
}

/// The settings of a run.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    /// The executable that runs every role and generates the load.
    pub binary: PathBuf,
    /// The measurements to make. Their order has no effect.
    pub rows: Vec<Row>,
    /// Measured duration of each load, in seconds.
    pub seconds: u64,
    /// Unmeasured duration of each load, in seconds. At least 1.
    pub warm_up_seconds: u64,
}

/// A run in progress.
struct Run<'a> {
    settings: &'a Settings,
    report: Report,
}

/// Makes the measurements, and prints the table of costs as it grows.
///
/// # Errors
/// A cluster cannot be set up, or a call fails.
pub(crate) async fn measure(settings: &Settings) -> Outcome<Report> {
    let report = Report::start();
    let mut run = Run { settings, report };
    let own_cluster = [
        Row::RedisRatios,
        Row::Client,
        Row::Awake,
        Row::ColdGet,
        Row::Shards,
        Row::Stores,
        Row::Idle,
    ];
    if settings.rows.iter().any(|row| !own_cluster.contains(row)) {
        let (cluster, mut layout) = start(Cluster::new(&settings.binary, 1, 3)?).await?;
        run.gets(&cluster).await?;
        run.puts(&cluster, &mut layout).await?;
    }
    if run.is_selected(Row::RedisRatios) {
        run.redis_ratios().await?;
    }
    if run.is_selected(Row::Client) {
        Box::pin(run.clients()).await?;
    }
    if run.is_selected(Row::Awake) {
        run.awake_regions().await?;
    }
    if run.is_selected(Row::ColdGet) {
        run.cold_get().await?;
    }
    if run.is_selected(Row::Shards) {
        run.shards().await?;
    }
    if run.is_selected(Row::Stores) {
        run.stores().await?;
    }
    if run.is_selected(Row::Idle) {
        idle::measure(settings, &mut run.report).await?;
    }
    Ok(run.report)
}

/// Starts a cluster whose first store leads all keys, and whose regions change only on request.
pub(crate) async fn start(planned: Cluster) -> Outcome<(Cluster, Layout)> {
    let planned = planned.with_store_arguments(&["--memory", "2GiB"]);
    let cluster = scenario::start(planned.with_store_arguments(&NO_LOAD_SPLITS)).await?;
    let layout = Layout::new(&cluster, KEYS, bench::key).await?;
    Ok((cluster, layout))
}

impl Run<'_> {
    /// Measures the reads of one region.
    async fn gets(&mut self, cluster: &Cluster) -> Outcome<()> {
        let mut has_keys = false;
        if self.is_selected(Row::Get) {
            self.bench("get", cluster, "get").await?;
            has_keys = true;
        }
        for (row, store, depth) in [
            (Row::RedisGet, LEADER, 1),
            (Row::RedisGetRemote, FOLLOWER, 1),
            (Row::RedisPipeline, LEADER, 16),
            (Row::RedisPipelineRemote, FOLLOWER, 16),
        ] {
            if !self.is_selected(row) {
                continue;
            }
            if !std::mem::replace(&mut has_keys, true) {
                load::fill(cluster).await?;
            }
            let load = Command::Get.at(store, depth);
            let cost = self
                .cost(&load.name(), cluster, load.start(cluster).await?)
                .await?;
            self.check(row, &cost);
        }
        Ok(())
    }

    async fn puts(&mut self, cluster: &Cluster, layout: &mut Layout) -> Outcome<()> {
        for (row, name, regions, workload) in [
            (Row::LonePut, "put, 1 caller", 1, "put --callers 1"),
            (Row::Put, "put", 1, "put"),
            (Row::Put3, "put, 3 regions", 3, "put"),
            (Row::Put64, "put, 64 regions", 64, "put"),
            (Row::Put1000, "put, 1,000 regions", 1_000, "put"),
        ] {
            if self.is_selected(row) {
                layout.split_into(regions).await?;
                let cost = self.bench(name, cluster, workload).await?;
                self.check(row, &cost);
            }
        }
        Ok(())
    }

    async fn awake_regions(&mut self) -> Outcome<()> {
        let (one, many) = (self.cluster(3, 1).await?, self.cluster(3, 1_000).await?);
        let loads = [
            ("get, 1,000 a second", &one, PACED_GETS),
            ("get, 1,000 a second, 1,000 regions", &many, PACED_GETS),
        ];
        // Settled regions send their heartbeats ten seconds apart, and none right after the keys are
        // written. A short measurement would miss them.
        let settings = Settings {
            warm_up_seconds: self.settings.warm_up_seconds.max(10),
            seconds: self.settings.seconds.max(10),
            ..self.settings.clone()
        };
        let above = |[one, many]: &[Cost; 2]| many.activity.cores() - one.activity.cores();
        let costs = self.compare(&settings, loads, above).await?;
        let name = "1,000 awake regions: cores above one region";
        self.report.record_limit(name, Some(above(&costs)), 0.08);
        let name = "1,000 awake regions: Raft messages a get";
        self.report.record_limit(name, costs[1].messages, 0.6);
        Ok(())
    }

    /// The smallest memory budget has a block cache of 4 MiB, a sixteenth of the data.
    async fn cold_get(&mut self) -> Outcome<()> {
        let planned = Cluster::new(&self.settings.binary, 1, 1)?;
        let planned = planned.with_store_arguments(&["--memory", "96MiB"]);
        let cluster = scenario::start(planned.with_store_arguments(&NO_LOAD_SPLITS)).await?;
        let load = Load::bench(&cluster, "get --keys 65536 --value-size 1024")?;
        let name = "get of 1 KiB, not cached, 1 store";
        let cost = self.cost(name, &cluster, load).await?;
        if cost.cache_misses.is_some_and(|misses| misses < 0.8) {
            return Err(format!("only {:.2?} cache misses a get", cost.cache_misses).into());
        }
        self.check(Row::ColdGet, &cost);
        Ok(())
    }

    async fn shards(&mut self) -> Outcome<()> {
        const SHARDS: usize = 4;
        let mut planned = Cluster::new(&self.settings.binary, 1, 3)?;
        let stores = [0, 1, 2].map(Node::Store);
        for store in stores {
            // A release without this setting ignores the variable, but would reject the flag.
            let variable = ("TINYKV_SHARDS".to_owned(), SHARDS.to_string());
            planned.site(store).environment.push(variable);
        }
        let (mut cluster, mut layout) = start(planned).await?;
        layout.split_into(64).await?;
        let name = "put, 64 regions, 4 shards";
        let before = self.bench(name, &cluster, "put").await?;
        for store in stores {
            cluster.kill(store)?;
        }
        cluster.start_all()?;
        for address in cluster.stores() {
            wait_until_healthy(&address, RESTART_TIMEOUT).await?;
        }
        let after = self.bench("the same after a restart", &cluster, "put");
        for (name, cost) in [
            ("busiest of 4 shards, after splits: %", before),
            ("busiest of 4 shards, after a restart: %", after.await?),
        ] {
            let share = cost.activity.busiest_share(is_shard, SHARDS);
            self.report
                .record_limit(name, share.map(|it| 100.0 * it), 40.0);
        }
        Ok(())
    }

    async fn stores(&mut self) -> Outcome<()> {
        let (three, nine) = (self.cluster(3, 60).await?, self.cluster(9, 180).await?);
        let loads = [
            ("put, 3 stores, 60 regions", &three, "put --callers 63"),
            ("put, 9 stores, 180 regions", &nine, "put --callers 189"),
        ];
        let costs = self.compare(self.settings, loads, cpu_ratio).await?;
        // Nine stores on few cores make the time noisy. Work that grows with the stores shows in the counts.
        let name = "CPU time of a put, 9 stores / 3";
        self.report.record_target(name, cpu_ratio(&costs), 1.2);
        let [three, nine] = costs;
        for (name, three, nine) in [
            (
                "messages of a put, 9 stores / 3",
                three.messages,
                nine.messages,
            ),
            (
                "allocations of a put, 9 stores / 3",
                three.allocations,
                nine.allocations,
            ),
        ] {
            let ratio = nine.zip(three).map(|(nine, three)| nine / three);
            self.report.record_limit(name, ratio, 1.2);
        }
        Ok(())
    }

    async fn cluster(&self, stores: usize, regions: u64) -> Outcome<Cluster> {
        let (cluster, mut layout) = start(Cluster::new(&self.settings.binary, 1, stores)?).await?;
        layout.split_into(regions).await?;
        Ok(cluster)
    }

    /// Alternates between two loads, each given by its name, cluster and workload.
    async fn compare(
        &mut self,
        settings: &Settings,
        loads: [(&str, &Cluster, &str); 2],
        figure: fn(&[Cost; 2]) -> f64,
    ) -> Outcome<[Cost; 2]> {
        let measure = async |at: usize| {
            let (name, cluster, workload) = loads[at];
            // This also wakes the regions that hibernated during the other load.
            load::fill(cluster).await?;
            let load = Load::bench(cluster, &format!("{workload} --keys {KEYS}"))?;
            cost_of(name, cluster, load, settings).await
        };
        self.alternate(loads.map(|(name, ..)| name), measure, figure)
            .await
    }

    /// Measures the loads 0 and 1 in turn. Prints the costs of the pair with the median `figure`, and
    /// returns them.
    async fn alternate(
        &mut self,
        names: [&str; 2],
        measure: impl AsyncFn(usize) -> Outcome<Cost>,
        figure: fn(&[Cost; 2]) -> f64,
    ) -> Outcome<[Cost; 2]> {
        let mut pairs = Vec::new();
        for _ in 0..PAIRS {
            pairs.push([measure(0).await?, measure(1).await?]);
        }
        pairs.sort_by(|one, other| figure(one).total_cmp(&figure(other)));
        let median = &pairs[PAIRS / 2];
        for (name, cost) in names.iter().zip(median) {
            self.report.cost(name, cost);
        }
        self.report.pairs(names[1], pairs.iter().map(figure));
        Ok(pairs.swap_remove(PAIRS / 2))
    }

    /// Records the limits that apply to the cost of a single load.
    fn check(&mut self, row: Row, cost: &Cost) {
        let limits: &[_] = match row {
            Row::LonePut => &[
                ("a lone put: switches", Some(cost.switches()), 20.0),
                ("a lone put: system calls", cost.system_calls, 35.0),
            ],
            Row::Put64 => &[("put, 64 regions: allocations", cost.allocations, 25.0)],
            Row::Put1000 => &[("put, 1,000 regions: Raft messages", cost.messages, 4.5)],
            Row::RedisGet => &[("local Redis GET: allocations", cost.allocations, 10.0)],
            Row::RedisPipeline => &[("local pipelined GET: system calls", cost.system_calls, 0.2)],
            Row::ColdGet => &[("get, not cached: switches", Some(cost.switches()), 0.2)],
            _ => &[],
        };
        for &(name, measured, limit) in limits {
            self.report.record_limit(name, measured, limit);
        }
    }

    async fn bench(&mut self, name: &str, cluster: &Cluster, workload: &str) -> Outcome<Cost> {
        let load = Load::bench(cluster, &format!("{workload} --keys {KEYS}"))?;
        self.cost(name, cluster, load).await
    }

    async fn cost(&mut self, name: &str, cluster: &Cluster, load: Load) -> Outcome<Cost> {
        let cost = cost_of(name, cluster, load, self.settings).await?;
        self.report.cost(name, &cost);
        Ok(cost)
    }

    fn is_selected(&self, row: Row) -> bool {
        self.settings.rows.contains(&row)
    }
}

/// Returns the CPU time of the second load's calls, as a multiple of the first's.
fn cpu_ratio([first, second]: &[Cost; 2]) -> f64 {
    second.micros_of(|_| true) / first.micros_of(|_| true)
}

/// Measures a load. An error includes its name and the cluster's logs.
async fn cost_of(name: &str, cluster: &Cluster, load: Load, settings: &Settings) -> Outcome<Cost> {
    let cost = Box::pin(meter::measure(cluster, load, settings)).await;
    cost.map_err(|error| format!("{}\n{name}: {error}", cluster.logs()).into())
}
