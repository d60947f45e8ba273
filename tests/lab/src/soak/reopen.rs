//! Measures reopening after `kill -9`. The time must depend on the unflushed log, not on the total
//! amount of data.

use std::io::{BufRead, BufReader, Write};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

use serde_json::{Value, json};
use tinykv_engine::{Durability, Standalone, StandaloneOptions};
use tinykv_env::{Env, OsEnv, Prng};
use tinykv_lsm::WriteBatch;

use super::{Findings, Outcome};

/// The size of a value in bytes, and the number of values per batch, respectively.
const VALUE_BYTES: usize = 1000;
const BATCH: u64 = 50;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Amount of data to write before the kill, in MiB
    #[arg(long, default_value_t = 64)]
    mebibytes: u64,
}

/// Runs in the child process and writes until it is killed. Prints the number of keys once the
/// requested amount is written.
pub(super) fn fill(dir: &Path, args: &Args) -> Outcome<()> {
    let wanted = args.mebibytes << 20;
    let store = Standalone::open(OsEnv::shared(), dir, StandaloneOptions::default())?;
    let mut random = Prng::new(1);
    for number in 0.. {
        let mut batch = WriteBatch::new();
        for key in number * BATCH..(number + 1) * BATCH {
            let mut value = vec![0; VALUE_BYTES];
            random.fill(&mut value);
            batch.put(format!("key-{key:012}"), value);
        }
        store.write(batch, Durability::Buffered)?;
        let written = (number + 1) * BATCH * VALUE_BYTES as u64;
        if written >= wanted && written - wanted < BATCH * VALUE_BYTES as u64 {
            println!("{}", (number + 1) * BATCH);
            std::io::stdout().flush()?;
        }
    }
    Ok(())
}

pub(super) fn run(dir: &Path, args: &Args) -> Outcome<Findings> {
    let mebibytes = args.mebibytes;
    let small = kill_and_reopen(&dir.join("small"), mebibytes / 4)?;
    let large = kill_and_reopen(&dir.join("large"), mebibytes)?;
    let slowest = large["open_ms"].as_u64().max(small["open_ms"].as_u64());
    Ok(Findings::new(json!({ "small": small, "large": large }))
        .expect(slowest < Some(2000), "opening takes less than two seconds")
        .expect(
            large["open_flushed_ms"].as_u64() < Some(500),
            "opening what is flushed takes no time, however much it is",
        ))
}

fn kill_and_reopen(dir: &Path, mebibytes: u64) -> Outcome<Value> {
    let mut child = Command::new(std::env::current_exe()?)
        .args([
            "soak",
            "fill",
            "--mebibytes",
            &mebibytes.to_string(),
            "--dir",
        ])
        .arg(dir)
        .stdout(Stdio::piped())
        .spawn()?;
    let mut line = String::new();
    let output = child
        .stdout
        .take()
        .ok_or("the other process has no output")?;
    BufReader::new(output).read_line(&mut line)?;
    child.kill()?;
    child.wait()?;
    let written: u64 = line.trim().parse()?;

    let env = OsEnv::shared();
    let (store, took) = open(env.as_ref(), dir)?;
    let replayed = store.statistics();
    let mut random = Prng::new(2);
    for number in (0..1000)
        .map(|_| random.below(written))
        .chain([0, written - 1])
    {
        let found = store.get(format!("key-{number:012}").as_bytes())?;
        if found.is_none_or(|value| value.len() != VALUE_BYTES) {
            return Err(format!("key {number} of {written} is lost").into());
        }
    }
    store.flush()?;
    store.close()?;
    drop(store);
    let (store, took_flushed) = open(env.as_ref(), dir)?;
    store.close()?;
    Ok(json!({
        "mebibytes": mebibytes,
        "replayed_mebibytes": (replayed.memtable_bytes + replayed.immutable_bytes + replayed.flush_bytes) >> 20,
        "open_ms": took.as_millis() as u64,
        "open_flushed_ms": took_flushed.as_millis() as u64,
    }))
}

fn open(env: &dyn Env, dir: &Path) -> Outcome<(Standalone, Duration)> {
    let begun = env.now();
    let store = Standalone::open(OsEnv::shared(), dir, StandaloneOptions::default())?;
    Ok((store, env.now() - begun))
}
