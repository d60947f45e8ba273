//! Takes an application through a mistaken delete, a lost site, and a switch-over and back (B5 to B10).

mod load;

use std::error::Error;
use std::process::ExitCode;
use std::time::Duration;

use clap::Parser;
use serde_json::Value;
use tinykv_harness::operator::{merge, split};
use tinykv_harness::{Cluster, Node, free_ports, minio, scenario};
use tokio::time::{Instant, sleep};

use crate::program;
use load::{Load, now_ms};

type Outcome<T> = Result<T, Box<dyn Error>>;

const STEP_TIME_MAX: Duration = Duration::from_mins(1);

/// Each separates keys that one transaction or script writes together.
const SPLIT_KEYS: [&str; 3] = ["bank/5", "bull:jobs:m", "pair/m"];

/// Runs bank transfers, raw transactions, expiring keys and a BullMQ queue through three disasters,
/// with an encrypted archive on MinIO.
#[derive(Debug, Parser)]
pub(crate) struct Args {
    /// The MinIO program
    #[arg(long, env = "TINYKV_TEST_MINIO")]
    minio: String,
    /// Rounds of splits, merges and kills before each disaster
    #[arg(long, default_value_t = 2)]
    rounds: usize,
}

pub(crate) fn main(args: Args) -> ExitCode {
    // The load must continue while this thread waits for a command.
    let outcome = tokio::runtime::Runtime::new()
        .map_err(Box::from)
        .and_then(|it| it.block_on(run(args)));
    program::exit_code(outcome.map_err(|error| error.to_string()))
}

async fn run(args: Args) -> Outcome<()> {
    let (dir, bucket) = (
        tempfile::tempdir()?,
        format!("127.0.0.1:{}", free_ports(1)?[0]),
    );
    let mut server = minio::start(&args.minio, dir.path(), &bucket).await;
    let (mut first, mut second) = (start_site(&bucket).await?, start_site(&bucket).await?);
    let mut load = Load::start(&first, 0);
    load.start_queue(&first)?;
    first.json("archive start s3://bucket/0 --wait");
    second.json("standby follow s3://bucket/0 --wait");
    disturb([&mut first, &mut second], args.rounds).await?;
    undo_delete(&first).await?;

    let failures = load.failures();
    server.kill().await?;
    await_status(&first, |it| it["archive"]["error"].is_string()).await?;
    let _server = minio::start(&args.minio, dir.path(), &bucket).await;
    for site in [&first, &second] {
        await_status(site, |it| {
            it["archive"]["error"].is_null() && it["archive"]["cut_age_ms"].as_u64() < Some(7_000)
        })
        .await?;
    }
    program::require(
        load.failures() == failures,
        "an outage of the archive fails no write",
    )?;
    println!("an outage of the archive showed in the status, and failed no write");

    disturb([&mut first, &mut second], args.rounds).await?;
    first.kill_all()?;
    let (killed_ms, history) = (now_ms(), load.stop().await);
    let time_ms = promote(&second, 1)["time_ms"]
        .as_u64()
        .ok_or("the promotion has no time")?;
    println!(
        "lost site: {} ms of writes may be missing; {}",
        killed_ms - time_ms,
        history.check(&second, time_ms).await?
    );

    let (mut primary, mut standby) = (second, start_site(&bucket).await?);
    let mut load = Load::start(&primary, 1);
    primary.json("archive start s3://bucket/1 --wait");
    standby.json("standby follow s3://bucket/1 --wait");
    for number in 2..=3 {
        load.start_queue(&primary)?;
        disturb([&mut primary, &mut standby], args.rounds).await?;
        let next = Load::start(&standby, number);
        primary.json("archive switch-over --yes");
        program::require(
            promote(&standby, number)["is_complete"] == true,
            "the switch-over is complete",
        )?;
        primary.json(&format!("standby follow s3://bucket/{number} --wait"));
        let history = std::mem::replace(&mut load, next).stop().await;
        let report = history.check(&standby, u64::MAX).await?;
        let pause = load
            .first_ms()
            .checked_sub(history.last_sent_ms())
            .ok_or("both clusters accepted writes")?;
        println!("switch-over: no write for {pause} ms; {report}");
        std::mem::swap(&mut primary, &mut standby);
    }
    primary.json("archive start s3://bucket/3 --wait");
    println!("verified: {}", primary.json("archive verify s3://bucket/3"));
    Ok(())
}

async fn start_site(bucket: &str) -> Outcome<Cluster> {
    let mut site = Cluster::new(&program::ctl()?, 1, 3)?;
    let credentials = format!(
        "AWS_ENDPOINT_URL=http://{bucket}\nAWS_ACCESS_KEY_ID=tester\nAWS_SECRET_ACCESS_KEY={}\n",
        minio::SECRET
    );
    for (variable, name, text) in [
        ("TINYKV_BACKUP_CREDENTIALS", "credentials", credentials),
        ("TINYKV_BACKUP_KEY_FILE", "keys", "5".repeat(64)),
    ] {
        let path = site.log_dir().join(name);
        std::fs::write(&path, text)?;
        for node in site.nodes() {
            site.site(node)
                .environment
                .extend([(variable.to_owned(), path.display().to_string())]);
        }
    }
    Ok(scenario::start(site).await?)
}

/// Splits and merges regions, and kills processes of a primary and its standby. The queue's store stays.
async fn disturb(mut sites: [&mut Cluster; 2], rounds: usize) -> Outcome<()> {
    for round in 0..rounds {
        split(&sites[0].placements(), &SPLIT_KEYS, STEP_TIME_MAX).await?;
        split(
            &sites[1].placements(),
            &[&format!("bank/{}", 2 + round)],
            STEP_TIME_MAX,
        )
        .await?;
        for site in &mut sites {
            site.kill(Node::Store(1 + round % 2))?;
            if round % 2 == 1 {
                site.kill(Node::Placement(0))?;
            }
            sleep(Duration::from_secs(2)).await;
            site.start_all()?;
            scenario::wait(site).await?;
        }
        merge(
            &sites[0].placements(),
            SPLIT_KEYS[round % SPLIT_KEYS.len()],
            STEP_TIME_MAX,
        )
        .await?;
        split(&sites[0].placements(), &SPLIT_KEYS, STEP_TIME_MAX).await?;
    }
    for site in sites {
        await_status(site, |it| it["archive"]["error"].is_null()).await?;
    }
    Ok(())
}

/// Deletes a prefix, and restores the second before.
async fn undo_delete(site: &Cluster) -> Outcome<()> {
    let pairs = (0..10_000).map(|it| (format!("orders/{it}").into(), format!("{it:0100}").into()));
    load::raw_client(site).batch_put(pairs.collect()).await?;
    let before = site.json("checksum --prefix orders/");
    await_cut(site).await?;
    // After a restart of placement, timestamps are up to three seconds ahead.
    sleep(Duration::from_secs(4)).await;
    let second_before = tinykv_backup::manifest::format_time((now_ms() - 1_000) << 18);
    site.json("del --prefix orders/ --yes");
    site.json("put orders/stray x");
    await_cut(site).await?;
    let began = Instant::now();
    site.json(&format!(
        "restore s3://bucket/0 --at {second_before} --prefix orders/ --exact --yes"
    ));
    println!("deleted prefix: restored in {:.1?}", began.elapsed());
    Ok(program::require(
        site.json("checksum --prefix orders/") == before,
        "the prefix is as it was",
    )?)
}

fn promote(site: &Cluster, archive: u32) -> Value {
    let began = Instant::now();
    let outcome = site.json(&format!(
        "standby promote --archive s3://bucket/{archive} --yes"
    ));
    println!("promoted in {:.1?}", began.elapsed());
    outcome
}

async fn await_cut(site: &Cluster) -> Outcome<()> {
    let now = Some(now_ms());
    await_status(site, |it| it["archive"]["cut_ms"].as_u64() > now).await
}

async fn await_status(site: &Cluster, is_awaited: impl Fn(&Value) -> bool) -> Outcome<()> {
    let began = Instant::now();
    loop {
        let status = serde_json::from_slice(&site.ctl(&["status"]).stdout)?;
        if is_awaited(&status) {
            return Ok(());
        } else if began.elapsed() > STEP_TIME_MAX {
            return Err(format!("the status stays {status}\n{}", site.logs()).into());
        }
        sleep(Duration::from_millis(200)).await;
    }
}
