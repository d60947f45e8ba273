//! The steps that the test programs `tour` and `cluster` share. They block, and panic if they fail.

use std::path::Path;
use std::process::Output;
use std::time::Duration;

use serde_json::Value;
use tinykv_env::OsEnv;

use crate::operator::split;
use crate::{Cluster, pause_between_polls, scenario};

/// Timeout of one test.
pub const TIME_LIMIT: Duration = Duration::from_mins(3);

/// Timeout for a cluster to reach an expected state.
const PATIENCE: Duration = Duration::from_mins(1);

/// Environment variable with the path of a Python that has the clients installed. CI creates one.
pub const PYTHON: &str = "TINYKV_TEST_PYTHON";

/// Split keys that divide `k000` to `k199` into nine regions.
pub const BORDERS: [&str; 8] = [
    "k020", "k040", "k060", "k080", "k100", "k120", "k140", "k160",
];

/// Runs `work` to completion, and panics if it fails or exceeds [`TIME_LIMIT`].
pub fn within_limit<T>(work: impl Future<Output = Result<T, String>>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    let result = runtime.block_on(async { tokio::time::timeout(TIME_LIMIT, work).await });
    match result {
        Ok(Ok(value)) => value,
        Ok(Err(problem)) => panic!("{problem}"),
        Err(_) => panic!("not done within {TIME_LIMIT:?}"),
    }
}

/// Starts three stores whose keys are split at [`BORDERS`].
pub fn split_cluster(binary: &Path) -> Cluster {
    let planned = Cluster::new(binary, 1, 3).expect("a plan");
    within_limit(async {
        let cluster = scenario::start(planned).await?;
        let done = split(&cluster.placements(), &BORDERS, PATIENCE).await;
        done.map_err(|problem| format!("{problem}\n{}", cluster.logs()))?;
        Ok(cluster)
    })
}

/// Prints a client program's output, and asserts that the program succeeded.
#[track_caller]
pub fn assert_success(output: &Output, cluster: &Cluster) {
    println!("{}", String::from_utf8_lossy(&output.stdout));
    assert!(
        output.status.success(),
        "the client ended with {}\n{}{}",
        output.status,
        String::from_utf8_lossy(&output.stderr),
        cluster.logs()
    );
}

/// Returns the state of the cluster's archive or standby in its status, once that is as wanted.
pub fn await_archive(cluster: &Cluster, is_wanted: impl Fn(&Value) -> bool) -> Value {
    let began = tokio::time::Instant::now();
    loop {
        let mut status: Value =
            serde_json::from_slice(&cluster.ctl(&["status"]).stdout).unwrap_or_default();
        if is_wanted(&status["archive"]) {
            return status["archive"].take();
        }
        assert!(began.elapsed() < PATIENCE, "{status}\n{}", cluster.logs());
        pause_between_polls();
    }
}

/// Waits until all writes so far are archived or replayed.
pub fn await_cut(cluster: &Cluster, primary: &Cluster) {
    let now_ms = OsEnv::shared().wall_clock().as_millis() as u64;
    await_archive(cluster, |it| {
        // An idle cluster writes few batches.
        primary.ctl(&["del", "nothing"]);
        it["cut_ms"].as_u64() > Some(now_ms) && it["error"].is_null()
    });
}
