//! A job queue with an elected leader. Each job bills an amount, and counts exactly once whatever is killed.
//!
//! ```text
//! job_queue work host-1      # start several; one leads
//! job_queue add order-7 250  # safe to repeat
//! job_queue status
//! ```

use std::error::Error;
use std::time::Duration;

use foundationdb_tuple::{pack, unpack};
use serde::{Deserialize, Serialize};
use tinykv_client::lock::{Lock, LockOptions};
use tinykv_client::{Bytes, ClientBuilder, Expect, RawClient, Scan, WriteBatch};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const LEADER: &str = "queue/leader";
const NEXT_NUMBER: &str = "queue/next";
const TOTAL: &str = "queue/total";
/// The prefix of the waiting jobs. A packed number follows it, so they sort by arrival.
const WAITING: &str = "queue/waiting/";
/// A job's name is refused for this time after it was added.
const NAME_TTL: Duration = Duration::from_secs(86_400);
const IDLE_PAUSE: Duration = Duration::from_millis(200);

#[derive(Serialize, Deserialize)]
struct Job {
    name: String,
    cents: u32,
}

#[tokio::main]
async fn main() -> Result<()> {
    let placement = std::env::var("TINYKV_PLACEMENT");
    let placement = placement.as_deref().unwrap_or("127.0.0.1:2379");
    let client = ClientBuilder::new(placement).connect().await?;
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    match Vec::from_iter(arguments.iter().map(String::as_str))[..] {
        ["add", name, cents] => {
            add(
                &client,
                Job {
                    name: name.to_owned(),
                    cents: cents.parse()?,
                },
            )
            .await
        }
        ["work", name] => work(&client, name).await,
        ["status"] => status(&client).await,
        _ => Err("usage: job_queue add NAME CENTS | work NAME | status".into()),
    }
}

async fn add(client: &RawClient, job: Job) -> Result<()> {
    let name = format!("queue/names/{}", job.name);
    // The name also shows whether an undetermined write was applied.
    while client.get_ref(&name).await?.is_none() {
        let stored = client.get(NEXT_NUMBER).await?;
        let next = number(stored.clone())?;
        let expected = Expect::new()
            .unchanged(NEXT_NUMBER, stored)
            .absent(name.clone());
        let batch = WriteBatch::new()
            .put(
                [WAITING.as_bytes(), &pack(&next)].concat(),
                serde_json::to_vec(&job)?,
            )
            .put(NEXT_NUMBER, pack(&(next + 1)))
            .put_with_ttl(name.clone(), "", NAME_TTL);
        match client.write_if(expected, batch).await {
            Err(error) if !error.is_undetermined() => return Err(error.into()),
            _ => {}
        }
    }
    Ok(())
}

async fn work(client: &RawClient, name: &str) -> Result<()> {
    let options = LockOptions::new().label(name).ttl(Duration::from_secs(3));
    loop {
        // Every error ends the term. The next token then fences off any undetermined write.
        let term = async {
            let lock = client.lock(LEADER, options.clone()).await?;
            println!("{name} leads with token {}", lock.token());
            tokio::select! {
                () = lock.lost() => Err("the lock was lost".into()),
                result = run_jobs(client, &lock) => result,
            }
        };
        if let Err(error) = term.await {
            eprintln!("{name} does not lead: {error}");
        }
        tokio::time::sleep(IDLE_PAUSE).await;
    }
}

async fn run_jobs(client: &RawClient, lock: &Lock) -> Result<()> {
    let (mut total, mut rest) = (number(client.get(TOTAL).await?)?, Scan::prefix(WAITING));
    loop {
        let mut jobs = client.scan(rest.clone());
        while let Some((key, value)) = jobs.next().await? {
            let job: Job = serde_json::from_slice(&value)?;
            // A call to another system would go here, with the job's name and `lock.token()`.
            total += u64::from(job.cents);
            rest = rest.after(&key);
            lock.write(WriteBatch::new().delete(key).put(TOTAL, pack(&total)))
                .await?;
            println!("billed {}", job.name);
        }
        tokio::time::sleep(IDLE_PAUSE).await;
    }
}

async fn status(client: &RawClient) -> Result<()> {
    let leader = client.holder(LEADER).await?;
    println!("leader: {}", leader.as_ref().map_or("none", |it| &it.label));
    println!("waiting: {}", client.count_prefix(WAITING).await?);
    println!("billed: {}", number(client.get(TOTAL).await?)?);
    Ok(())
}

fn number(value: Option<Bytes>) -> Result<u64> {
    Ok(value.map_or(Ok(0), |it| unpack(&it))?)
}
