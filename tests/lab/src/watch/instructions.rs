//! Counts the instructions of a put to an unwatched region in two builds, by running a store of each
//! under callgrind.
//!
//! The puts are made one at a time, so that batching does not depend on timing. They alternate
//! between the stores, so that both spend the same time on timers.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use nix::sys::signal::Signal;
use serde::Serialize;
use tinykv_client::RawClient;
use tinykv_harness::layout::NO_LOAD_SPLITS;
use tinykv_harness::{Cluster, Node, load, records, scenario};
use tokio::time::timeout;

use super::Failure;
use super::setup::LIMIT;
use crate::processes;

const PUTS: u64 = 10_000;
const STORE: Node = Node::Store(0);
/// A script that runs a store under callgrind, and writes one profile for each thread beside itself.
const WRAPPER: &str = r#"#!/bin/sh
exec valgrind --tool=callgrind --separate-threads=yes --compress-strings=no \
    --callgrind-out-file="$0.profile" "$COUNTED_PROGRAM" "$@"
"#;
/// A type whose functions only a shard's thread calls.
const SHARD_SYMBOL: &str = "ApplyContext";

/// The instructions per put.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// The shard's thread: Raft, the state machine's apply, and the memtable.
    pub(crate) shard: Counts,
    /// The whole process.
    pub(crate) store: Counts,
}

/// The counts of both builds.
#[derive(Debug, Serialize)]
pub(crate) struct Counts {
    old: u64,
    new: u64,
    pub(crate) ratio: f64,
}

/// The instructions of one store's run.
#[derive(Default)]
struct Totals {
    shard: u64,
    store: u64,
}

/// Makes the same puts in a store of each build.
pub(crate) async fn measure(old: &Path, new: &Path) -> Result<Report, Failure> {
    processes::check(
        Path::new("valgrind"),
        "It comes with `apt install valgrind`.",
    )?;
    let ((old, old_client), (new, new_client)) = tokio::try_join!(start(old), start(new))?;
    for number in 0..PUTS {
        for client in [&old_client, &new_client] {
            client
                .put(records::key(number), records::value(number))
                .await?;
        }
    }
    let (old, new) = tokio::try_join!(stop(old), stop(new))?;
    let counts = |old: u64, new: u64| Counts {
        old: old / PUTS,
        new: new / PUTS,
        ratio: new as f64 / old as f64,
    };
    Ok(Report {
        shard: counts(old.shard, new.shard),
        store: counts(old.store, new.store),
    })
}

async fn start(binary: &Path) -> Result<(Cluster, RawClient), Failure> {
    let mut planned = Cluster::new(binary, 1, 1)?
        .with_store_arguments(&NO_LOAD_SPLITS)
        .with_store_arguments(&["--shards", "1"]);
    let wrapper = planned.log_dir().join("callgrind");
    std::fs::write(&wrapper, WRAPPER)?;
    std::fs::set_permissions(&wrapper, Permissions::from_mode(0o755))?;
    planned.set_program(STORE, &wrapper);
    let program = ("COUNTED_PROGRAM".to_owned(), binary.display().to_string());
    planned.site(STORE).environment.push(program);
    let cluster = scenario::start(planned).await?;
    let client = load::client(&cluster.placements(), LIMIT).await?;
    Ok((cluster, client))
}

async fn stop(mut cluster: Cluster) -> Result<Totals, Failure> {
    cluster.signal(STORE, Signal::SIGTERM)?;
    timeout(LIMIT, cluster.wait_for_exit(STORE)).await??;
    let mut totals = Totals::default();
    for entry in cluster.log_dir().read_dir()? {
        let entry = entry?;
        if !entry.file_name().to_string_lossy().contains(".profile-") {
            continue;
        }
        let profile = std::fs::read_to_string(entry.path())?;
        let (_, count) = profile
            .rsplit_once("totals:")
            .ok_or("a profile has no total")?;
        let count: u64 = count.trim().parse()?;
        totals.store += count;
        if profile.contains(SHARD_SYMBOL) {
            totals.shard += count;
        }
    }
    match totals.shard {
        0 => Err(format!("callgrind found no shard\n{}", cluster.logs()).into()),
        _ => Ok(totals),
    }
}
