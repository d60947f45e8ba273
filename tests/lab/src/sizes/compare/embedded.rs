//! Runs each phase of an embedded engine in a process of its own. No write is synced.

use std::path::{Path, PathBuf};
use std::process::Command;

use bytes::Bytes;
use tinykv_engine::{Direction, Durability, Standalone, StandaloneOptions, WriteBatch};
use tinykv_harness::Site;

use super::workload::{Phase, READ_SECONDS, READERS, SCAN_KEYS, Session, Speed, Workload};
use super::{System, row};
use crate::sizes::Outcome;
use crate::sizes::stores::written_bytes;

const MEMTABLE_BYTES: u64 = 16 << 20;
const CACHE_BYTES: u64 = 64 << 20;

/// Run one phase of the comparison on the embedded engine.
#[derive(Debug, clap::Parser)]
pub(in crate::sizes) struct EngineArgs {
    dir: PathBuf,
    #[arg(value_enum, ignore_case = true)]
    phase: Phase,
    #[command(flatten)]
    workload: Workload,
}

pub(super) fn measure(system: System, workload: Workload, site: &Site) -> Outcome<String> {
    // A process's counters include those of its finished children.
    let written = || written_bytes(&[std::process::id()]);
    let (dir, before) = (tempfile::tempdir()?, written()?);
    row(workload, dir.path(), &mut |phase| {
        let mut command = if system == System::Engine {
            let mut command = Command::new(std::env::current_exe()?);
            command.args(["sizes", "engine"]).arg(dir.path()).args([
                format!("{phase:?}"),
                workload.mib.to_string(),
                workload.value_bytes.to_string(),
            ]);
            command
        } else {
            db_bench(system, workload, phase, dir.path())
        };
        site.prepare(&mut command)?;
        let output = command
            .output()
            .map_err(|it| format!("{command:?}: {it}"))?;
        let text = String::from_utf8_lossy(&output.stdout);
        let speed = serde_json::from_str(&text)
            .ok()
            .or_else(|| parse_db_bench(&text))
            .filter(|_| output.status.success());
        Ok((
            speed.ok_or_else(|| format!("{phase:?}: {output:?}"))?,
            written()? - before,
        ))
    })
}

pub(in crate::sizes) fn run_engine(args: &EngineArgs) -> Outcome {
    let mut options = StandaloneOptions::default();
    let lsm = &mut options.engine.lsm;
    (
        lsm.memtable_bytes_max,
        lsm.level_base_bytes,
        lsm.cache_bytes_max,
    ) = (MEMTABLE_BYTES, 8 * MEMTABLE_BYTES, CACHE_BYTES);
    let store = Standalone::open_dir(&args.dir, options)?;
    store.separate_values(4_096);
    let speed = args.workload.drive(
        args.phase,
        (0..threads(args.phase))
            .map(|_| Box::new(&store) as _)
            .collect(),
    )?;
    store.flush()?;
    super::servers::settle_blocking(std::process::id())?;
    println!("{}", serde_json::to_string(&speed)?);
    Ok(store.close()?)
}

fn threads(phase: Phase) -> u64 {
    if matches!(phase, Phase::Get | Phase::Scan) {
        READERS
    } else {
        1
    }
}

fn db_bench(system: System, workload: Workload, phase: Phase, dir: &Path) -> Command {
    let (keys, batch) = (workload.records().keys, workload.batch());
    let work = match phase {
        Phase::Load => format!("fillseq,flush,waitforcompaction --batch_size={batch}"),
        Phase::Age | Phase::Overwrite => format!(
            "overwrite,flush,waitforcompaction --batch_size={batch} --writes={}",
            keys / workload.divisor()
        ),
        Phase::Get => format!("readrandom --duration={READ_SECONDS}"),
        Phase::Scan => format!(
            "seekrandom --seek_nexts={SCAN_KEYS} --duration={READ_SECONDS} --ops_between_duration_checks=10"
        ),
    };
    let flags = format!(
        "--benchmarks={work} --num={keys} --key_size=29 --value_size={} --threads={} --seed={} \
         --use_existing_db={} --histogram --compression_type=lz4 --compression_ratio=1 --bloom_bits=10 \
         --write_buffer_size={MEMTABLE_BYTES} --max_write_buffer_number=5 --cache_size={CACHE_BYTES} \
         --cache_index_and_filter_blocks --partition_index_and_filters --pin_top_level_index_and_filter \
         --level_compaction_dynamic_level_bytes --bytes_per_sync=1048576 \
         --level0_slowdown_writes_trigger=8 --level0_stop_writes_trigger=24",
        workload.value_bytes,
        threads(phase),
        100 * (phase as u64 + 1),
        phase != Phase::Load
    );
    let mut command = Command::new("db_bench");
    command
        .args(flags.split(' '))
        .arg(format!("--db={}", dir.display()));
    if system == System::Blobs {
        command.args(["--enable_blob_files", "--enable_blob_garbage_collection"]);
    }
    command
}

fn parse_db_bench(text: &str) -> Option<Speed> {
    Some(Speed {
        per_second: text
            .split_once(" ops/sec ")?
            .0
            .split_whitespace()
            .next_back()?
            .parse()
            .ok()?,
        p99_us: text
            .split_once("P99: ")?
            .1
            .split_whitespace()
            .next()?
            .parse()
            .ok()?,
    })
}

impl Session for &Standalone {
    fn put(&mut self, _: Phase, pairs: Vec<(String, Bytes)>) -> Outcome {
        let mut batch = WriteBatch::new();
        for (key, value) in pairs {
            batch.put(key, value);
        }
        Ok(self.write(batch, Durability::Buffered)?)
    }

    fn get(&mut self, key: &str) -> Outcome<bool> {
        Ok(Standalone::get(self, key.as_bytes())?.is_some())
    }

    fn scan(&mut self, prefix: &str) -> Outcome<usize> {
        let pairs = Standalone::scan(self, prefix.as_bytes(), b"", Direction::Forward)?;
        pairs.take(SCAN_KEYS).map(|it| Ok(it.map(|_| 1)?)).sum()
    }
}
