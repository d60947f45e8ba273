//! Measures how long the locks of dead clients and coordinators block a reader.

use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use tinykv_client::{
    Bytes, Credentials, LeaderCalls, Options, RawClient, TransactionClient, TransactionOptions,
};
use tinykv_command::locking::Decision;
use tinykv_harness::abandon::{self, PRIMARY, SECONDARY};
use tinykv_harness::operator::split;
use tinykv_harness::{Cluster, scenario};
use tokio::time::Instant;

use crate::program;

/// The TTL of the dead client's locks. Raw locks expire after two seconds.
const LOCK_TTL: Duration = Duration::from_secs(3);

/// The longest acceptable wait.
const WAIT_MAX: Duration = Duration::from_secs(8);

/// The deadline of a call, well above [`WAIT_MAX`].
const DEADLINE: Duration = Duration::from_mins(1);

/// Abandons transactions in the middle of their commits, and fails if their locks block others for
/// more than 8 s (C6).
#[derive(Debug, Parser)]
pub(crate) struct Args {}

pub(crate) fn main(_: Args) -> ExitCode {
    program::run(async { Box::pin(run()).await.map_err(|error| error.to_string()) })
}

async fn run() -> Result<(), Box<dyn Error>> {
    let cluster = scenario::start(Cluster::new(&program::ctl()?, 1, 3)?).await?;
    let placements = cluster.placements();
    split(&placements, &["k100"], DEADLINE).await?;

    let options = TransactionOptions::default().deadline(DEADLINE);
    let client = TransactionClient::connect(&placements, options).await?;
    let start = client.now().await?;
    for key in [PRIMARY, SECONDARY] {
        abandon::lock(&cluster, start, key, LOCK_TTL).await;
    }
    let died = Instant::now();
    client.snapshot().await?.get(SECONDARY).await?;
    let writer = client.begin().await?;
    for key in [PRIMARY, SECONDARY] {
        writer.put(key, "mine");
    }
    writer.commit().await?;
    check_wait("a dead client", died.elapsed())?;

    let raw = RawClient::new(&placements, Options { deadline: DEADLINE });
    let leaders = LeaderCalls::new(&placements, &Credentials::default());
    for (keys, decision) in [
        (["k001", "k101"], Decision::Ask),
        (["k002", "k102"], Decision::Commit),
    ] {
        let keys = keys.map(Bytes::from);
        let status = abandon::decide_raw(&leaders, &keys, decision).await;
        let died = Instant::now();
        for key in keys.into_iter().rev() {
            raw.get(key).await?;
        }
        check_wait(&format!("a dead coordinator, {status:?}"), died.elapsed())?;
    }
    Ok(())
}

fn check_wait(case: &str, wait: Duration) -> Result<(), String> {
    println!("{case}: blocked for {} ms", wait.as_millis());
    program::require(
        wait <= WAIT_MAX,
        &format!("locks block for at most {WAIT_MAX:?}"),
    )
}
