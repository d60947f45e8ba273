//! Compares the embedded engine with RocksDB and Fjall.

use std::path::Path;

use serde::Serialize;

use super::embedded::{Data, EmbeddedEngine, Workload};
use super::{fjall, rocksdb, tinykv};

/// The data and cache sizes, which are the same for all engines.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    /// Number of keys.
    pub keys: u64,
    /// Size of a value, in bytes.
    pub value_bytes: usize,
    /// Capacity of the cache of uncompressed blocks, in bytes.
    pub cache_bytes: u64,
}

/// The results of one workload, as medians over all rounds.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Comparison {
    /// The workload's name in `db_bench`.
    pub work: String,
    /// Number of threads.
    pub threads: u64,
    /// Operations per second of the embedded engine.
    pub tinykv: f64,
    /// Operations per second of RocksDB; `None` if its benchmark is not installed.
    pub rocksdb: Option<f64>,
    /// Operations per second of Fjall.
    pub fjall: f64,
    /// TinyKV's rate divided by RocksDB's.
    pub ratio: Option<f64>,
}

const fn work(name: &'static str, threads: u64, part: u64) -> Workload {
    Workload {
        name,
        threads,
        divisor: part,
    }
}

/// The workloads to run. Each outer entry starts with an empty store, which its workloads share.
/// Each inner list runs in one `db_bench` process.
const PLAN: [&[&[Workload]]; 4] = [
    &[&[work("fillseq", 1, 1)]],
    &[
        &[
            work("fillrandom", 1, 1),
            work("overwrite", 1, 1),
            work("readrandom", 1, 1),
            work("readmissing", 1, 1),
            work("seekrandom", 1, 1),
            work("readseq", 1, 1),
            work("readreverse", 1, 1),
        ],
        &[work("readrandom", 2, 1)],
    ],
    &[&[work("fillsync", 1, 500)]],
    &[&[work("fillsync", 16, 500)]],
];

/// Runs all workloads on each engine in turn, `rounds` times. `tell` receives the command lines of
/// `db_bench`. If that program is missing, RocksDB is reported and skipped.
///
/// # Errors
/// RocksDB's benchmark fails, or a temporary directory cannot be created.
pub(crate) fn compare(
    dir: &Path,
    size: Size,
    rounds: usize,
    mut tell: impl FnMut(String),
) -> Result<Vec<Comparison>, String> {
    let data = Data::new(size.keys, size.value_bytes);
    let has_rocksdb = rocksdb::is_installed();
    let mut all: Vec<(Workload, [Vec<f64>; 3])> = Vec::new();
    for round in 0..rounds {
        let mut rates = [Vec::new(), Vec::new(), Vec::new()];
        for parts in PLAN {
            let works = || parts.iter().copied().flatten();
            let ours =
                |open: &dyn Fn(&Path) -> Box<dyn EmbeddedEngine>| -> Result<Vec<f64>, String> {
                    let place = tempfile::tempdir_in(dir).map_err(|error| error.to_string())?;
                    let store = open(&place.path().join("store"));
                    Ok(works().map(|work| data.run(&*store, *work)).collect())
                };
            rates[0].extend(ours(&|dir| Box::new(tinykv::open(dir, size.cache_bytes)))?);
            rates[2].extend(ours(&|dir| Box::new(fjall::open(dir, size.cache_bytes)))?);
            let place = tempfile::tempdir_in(dir).map_err(|error| error.to_string())?;
            for (at, works) in parts.iter().enumerate().filter(|_| has_rocksdb) {
                let Size {
                    keys,
                    value_bytes,
                    cache_bytes,
                } = size;
                let mut command =
                    rocksdb::command(place.path(), works, keys, value_bytes, cache_bytes, at == 0);
                if round == 0 {
                    tell(format!("{command:?}"));
                }
                rates[1].extend(rocksdb::run(&mut command, works)?);
            }
        }
        let works = PLAN.iter().copied().flatten().copied().flatten();
        for (at, work) in works.enumerate() {
            if round == 0 {
                all.push((*work, Default::default()));
            }
            for (of_all, rates) in all[at].1.iter_mut().zip(&rates) {
                of_all.extend(rates.get(at));
            }
        }
    }
    let compared = all.into_iter().map(|(work, rates)| {
        let [tinykv, rocksdb, fjall] = rates.map(median);
        let (tinykv, fjall) = tinykv.zip(fjall).expect("they run in every round");
        Comparison {
            work: work.name.to_owned(),
            threads: work.threads,
            tinykv,
            rocksdb,
            fjall,
            ratio: rocksdb.map(|rocksdb| tinykv / rocksdb),
        }
    });
    Ok(compared.collect())
}

fn median(mut rates: Vec<f64>) -> Option<f64> {
    rates.sort_by(f64::total_cmp);
    rates.get(rates.len() / 2).copied()
}
