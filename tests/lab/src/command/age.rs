//! Ages a cluster by a month in minutes.

mod workload;

use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use tinykv_harness::cost::Threads;
use tinykv_harness::{Cluster, Node, Tmpfs, Usage, health, http};
use tokio::time::{Instant, sleep, sleep_until};

use crate::program::{self, require};
use workload::{KEPT_DAYS, Workload};

/// The disks of the stores that stay, in MiB. The last one cannot hold an equal share.
const DISKS_MIB: [u64; 4] = [4_000, 2_000, 1_000, 600];
/// The disks of the stores that join and leave, in turn.
const VISITOR_DISKS_MIB: [u64; 2] = [400, 1_500];
/// One store joins and leaves in this many days.
const VISIT_DAYS: usize = 5;
/// Maximum ratio of a figure in the last third to the same in the middle third.
const GROWTH_MAX: f64 = 1.2;
/// Time for which the cluster rests after each third, before and while its idle CPU time is measured.
const REST_TIMES: [Duration; 2] = [Duration::from_mins(1), Duration::from_secs(15)];
/// Time limit for a drain, and for shrinking after the last deletion.
const TIME_MAX: Duration = Duration::from_mins(10);
/// The number of regions that never merge.
const FIRST_REGIONS: f64 = 6.0;

/// The figures of one moment, summed over the processes.
const NAMES: [&str; 5] = [
    "disk MiB",
    "table MiB",
    "regions",
    "memory MiB",
    "open files",
];
type Figures = [f64; NAMES.len()];
type Outcome<T> = Result<T, Box<dyn Error>>;

/// Writes, expires and deletes every kind of key at a steady rate, while stores with unequal disks join
/// and leave. Fails if the use of a resource grows, or does not shrink after the last deletion. Needs root
/// and 4 GiB of memory.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Number of months, of 30 days each
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    months: u8,
    /// Length of a day, in seconds
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(5..))]
    day: u64,
}

/// A cluster with the disks of its running stores.
struct Fleet {
    /// Unmounted before the cluster removes its directory.
    disks: Vec<(Node, Tmpfs)>,
    cluster: Cluster,
}

pub(crate) fn main(args: Args) -> ExitCode {
    program::run(async { run(&args).await.map_err(|error| error.to_string()) })
}

async fn run(args: &Args) -> Outcome<()> {
    let (days, day_length) = (30 * usize::from(args.months), Duration::from_secs(args.day));
    let mut fleet = Fleet::start(days / VISIT_DAYS, day_length)?;
    let mut workload = Workload::connect(&fleet.cluster, day_length).await?;
    let (mut daily, mut idle) = (Vec::new(), Vec::new());
    println!("day: {NAMES:?}");
    for day in 0..days {
        let end = Instant::now() + day_length;
        fleet.change_stores(day).await?;
        workload.write(day).await?;
        if let Some(old) = day.checked_sub(KEPT_DAYS) {
            workload.delete(old).await?;
        }
        sleep_until(end).await;
        daily.push(fleet.figures().await?);
        println!("{:3}: {:.0?}", day + 1, daily[day]);
        if (day + 1) % (days / 3) == 0 {
            idle.push(fleet.idle_cpu_ms_per_s().await?);
        }
    }
    let mean = |third: usize, at: usize| {
        daily
            .iter()
            .skip(third * days / 3)
            .take(days / 3)
            .map(|it| it[at])
            .sum::<f64>()
            / (days / 3) as f64
    };
    let mut rows = Vec::from_iter(
        NAMES
            .iter()
            .enumerate()
            .map(|(at, name)| (*name, mean(1, at), mean(2, at))),
    );
    rows.push(("idle CPU ms/s", idle[1], idle[2]));
    for (name, middle, last) in &rows {
        println!(
            "{name}: {middle:.1} in the middle third, {last:.1} in the last: {:.2}",
            last / middle
        );
    }

    let [_, tables_before, ..] = fleet.figures().await?;
    for day in days - KEPT_DAYS..days {
        workload.delete(day).await?;
    }
    fleet.await_shrinking(tables_before).await?;
    for (name, middle, last) in rows {
        require(
            last <= middle * GROWTH_MAX,
            &format!("{name} grows at most {GROWTH_MAX} times"),
        )?;
    }
    Ok(())
}

impl Fleet {
    fn start(visitors: usize, day: Duration) -> Outcome<Fleet> {
        let cluster = Cluster::new(&program::ctl()?, 1, DISKS_MIB.len() + visitors)?;
        let cluster =
            cluster.with_store_arguments(&["--memory=256MiB", "--region-split-size=4MiB"]);
        let mut fleet = Fleet {
            disks: Vec::new(),
            cluster,
        };
        for (store, mib) in DISKS_MIB.into_iter().enumerate() {
            fleet.add_store(Node::Store(store), mib)?;
        }
        fleet.cluster.start_stores(DISKS_MIB.len());
        for setting in ["gc_life_ms", "split_merge_interval_ms", "watch_keep_ms"] {
            fleet
                .cluster
                .json(&format!("config set {setting} {}", day.as_millis()));
        }
        fleet.cluster.json("config set merge_mib_max 1");
        Ok(fleet)
    }

    fn add_store(&mut self, node: Node, mib: u64) -> Outcome<()> {
        let disk = Tmpfs::create(self.cluster.data_dir(node), mib << 20);
        self.disks
            .push((node, disk.ok_or("mounting a tmpfs needs root")?));
        Ok(self.cluster.start(node)?)
    }

    async fn change_stores(&mut self, day: usize) -> Outcome<()> {
        let visit = day / VISIT_DAYS;
        let node = Node::Store(DISKS_MIB.len() + visit);
        match day % VISIT_DAYS {
            0 => self.add_store(node, VISITOR_DISKS_MIB[visit % VISITOR_DISKS_MIB.len()])?,
            2 => drop(self.cluster.ctl_ok(&[
                "store",
                "drain",
                self.cluster.address(node),
                "--no-wait",
            ])),
            4 => {
                tokio::time::timeout(TIME_MAX, self.cluster.wait_for_exit(node))
                    .await
                    .map_err(|_| "a drained store has not left")??;
                self.disks.pop();
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns the processes that stay. The others exit at times of their own.
    fn process_ids(&self) -> Vec<u32> {
        let nodes = self.cluster.nodes().into_iter().take(1 + DISKS_MIB.len());
        nodes.filter_map(|it| self.cluster.process_id(it)).collect()
    }

    async fn figures(&self) -> Outcome<Figures> {
        let overview = health::overview(&self.cluster.placements())
            .await
            .ok_or("placement does not answer")?;
        require(
            overview.stores.iter().all(|it| !it.is_out_of_space),
            "no store runs out of space",
        )?;
        let (mut tables, mut memory, mut files) = (0, 0, 0);
        for (node, _) in &self.disks[..DISKS_MIB.len()] {
            let metrics = http::get(self.cluster.address(*node), "/metrics").await?;
            let levels = metrics
                .lines()
                .filter(|it| it.starts_with("tinykv_engine_level_bytes"));
            tables += levels
                .filter_map(|it| it.rsplit(' ').next()?.parse::<u64>().ok())
                .sum::<u64>();
        }
        for id in self.process_ids() {
            memory += Usage::of(id)?.resident_bytes;
            files += std::fs::read_dir(format!("/proc/{id}/fd"))?.count();
        }
        let disk = self.disks.iter().map(|(_, it)| it.used_bytes()).sum();
        let [disk, tables, memory] =
            [disk, tables, memory].map(|bytes| bytes as f64 / f64::from(1 << 20));
        Ok([
            disk,
            tables,
            overview.regions_total as f64,
            memory,
            files as f64,
        ])
    }

    async fn idle_cpu_ms_per_s(&self) -> Outcome<f64> {
        sleep(REST_TIMES[0]).await;
        let before = Threads::read(&self.process_ids())?;
        sleep(REST_TIMES[1]).await;
        Ok(Threads::read(&self.process_ids())?.since(&before).cores() * 1e3)
    }

    async fn await_shrinking(&self, tables_before: f64) -> Outcome<()> {
        let began = Instant::now();
        loop {
            let [_, tables, regions, ..] = self.figures().await?;
            let state = format!(
                "{:.0?} after the last deletion: {tables:.1} of {tables_before:.0} MiB of tables, {regions} regions",
                began.elapsed()
            );
            if tables < tables_before / 20.0 && regions <= FIRST_REGIONS {
                println!("{state}");
                return Ok(());
            }
            if began.elapsed() > TIME_MAX {
                return Err(state.into());
            }
            sleep(Duration::from_secs(2)).await;
        }
    }
}
