//! Programs that take turns with a lock, and count under its fence. No two acknowledged writes may
//! have read the same count, and tokens must increase, also from one site to the other.

use std::collections::BTreeSet;
use std::time::Duration;

use tinykv_client::WriteBatch;
use tinykv_client::lock::LockOptions;
use tinykv_env::Prng;
use tokio::sync::Mutex;
use tokio::time::sleep;

use super::application::Connection;

/// The lock, and the key that it guards. They are in different regions.
const LOCK_KEY: &str = "c3~lock";
const COUNT_KEY: &str = "c5~lock-count";

const TTL: Duration = Duration::from_secs(2);

/// Runs two programs until the application stops, and returns the number of acknowledged writes.
pub(super) async fn run(connection: Connection, mut random: Prng) -> Result<u64, String> {
    let counts = Mutex::default();
    tokio::try_join!(
        Box::pin(contend(connection.clone(), random.fork(), &counts)),
        Box::pin(contend(connection, random, &counts)),
    )?;
    Ok(counts.into_inner().len() as u64)
}

/// `counts` has the counts whose writes were acknowledged.
async fn contend(
    mut connection: Connection,
    mut random: Prng,
    counts: &Mutex<BTreeSet<u64>>,
) -> Result<(), String> {
    while let Some(client) = connection.client() {
        sleep(Duration::from_millis(random.between(100, 1_000))).await;
        let options = LockOptions::new().ttl(TTL).wait(2 * TTL);
        let Ok(lock) = client.lock(LOCK_KEY, options).await else {
            continue;
        };
        let earlier = counts.lock().await.last().copied().unwrap_or(0);
        let Ok(stored) = client.get(COUNT_KEY).await else {
            continue;
        };
        let [count, token] = stored
            .map_or(Ok([0, 0]), |it| serde_json::from_slice::<[u64; 2]>(&it))
            .map_err(|error| format!("{COUNT_KEY}: {error}"))?;

        // A fault during this pause may cost the lock, and the write must then be refused.
        sleep(Duration::from_millis(random.below(1_000))).await;
        let own_token = lock.token().0;
        let batch = WriteBatch::new().put(COUNT_KEY, format!("[{},{own_token}]", count + 1));
        if lock.write(batch).await.is_ok() {
            let is_new = counts.lock().await.insert(count + 1);
            if !is_new || count < earlier || token >= own_token {
                return Err(format!(
                    "the holder of token {own_token} read count {count} of token {token}, after count {earlier}"
                ));
            }
        }
        let _expires_anyway = lock.release().await;
    }
    Ok(())
}
