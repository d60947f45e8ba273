//! Exercises a store with the crate `redis`, through the pool `deadpool-redis`. The argument is the
//! store's address, as `host:port`.

use std::collections::BTreeMap;
use std::time::Duration;

use deadpool_redis::{Manager, Pool};
use redis::{AsyncCommands, AsyncConnectionConfig, RedisError, RedisResult, pipe};
use tokio::task::JoinSet;

/// Overrides the client's default timeout of 500 ms, which is too short for a loaded machine. This
/// test does not measure speed.
const PATIENCE: Duration = Duration::from_secs(60);

/// The pool size, the number of tasks that share the pool, and the increments per task,
/// respectively.
const CONNECTIONS: usize = 8;
const TASKS: i64 = 32;
const ADDITIONS: i64 = 20;

#[tokio::main]
async fn main() -> RedisResult<()> {
    let address = std::env::args().nth(1).expect("an address");
    let config = AsyncConnectionConfig::new()
        .set_connection_timeout(Some(PATIENCE))
        .set_response_timeout(Some(PATIENCE));
    let manager = Manager::new_with_config(format!("redis://{address}"), config)?;
    let pool = Pool::builder(manager).max_size(CONNECTIONS).build();
    let pool = pool.expect("a pool");
    values(&pool).await?;
    transactions(&pool).await?;
    many_tasks(&pool).await?;
    println!("redis for Rust: all answers were right");
    Ok(())
}

/// Returns the key for a number. The numbers 0 to 199 span nine regions.
fn key(number: u32) -> String {
    format!("k{number:03}")
}

async fn connection(pool: &Pool) -> RedisResult<deadpool_redis::Connection> {
    let got = pool.get().await;
    got.map_err(|error| RedisError::from(std::io::Error::other(error.to_string())))
}

async fn values(pool: &Pool) -> RedisResult<()> {
    let mut connection = connection(pool).await?;
    let () = connection.set_ex("k010", "one", 1_000).await?;
    let found: Option<String> = connection.get("k010").await?;
    assert_eq!(found.as_deref(), Some("one"));
    let left: i64 = connection.ttl("k010").await?;
    assert!((900..=1_000).contains(&left), "{left}");
    let missing: Option<String> = connection.get("none").await?;
    assert_eq!(missing, None);

    // Run a pipeline across all regions, then scan all keys.
    let mut all = pipe();
    for number in 0..200 {
        all.set(key(number), number).ignore().get(key(number));
    }
    let numbers: Vec<u32> = all.query_async(&mut connection).await?;
    assert_eq!(numbers, (0..200).collect::<Vec<_>>());
    let mut scanned = BTreeMap::new();
    let mut cursor = 0_u64;
    loop {
        let mut scan = redis::cmd("SCAN");
        scan.arg(cursor)
            .arg("MATCH")
            .arg("k1*")
            .arg("COUNT")
            .arg(30);
        let (next, keys): (u64, Vec<String>) = scan.query_async(&mut connection).await?;
        for key in keys {
            *scanned.entry(key).or_insert(0) += 1;
        }
        cursor = next;
        if cursor == 0 {
            break;
        }
    }
    assert_eq!(scanned.len(), 100);
    assert!(scanned.values().all(|times| *times == 1), "{scanned:?}");
    let removed: u32 = connection.del(&["k000", "none", "k199"]).await?;
    assert_eq!(removed, 2);
    Ok(())
}

async fn transactions(pool: &Pool) -> RedisResult<()> {
    let mut connection = connection(pool).await?;
    let mut one = pipe();
    one.atomic().set("k021", 1).ignore().incr("k021", 4);
    let sums: Vec<i64> = one.query_async(&mut connection).await?;
    assert_eq!(sums, [5]);
    let mut apart = pipe();
    apart.atomic().incr("k021", 1).incr("k150", 1);
    let sums: Vec<i64> = apart.query_async(&mut connection).await?;
    assert_eq!(sums, [6, 151], "keys of two regions");
    let found: Vec<Option<i64>> = connection.mget(&["k021", "k150"]).await?;
    assert_eq!(found, [Some(6), Some(151)]);
    Ok(())
}

/// Runs more tasks than the pool has connections, so that the pool checks and reuses each
/// connection.
async fn many_tasks(pool: &Pool) -> RedisResult<()> {
    let mut tasks = JoinSet::new();
    for _ in 0..TASKS {
        let pool = pool.clone();
        tasks.spawn(async move {
            for _ in 0..ADDITIONS {
                let mut connection = connection(&pool).await?;
                let _: i64 = connection.incr("sum", 1).await?;
            }
            RedisResult::Ok(())
        });
    }
    while let Some(ended) = tasks.join_next().await {
        ended.expect("a task has panicked")?;
    }
    let sum: i64 = connection(pool).await?.get("sum").await?;
    assert_eq!(sum, TASKS * ADDITIONS);
    Ok(())
}
