//! Tests scheduling explanations, forecasts, the dashboard, logs and traces on clusters of real
//! processes.

mod advice;
mod arguments;
mod calls;
mod dashboard;
mod mistakes;
mod outages;
mod reasons;
mod rules;
mod transcript;
mod usage;
mod watch;

use std::time::Duration;

use serde_json::Value;
use tinykv_client::{Options, RawClient};
use tinykv_harness::Cluster;
use tokio::process::Command;
use tokio::time::{interval, timeout};

const PATIENCE: Duration = Duration::from_secs(90);

fn planned(members: usize, stores: usize) -> Cluster {
    Cluster::new(crate::binary(), members, stores).expect("a plan")
}

fn client(cluster: &Cluster) -> RawClient {
    RawClient::new(&cluster.placements(), Options { deadline: PATIENCE })
}

/// Builds a command that can run concurrently with the test.
fn ctl(cluster: &Cluster, line: &str) -> Command {
    let mut command = Command::new(cluster.binary());
    command
        .args(line.split(' '))
        .env("TINYKV_PLACEMENT", cluster.placements().join(","));
    command
        .current_dir(cluster.log_dir())
        .env("XDG_CONFIG_HOME", cluster.log_dir())
        .kill_on_drop(true);
    command
}

/// Returns a test's size from an environment variable, or `default` if it is not set.
fn size(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |it| it.parse().expect(variable))
}

fn items(list: &Value) -> &[Value] {
    list.as_array().expect("a list")
}

fn number(value: &Value) -> u64 {
    value.as_u64().expect("a number")
}

async fn until(what: &str, mut holds: impl AsyncFnMut() -> bool) {
    let mut look = interval(Duration::from_millis(100));
    let wait = async {
        while !holds().await {
            look.tick().await;
        }
    };
    timeout(PATIENCE, Box::pin(wait)).await.expect(what);
}
