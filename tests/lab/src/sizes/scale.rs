//! Compares a store of 20,000 tables and 10,000 regions with one of a hundredth of that.
//!
//! The tables are ingested while the store is stopped. Both stores read the same keys, in turns.

use std::hint::black_box;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use nix::time::ClockId;
use tinykv_command::value::StoredValue;
use tinykv_env::OsEnv;
use tinykv_harness::cost::Threads;
use tinykv_harness::{Cluster, Node, bench, scenario};
use tinykv_lsm::{FlushCursor, Ingest, Lsm, LsmOptions, SstWriter, WriteBatch};

use super::stores::{call_cost, metric, processes, start};
use super::{Outcome, Report};

const REGIONS: [u64; 2] = [100, 10_000];
const TABLE_KEYS: u64 = 10;
const REGION_KEYS: u64 = 2 * TABLE_KEYS;
const RATIO_MAX: f64 = 1.5;

/// The best of this many rounds counts, because other load only adds time.
const ROUNDS: usize = 2;

pub(super) async fn run(ctl: &Path, report: &mut Report) -> Outcome {
    let (mut clusters, mut costs) = (Vec::new(), [[f64::INFINITY; 2]; 5]);
    for (at, regions) in REGIONS.into_iter().enumerate() {
        let mut cluster = start(ctl, 1, 1, &["--memory=2GiB"])?;
        for keys in Vec::from_iter((1..regions).map(|it| key(it * REGION_KEYS))).chunks(64) {
            cluster.json(&format!("region split --raw --wait {}", keys.join(" ")));
        }
        // Filling a memtable flushes the states of all regions.
        let client =
            tinykv_harness::load::client(&cluster.placements(), Duration::from_mins(1)).await?;
        while metric(&cluster, 0, "flushes_total").await? < 1.0 {
            client.put("a", vec![0; 1 << 20]).await?;
        }
        scenario::stop(&mut cluster, Node::Store(0)).await?;
        let lsm = Lsm::open(
            OsEnv::shared(),
            &cluster.data_dir(Node::Store(0)).join("engine/lsm"),
            LsmOptions::default(),
        )?;
        add_tables(&lsm, cluster.log_dir(), 2 * regions)?;
        [costs[3][at], costs[4][at]] = engine_costs(&lsm)?;
        clusters.push(cluster);
    }
    // A store merges small tables after two minutes, so neither runs while the other is prepared.
    for cluster in &mut clusters {
        cluster.start(Node::Store(0))?;
        cluster.wait_for_start();
    }
    for (at, cluster) in clusters.iter().enumerate().cycle().take(2 * ROUNDS) {
        let keys = REGIONS[0] * REGION_KEYS;
        let get = call_cost(cluster, &format!("get --keys {keys}"))
            .await?
            .cpu_us;
        let scan = call_cost(cluster, &format!("scan --length 1 --keys {keys}"))
            .await?
            .cpu_us;
        for (best, cost) in
            costs
                .iter_mut()
                .zip([get, scan, idle_cost(cluster, REGIONS[at]).await?])
        {
            best[at] = best[at].min(cost);
        }
        if metric(cluster, 0, "level_files").await? < 2.0 * REGIONS[at] as f64 {
            return Err("the tables were merged".into());
        }
    }
    let names = [
        "get",
        "scan",
        "idle time for each heartbeat",
        "flush",
        "a heartbeat's estimates",
    ];
    for (name, [few, many]) in names.into_iter().zip(costs) {
        report.limit(
            &format!("{name}, {many:.1} / {few:.1} µs"),
            many / few,
            RATIO_MAX,
        );
    }
    Ok(())
}

/// Returns ascending keys. `bench` would replace its keys if it found more than it reads.
fn key(number: u64) -> String {
    if number < REGIONS[0] * REGION_KEYS {
        bench::key(number)
    } else {
        format!("unread/{number:012}")
    }
}

fn engine_key(number: u64) -> Bytes {
    format!("r{}", key(number)).into()
}

fn add_tables(lsm: &Lsm, dir: &Path, tables: u64) -> Outcome {
    let (env, value) = (OsEnv::shared(), StoredValue::encode_plain(&[b'v'; 100]));
    for numbers in Vec::from_iter(0..tables).chunks(200) {
        let mut ingest = Ingest::default();
        for table in numbers {
            let path = dir.join(format!("{table}.sst"));
            let mut writer = SstWriter::create(&env, &path, lsm.options())?;
            (0..TABLE_KEYS)
                .try_for_each(|it| writer.add(&engine_key(table * TABLE_KEYS + it), &value))?;
            writer.finish()?;
            ingest.files.push(path);
        }
        lsm.ingest(&ingest)?;
    }
    Ok(())
}

/// Returns the CPU time of a flush with the planning after it, and that of the estimates in a
/// store's and a region's heartbeat.
fn engine_costs(lsm: &Lsm) -> Outcome<[f64; 2]> {
    let mut cursor = FlushCursor::default();
    let flush = median_us(&mut || {
        lsm.write(WriteBatch::new().put("raa", StoredValue::encode_plain(b"")))?;
        lsm.flush()?;
        black_box(lsm.flushed_since(&mut cursor));
        Ok(lsm.settle()?)
    })?;
    let (start, end) = (engine_key(5), engine_key(5 + REGION_KEYS));
    let estimates = median_us(&mut || {
        black_box((
            lsm.statistics(),
            lsm.garbage_bytes(),
            lsm.live_in_tables(&start, &end),
        ));
        Ok(())
    })?;
    Ok([flush, estimates])
}

fn median_us(work: &mut dyn FnMut() -> Outcome) -> Outcome<f64> {
    let cpu_time = || ClockId::CLOCK_THREAD_CPUTIME_ID.now().map(Duration::from);
    let mut times = Vec::new();
    for _ in 0..1_000 {
        let begun = cpu_time()?;
        work()?;
        times.push((cpu_time()? - begun).as_secs_f64() * 1e6);
    }
    times.sort_by(f64::total_cmp);
    Ok(times[times.len() / 2])
}

/// Returns an idle store's CPU time for each heartbeat. A region sends one in ten seconds.
async fn idle_cost(cluster: &Cluster, regions: u64) -> Outcome<f64> {
    let before = Threads::read(&processes(cluster))?;
    tokio::time::sleep(Duration::from_secs(5)).await;
    Ok(
        1e6 * Threads::read(&processes(cluster))?.since(&before).cores()
            / (1 + regions / 10) as f64,
    )
}
