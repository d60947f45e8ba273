//! Fills the stores' disks, deletes a third of the keys, and requires that writes resume (D8).

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::try_join_all;
use tinykv_client::{Error, RawClient, Reason, TransactionClient, TransactionError, simulation};
use tinykv_env::Prng;

use crate::transactions::{ClientHost, Net};

const CALL_TIME_MAX: Duration = Duration::from_secs(5);
/// The bytes of one write, and the pause after it. A memtable takes four checks of the disk to fill.
const WRITE_BYTES: usize = 6 << 10;
const WRITE_PAUSE: Duration = Duration::from_millis(20);
/// The number of keys in one delete.
const DELETED_KEYS: usize = 16;
/// The time for which writes must be refused before the disks count as full.
const FULL_AFTER: Duration = Duration::from_secs(3);
/// Time limits for filling the disks, for one delete, and for the return of writes.
const FILL_TIME_MAX: Duration = Duration::from_mins(2);
const DELETE_TIME_MAX: Duration = Duration::from_secs(30);
const RESUME_TIME_MAX: Duration = Duration::from_secs(40);

/// The kind of the keys, and the way in which they are deleted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    ByKey,
    ByRange,
    InTransactions,
}

struct User {
    net: Arc<Net>,
    raw: RawClient,
    transactions: TransactionClient,
    method: Method,
    random: Prng,
}

pub(super) async fn run(net: Arc<Net>, ends: [String; 2]) {
    let host = || ClientHost::new(Arc::clone(&net), Arc::default()).dying_once_in(0);
    let (raw_host, host) = (Arc::new(host().with_raw_keys()), Arc::new(host()));
    let mut random = Prng::new(net.random_below(u64::MAX));
    let methods = [Method::ByKey, Method::ByRange, Method::InTransactions];
    let mut user = User {
        raw: simulation::raw_client(raw_host, random.next_u64(), CALL_TIME_MAX),
        transactions: simulation::transaction_client(host, random.next_u64(), CALL_TIME_MAX),
        method: methods[random.below(3) as usize],
        net,
        random,
    };
    let mut keys = user.fill(&ends).await;
    keys.sort();
    keys.dedup();
    user.delete_a_third(&keys).await;
    user.await_writes(&ends[0]).await;
}

impl User {
    /// Writes until the disks are full, and returns the keys that may have been written.
    async fn fill(&mut self, prefixes: &[String; 2]) -> Vec<Bytes> {
        let value_bytes_max = [300, 1_500, 8_000][self.random.below(3) as usize];
        let is_sorted = self.random.chance(3);
        let (began_at, mut accepted_at) = (self.net.now(), self.net.now());
        let mut keys = Vec::new();
        loop {
            let (mut pairs, mut bytes) = (Vec::new(), 0);
            let prefix = &prefixes[self.random.below(2) as usize];
            while bytes < WRITE_BYTES {
                let number = if is_sorted {
                    (keys.len() + pairs.len()) as u64
                } else {
                    self.random.below(1_000_000)
                };
                let len = self.random.between(value_bytes_max / 2, value_bytes_max);
                let mut value = vec![0; len as usize];
                self.random.fill(&mut value);
                // Each entry takes more of a memtable than its bytes.
                bytes += value.len() + 100;
                pairs.push((format!("{prefix}+{number:06}").into(), value.into()));
            }
            let result = self.put(&pairs).await;
            let now = self.net.now();
            if !result.as_ref().is_err_and(is_disk_full) {
                keys.extend(pairs.into_iter().map(|(key, _)| key));
            } else if now >= accepted_at + FULL_AFTER {
                return keys;
            }
            if result.is_ok() {
                accepted_at = now;
            }
            assert!(
                now < began_at + FILL_TIME_MAX,
                "D8: the disks neither take writes nor count as full: {result:?}"
            );
            self.net.sleep(WRITE_PAUSE).await;
        }
    }

    /// Deletes every third of the sorted `keys`, or the middle third as one range.
    async fn delete_a_third(&self, keys: &[Bytes]) {
        let third = keys.len() / 3;
        let batches: Vec<Vec<Bytes>> = if self.method == Method::ByRange {
            vec![vec![keys[third].clone(), keys[2 * third].clone()]]
        } else {
            let deleted: Vec<Bytes> = keys.iter().step_by(3).cloned().collect();
            deleted.chunks(DELETED_KEYS).map(<[_]>::to_vec).collect()
        };
        for batch in batches {
            let until = self.net.now() + DELETE_TIME_MAX;
            while let Err(error) = self.delete(batch.clone()).await {
                let method = self.method;
                assert!(
                    self.net.now() < until,
                    "D8: a delete {method:?} keeps failing: {error}"
                );
                self.net.sleep(WRITE_PAUSE).await;
            }
            self.net.sleep(WRITE_PAUSE).await;
        }
    }

    async fn await_writes(&self, prefix: &str) {
        let pairs = [(format!("{prefix}+last").into(), Bytes::from_static(b"1"))];
        let until = self.net.now() + RESUME_TIME_MAX;
        while let Err(error) = self.put(&pairs).await {
            let method = self.method;
            assert!(
                self.net.now() < until,
                "D8: writes do not resume after deletes {method:?}: {error}"
            );
            self.net.sleep(10 * WRITE_PAUSE).await;
        }
    }

    async fn put(&self, pairs: &[(Bytes, Bytes)]) -> Result<(), TransactionError> {
        let result = if self.method == Method::InTransactions {
            let written = self.transactions.transaction(|transaction| async move {
                for (key, value) in pairs {
                    transaction.put(key.clone(), value.clone());
                }
                Ok(())
            });
            written.await
        } else {
            let written = self.raw.batch_put(pairs.to_vec()).await;
            written.map_err(|mut it| it.failed.swap_remove(0).error.into())
        };
        self.net.count(result.is_ok());
        result
    }

    /// Deletes these keys, or the range between two.
    async fn delete(
        &self,
        keys: Vec<Bytes>,
    ) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
        match (self.method, &keys[..]) {
            (Method::ByRange, [lower, upper]) => {
                Ok(self.raw.delete_range(lower.clone(), upper.clone()).await?)
            }
            (Method::InTransactions, keys) => {
                let deleted = self.transactions.transaction(|transaction| async move {
                    for key in keys {
                        transaction.delete(key.clone());
                    }
                    Ok(())
                });
                Ok(deleted.await?)
            }
            (_, keys) => {
                try_join_all(keys.iter().map(|key| self.raw.delete(key.clone()))).await?;
                Ok(())
            }
        }
    }
}

fn is_disk_full(error: &TransactionError) -> bool {
    let TransactionError::Call(Error::DefinitelyNot { reason, .. }) = error else {
        return false;
    };
    matches!(reason, Reason::DiskFull { .. })
}
