//! The embedded engine beside RocksDB and Fjall.

use std::path::Path;

use serde::Serialize;

use super::embedded::{Data, Embedded, Work};
use super::{fjall, rocksdb, tinykv};

/// How much of everything; the same for all.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    /// Keys.
    pub keys: u64,
    /// Bytes of a value.
    pub value_bytes: usize,
    /// Bytes of uncompressed blocks in memory.
    pub cache_bytes: u64,
}

/// One work: operations a second, medians of all rounds.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Compared {
    /// As `db_bench` calls it.
    pub work: String,
    /// Threads that did it.
    pub threads: u64,
    /// Of the embedded engine.
    pub tinykv: f64,
    /// Of RocksDB.
    pub rocksdb: f64,
    /// Of Fjall.
    pub fjall: f64,
    /// TinyKV's rate by RocksDB's.
    pub ratio: f64,
}

const fn work(name: &'static str, threads: u64, part: u64) -> Work {
    Work {
        name,
        threads,
        part,
    }
}

/// Each list begins with an empty store and goes on with what it has; a list in it runs in one process.
const PLAN: [&[&[Work]]; 4] = [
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

/// Does all works with each store in turn, as many times as there are `rounds`. `tell` gets the command
/// lines of others.
///
/// # Errors
/// RocksDB's benchmark cannot be run, or there is no room.
pub(crate) fn compare(
    dir: &Path,
    size: Size,
    rounds: usize,
    mut tell: impl FnMut(String),
) -> Result<Vec<Compared>, String> {
    let data = Data::new(size.keys, size.value_bytes);
    let mut all: Vec<(Work, [Vec<f64>; 3])> = Vec::new();
    for round in 0..rounds {
        let mut rates = [Vec::new(), Vec::new(), Vec::new()];
        for parts in PLAN {
            let works = || parts.iter().copied().flatten();
            let ours = |open: &dyn Fn(&Path) -> Box<dyn Embedded>| -> Result<Vec<f64>, String> {
                let place = tempfile::tempdir_in(dir).map_err(|error| error.to_string())?;
                let store = open(&place.path().join("store"));
                Ok(works().map(|work| data.run(&*store, *work)).collect())
            };
            rates[0].extend(ours(&|dir| Box::new(tinykv::open(dir, size.cache_bytes)))?);
            rates[2].extend(ours(&|dir| Box::new(fjall::open(dir, size.cache_bytes)))?);
            let place = tempfile::tempdir_in(dir).map_err(|error| error.to_string())?;
            for (at, works) in parts.iter().enumerate() {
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
                of_all.push(rates[at]);
            }
        }
    }
    let compared = all.into_iter().map(|(work, rates)| {
        let [tinykv, rocksdb, fjall] = rates.map(median);
        Compared {
            work: work.name.to_owned(),
            threads: work.threads,
            tinykv,
            rocksdb,
            fjall,
            ratio: tinykv / rocksdb,
        }
    });
    Ok(compared.collect())
}

fn median(mut rates: Vec<f64>) -> f64 {
    rates.sort_by(f64::total_cmp);
    rates[rates.len() / 2]
}
