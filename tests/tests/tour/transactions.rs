//! Transactions of TinyKV's own client, against a cluster of real processes with many regions.

mod bank;
mod callers;
mod command_line;
mod conditional;
mod crash;
mod fenced;
mod lock_command;
mod locks;
mod raw;
mod reads;
mod serializable;

#[expect(dead_code, unreachable_pub, reason = "it is a program of its own")]
#[path = "../../../client/examples/transactions.rs"]
mod example;

use std::time::Duration;

use tinykv_client::{Options, RawClient, TransactionClient, TransactionError, TransactionOptions};
use tinykv_harness::fixtures::BORDERS;
use tinykv_harness::operator::split;
use tinykv_harness::{Cluster, scenario};

use crate::TIME_LIMIT;

/// Timeout for the splits that precede a test.
const SPLIT_LIMIT: Duration = Duration::from_secs(60);

/// Timeout of one call. It is generous, because the machine may be building and testing at the same
/// time.
const PATIENCE: Duration = Duration::from_secs(60);

/// Starts a cluster that is split at `BORDERS`, and runs `work` with a client of it.
fn with_cluster(
    work: impl AsyncFnOnce(&Cluster, TransactionClient) -> Result<(), TransactionError>,
) {
    let binary = crate::binary();
    let planned = Cluster::new(binary, 1, 3).expect("a plan");
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime");
    let all = async {
        let cluster = scenario::start(planned).await?;
        let told = |problem: String| format!("{problem}\n{}", cluster.logs());
        let done = split(&cluster.placements(), &BORDERS, SPLIT_LIMIT).await;
        done.map_err(told)?;
        let client = connect(&cluster, TransactionOptions::default().deadline(PATIENCE)).await;
        let client = client.map_err(|error| told(error.to_string()))?;
        let done = work(&cluster, client).await;
        done.map_err(|error| told(error.to_string()))
    };
    match runtime.block_on(async { tokio::time::timeout(TIME_LIMIT, all).await }) {
        Ok(Ok(())) => {}
        Ok(Err::<_, String>(problem)) => panic!("{problem}"),
        Err(_) => panic!("not done within {TIME_LIMIT:?}"),
    }
}

/// Like `with_cluster`, for raw keys.
fn with_raw_client(
    work: impl AsyncFnOnce(&Cluster, RawClient) -> Result<(), Box<dyn std::error::Error>>,
) {
    with_cluster(async |cluster, _| {
        let client = RawClient::new(&cluster.placements(), Options { deadline: PATIENCE });
        Box::pin(work(cluster, client))
            .await
            .map_err(|error| TransactionError::abort(error.to_string()))
    });
}

async fn connect(
    cluster: &Cluster,
    options: TransactionOptions,
) -> Result<TransactionClient, TransactionError> {
    TransactionClient::connect(&cluster.placements(), options).await
}

/// Returns the key for a number. The numbers 0 to 199 span nine regions.
fn key(number: u32) -> String {
    format!("k{number:03}")
}

/// Waits until placement's clock, which determines lock expiry, has advanced by `age`.
async fn await_age(client: &TransactionClient, age: Duration) -> Result<(), TransactionError> {
    let (begun, mut look) = (
        client.now().await?,
        tokio::time::interval(Duration::from_millis(20)),
    );
    while client.now().await?.before(age).unix_ms() <= begun.unix_ms() {
        look.tick().await;
    }
    Ok(())
}
