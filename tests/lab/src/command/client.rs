//! Measures the Rust client's fenced locks and serializable transactions.

use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use futures::future::try_join_all;
use tinykv_client::lock::{Lock, LockOptions};
use tinykv_client::{ClientBuilder, RawClient, TransactionClient, WriteBatch};
use tinykv_harness::health::wait_until_healthy;
use tinykv_harness::{Cluster, Node, bench, scenario};
use tokio::time::{Instant, sleep};

use crate::budget::{self, Outcome};
use crate::program;

const CALLERS: u64 = 64;
const ROUNDS: usize = 5;
const ROUND_TIME: Duration = Duration::from_secs(1);

/// Prints the costs of locks and serializable transactions beside their aims. Fails if killing a store
/// loses a lock.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// Number of times that a store is killed while 1,000 locks are held
    #[arg(long, default_value_t = 20)]
    kills: usize,
}

pub(crate) fn main(args: Args) -> ExitCode {
    program::run(async { Box::pin(run(args)).await.map_err(|error| error.to_string()) })
}

async fn run(args: Args) -> Outcome<()> {
    let (mut cluster, _) = budget::start(Cluster::new(&program::ctl()?, 1, 3)?).await?;
    let builder = ClientBuilder::new(cluster.placements().join(","));
    let client = builder.clone().connect().await?;
    Box::pin(serializable(&builder.connect_transactional().await?)).await?;
    Box::pin(fenced_writes(&client)).await?;
    Box::pin(acquisitions(&client)).await?;
    Box::pin(hand_overs(&client)).await?;

    let locks = take_locks(&client, 1_000).await?;
    for _ in 0..args.kills {
        client.get(bench::key(0)).await?;
        let location = client.locate(bench::key(0)).await?;
        let leader = location
            .peers
            .iter()
            .find(|it| Some(it.0.id) == location.route.leader);
        let address = leader.and_then(|it| it.1.as_ref()).ok_or("no leader")?;
        let store = Node::Store(
            cluster
                .stores()
                .iter()
                .position(|it| it == address)
                .ok_or("no store")?,
        );
        cluster.kill(store)?;
        sleep(ROUND_TIME).await;
        cluster.start(store)?;
        wait_until_healthy(address, Duration::from_mins(1)).await?;
        scenario::wait(&mut cluster).await?;
    }
    try_join_all(locks.iter().map(|it| it.write(WriteBatch::new()))).await?;
    println!(
        "{} kills of their leader lost none of {} locks",
        args.kills,
        locks.len()
    );
    Ok(())
}

async fn serializable(client: &TransactionClient) -> Outcome<()> {
    let clients = [client.clone(), client.serializable()];
    let ratio = rate_ratio(async |variant, caller| {
        let transaction = clients[variant].transaction(async |it| {
            it.get(bench::key(3 * caller)).await?;
            it.get(bench::key(3 * caller + 1)).await?;
            it.put(bench::key(3 * caller + 2), "value");
            Ok(())
        });
        Ok(transaction.await?)
    });
    println!(
        "two gets and a put, serializable / snapshot isolation: {:.2} (aim: 0.5)",
        ratio.await?
    );
    Ok(())
}

async fn fenced_writes(client: &RawClient) -> Outcome<()> {
    let locks = take_locks(client, CALLERS).await?;
    client
        .put_many((0..CALLERS).map(|it| (bench::key(it), "value")))
        .await?;
    let ratio = rate_ratio(async |variant, caller| {
        match variant {
            0 => assert!(
                client
                    .compare_and_swap(bench::key(caller), Some("value".into()), "value")
                    .await?
                    .swapped
            ),
            _ => {
                locks[caller as usize]
                    .write(WriteBatch::new().put(bench::key(caller), "value"))
                    .await?
            }
        }
        Ok(())
    });
    println!(
        "fenced writes / compare_and_swap: {:.2} (aim: 0.8)",
        ratio.await?
    );
    Ok(())
}

async fn acquisitions(client: &RawClient) -> Outcome<()> {
    let (mut puts, mut locks) = (Vec::new(), Vec::new());
    for _ in 0..1_000 {
        let start = Instant::now();
        client.put(bench::key(0), "value").await?;
        puts.push(start.elapsed().as_secs_f64());
        let start = Instant::now();
        let lock = client.lock(lock_key(0), LockOptions::new()).await?;
        locks.push(start.elapsed().as_secs_f64());
        lock.release().await?;
    }
    println!(
        "time of an acquisition / a put: {:.2} (aim: 3)",
        median(locks) / median(puts)
    );
    Ok(())
}

async fn hand_overs(client: &RawClient) -> Outcome<()> {
    let hand_over = async |number: u64| -> Outcome<[Duration; 2]> {
        let acquire = || client.lock(lock_key(number), LockOptions::new());
        let (first, free_at) = (acquire().await?, Instant::now() + ROUND_TIME);
        let release = async {
            sleep(ROUND_TIME).await;
            first.release().await
        };
        let (second, ()) = tokio::try_join!(acquire(), release)?;
        let after_release = free_at.elapsed();
        // The record is never renewed, which simulates a dead holder.
        let record = client.get(lock_key(number)).await?.ok_or("no record")?;
        second.release().await?;
        let free_at = Instant::now() + ROUND_TIME;
        client
            .put_with_ttl(lock_key(number), record, ROUND_TIME)
            .await?;
        let _third = acquire().await?;
        Ok([after_release, free_at.elapsed()])
    };
    let times = try_join_all((0..CALLERS).map(hand_over)).await?;
    for (index, event) in ["a release", "a dead holder's TTL"].into_iter().enumerate() {
        let longest = times
            .iter()
            .map(|it| it[index].as_millis())
            .max()
            .unwrap_or(0);
        println!("longest wait after {event}: {longest} ms (aim: 250)");
    }
    Ok(())
}

fn lock_key(number: u64) -> String {
    bench::key(number) + "/lock"
}

async fn take_locks(client: &RawClient, count: u64) -> Outcome<Vec<Lock>> {
    Ok(try_join_all((0..count).map(|it| client.lock(lock_key(it), LockOptions::new()))).await?)
}

/// Alternates between the variants 0 and 1 of a call, and returns the median ratio of their rates.
async fn rate_ratio(call: impl AsyncFn(usize, u64) -> Outcome<()>) -> Outcome<f64> {
    let count = async |variant| -> Outcome<f64> {
        let end = Instant::now() + ROUND_TIME;
        let caller = async |caller| -> Outcome<f64> {
            let mut calls = 0.0;
            while Instant::now() < end {
                call(variant, caller).await?;
                calls += 1.0;
            }
            Ok(calls)
        };
        Ok(try_join_all((0..CALLERS).map(caller)).await?.iter().sum())
    };
    let mut ratios = Vec::new();
    for _ in 0..ROUNDS {
        ratios.push(count(1).await? / count(0).await?);
    }
    Ok(median(ratios))
}

fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    values[values.len() / 2]
}
