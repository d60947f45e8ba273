//! Makes one store's data diverge, and verifies that `tinykv-ctl check` identifies that store.

use std::path::Path;
use std::process::Output;
use std::sync::Arc;
use std::time::Duration;

use serde::Deserialize;
use tinykv_command::value::StoredValue;
use tinykv_engine::EngineOptions;
use tinykv_env::{Env, OsEnv};
use tinykv_lsm::WriteBatch;
use tinykv_machine::space::Space;
use tinykv_node::storage::Storage;
use tinykv_process::identity::{DataDir, Role};
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use super::{replicated_cluster, wait};
use crate::load::{Load, client};
use crate::{Cluster, Node};

/// Number of acknowledged writes before the first check. Writes continue during that check.
const WRITES_MIN: u64 = 200;
/// Timeout for the initial writes, and for all replicas to report their checksums.
const LIMIT: Duration = Duration::from_mins(1);
/// Pause before repeating a check in which a replica did not report.
const PAUSE: Duration = Duration::from_millis(200);
/// The store whose data is made to diverge.
const DIVERGED_STORE: Node = Node::Store(2);

/// The fields of `check`'s output for a region that this scenario uses.
#[derive(Debug, Deserialize)]
struct Verdict {
    result: String,
    replicas: Vec<Replica>,
}

#[derive(Debug, Deserialize)]
struct Replica {
    store_id: u64,
    is_different: bool,
}

/// The findings and exit codes of the two checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DifferenceReport {
    /// Number of regions found consistent during the writes.
    pub regions: usize,
    /// Exit codes of the checks before and after the store diverged.
    pub codes: (Option<i32>, Option<i32>),
    /// Ids of the stores reported as different, in region order.
    pub odd: Vec<u64>,
    /// Id of the store that was made to diverge.
    pub planted_on: u64,
}

/// Checks a cluster under a write load, and again after inserting a key directly into one store's
/// engine.
///
/// # Errors
/// The cluster or the command-line tool fails.
pub async fn difference(binary: &Path) -> Result<DifferenceReport, String> {
    let mut cluster = replicated_cluster(binary).await?;
    let writing = client(&cluster.placements(), Duration::from_secs(10)).await?;
    let load = Load::start(&writing, 4, 50, false, 1);
    load.wait_for_writes(WRITES_MIN, LIMIT).await?;
    let (code, found) = check(&cluster).await?;
    load.stop().await;
    let mut report = DifferenceReport {
        regions: found.iter().filter(|it| it.result == "equal").count(),
        codes: (code, None),
        ..DifferenceReport::default()
    };
    cluster
        .kill(DIVERGED_STORE)
        .map_err(|error| error.to_string())?;
    insert_stray_key(cluster.data_dir(DIVERGED_STORE))?;
    cluster
        .start(DIVERGED_STORE)
        .map_err(|error| error.to_string())?;
    let whole = wait(&mut cluster).await?;
    let Node::Store(at) = DIVERGED_STORE else {
        return Err("a store is to differ".to_owned());
    };
    let address = &cluster.stores()[at];
    let mut stores = whole.stores.iter().filter_map(|it| it.store.as_ref());
    let planted_on = stores.find(|store| store.address == *address);
    report.planted_on = planted_on.map_or(0, |store| store.id);
    let (code, found) = check(&cluster).await?;
    report.codes.1 = code;
    let replicas = found.iter().flat_map(|it| &it.replicas);
    let odd = replicas.filter(|it| it.is_different);
    report.odd = odd.map(|it| it.store_id).collect();
    Ok(report)
}

/// Repeats `check` until every replica has reported, which may take a moment after a restart.
async fn check(cluster: &Cluster) -> Result<(Option<i32>, Vec<Verdict>), String> {
    let deadline = Instant::now() + LIMIT;
    loop {
        let mut command = Command::new(cluster.binary());
        command.args(["-u", &cluster.placements().join(","), "-o", "json", "check"]);
        let output = command.kill_on_drop(true).output().await;
        let Output {
            status,
            stdout,
            stderr,
        } = output.map_err(|error| error.to_string())?;
        let found: Result<Vec<Verdict>, _> = serde_json::from_slice(&stdout);
        let told = match found {
            Ok(found) if found.iter().all(|it| it.result != "unchecked") => {
                return Ok((status.code(), found));
            }
            Ok(found) => format!("{found:?}"),
            Err(error) => error.to_string(),
        };
        if Instant::now() >= deadline {
            let said = String::from_utf8_lossy(&stderr);
            return Err(format!("{told}\n{said}\n{}", cluster.logs()));
        }
        sleep(PAUSE).await;
    }
}

/// Inserts a key directly into the engine of a stopped store, bypassing the Raft log.
///
/// # Errors
/// The engine cannot be opened or written.
pub fn insert_stray_key(data_dir: &Path) -> Result<(), String> {
    let env: Arc<dyn Env> = OsEnv::shared();
    let dir = DataDir::open(env, data_dir, Role::Store).map_err(|error| error.to_string())?;
    let storage = Storage::open(&dir, EngineOptions::default());
    let storage = storage.map_err(|error| error.to_string())?;
    let mut batch = WriteBatch::new();
    batch.put(
        Space::Plain.engine_key(b"planted"),
        StoredValue::encode_plain(b"that nobody wrote"),
    );
    let written = storage.lsm().write(&batch);
    written.map_err(|error| error.to_string())?;
    storage.lsm().flush().map_err(|error| error.to_string())
}
