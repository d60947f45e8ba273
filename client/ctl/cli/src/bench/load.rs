//! The load generator: independent callers that send requests back to back or at a fixed rate.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::{Rng, RngExt};
use tinykv_client::{
    BatchError, Error, RawClient, Scan, Transaction, TransactionClient, TransactionError,
};
use tokio::time::{Instant, sleep_until};

use super::keys::{Keys, PREFIX_END, key, seeded_rng};
use super::measure::{Measurements, error_kind, transaction_error_kind};
use super::workload::{Operation, Workload};

/// Size of the random pool from which values are sliced, in addition to the length of one value.
const POOL_BYTES: usize = 1 << 20;

/// The clients shared by all callers that use the same connections.
#[derive(Clone, Debug)]
pub(super) struct Clients {
    pub(super) plain: RawClient,
    /// `None` unless the workload uses transactions.
    pub(super) transactions: Option<TransactionClient>,
}

/// The state of a running benchmark, shared by all callers.
#[derive(Debug)]
pub(super) struct Load {
    pub(super) workload: Workload,
    pub(super) keys: Keys,
    pub(super) values: Values,
    /// Number of keys per batch or scan.
    pub(super) length: u32,
    pub(super) pace: Pacer,
    pub(super) measurements: Mutex<Measurements>,
}

/// The source of values: random, and therefore incompressible, bytes.
#[derive(Debug)]
pub(super) struct Values {
    pool: Bytes,
    length: usize,
}

impl Values {
    pub(super) fn new(length: usize) -> Values {
        let mut pool = vec![0; POOL_BYTES + length];
        seeded_rng(0).fill_bytes(&mut pool);
        Values {
            pool: Bytes::from(pool),
            length,
        }
    }

    pub(super) fn choose(&self, random: &mut SmallRng) -> Bytes {
        let start = random.random_range(0..=POOL_BYTES);
        self.pool.slice(start..start + self.length)
    }
}

/// The schedule on which calls start.
#[derive(Debug)]
pub(super) struct Pacer {
    /// The interval between calls, across all callers. With `None`, callers never wait.
    interval: Option<Duration>,
    begun: AtomicU64,
    start: Instant,
}

impl Pacer {
    pub(super) fn new(rate: Option<u32>) -> Pacer {
        Pacer {
            interval: rate.map(|rate| Duration::from_secs(1) / rate.max(1)),
            begun: AtomicU64::new(0),
            start: Instant::now(),
        }
    }

    /// Waits until the next call is due and returns its scheduled start time. The time is in the
    /// past if the caller is late, so queueing delay counts toward the call's latency.
    async fn wait_for_next(&self) -> Instant {
        let Some(interval) = self.interval else {
            return Instant::now();
        };
        let number = self.begun.fetch_add(1, Ordering::Relaxed);
        let nanos = interval.as_nanos().saturating_mul(u128::from(number));
        let moment = self.start + Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX));
        sleep_until(moment).await;
        moment
    }
}

impl Load {
    /// Runs one caller, sending requests until `end`.
    pub(super) async fn run_caller(&self, clients: &Clients, caller: usize, end: Instant) {
        let mut random = seeded_rng(caller + 1);
        loop {
            let begun = self.pace.wait_for_next().await;
            if Instant::now() >= end {
                return;
            }
            let operation = self.workload.operation(random.random_range(0..100));
            let done = match &clients.transactions {
                None => {
                    let done = self.perform(&clients.plain, operation, &mut random).await;
                    done.map_err(|error| error_kind(&error))
                }
                Some(client) => {
                    let done = self.transact(client, operation, &mut random).await;
                    done.map_err(|error| transaction_error_kind(&error))
                }
            };
            let took = begun.elapsed();
            let mut measured = self.measurements.lock();
            match done {
                Ok(()) => measured.record_success(operation, took),
                Err(kind) => measured.record_failure(kind),
            }
        }
    }

    async fn perform(
        &self,
        client: &RawClient,
        operation: Operation,
        random: &mut SmallRng,
    ) -> Result<(), Error> {
        let chosen = self.keys.choose(random);
        match operation {
            Operation::Read => {
                client.get(key(chosen)).await?;
            }
            Operation::Update => client.put(key(chosen), self.values.choose(random)).await?,
            Operation::Insert => {
                let new = self.keys.add();
                client.put(key(new), self.values.choose(random)).await?;
            }
            Operation::Scan => {
                let scan = Scan {
                    lower: key(chosen),
                    upper: Bytes::from_static(PREFIX_END),
                    limit: Some(u64::from(self.length)),
                    ..Scan::default()
                };
                client.scan(scan).collect().await?;
            }
            Operation::ReadModifyWrite => {
                client.get(key(chosen)).await?;
                client.put(key(chosen), self.values.choose(random)).await?;
            }
            Operation::BatchPut => {
                let pairs = self.batch(random, |random, key| (key, self.values.choose(random)));
                client.batch_put(pairs).await.map_err(first_error)?;
            }
            Operation::BatchGet => {
                client.batch_get(self.batch(random, |_, key| key)).await?;
            }
            Operation::Cas => {
                let expected = client.get(key(chosen)).await?;
                let new = self.values.choose(random);
                client.compare_and_swap(key(chosen), expected, new).await?;
            }
            Operation::Increment => {
                client.increment(key(chosen), 1).await?;
            }
            Operation::Commit | Operation::Exchange => {
                unreachable!("clients of transactions do that")
            }
        }
        Ok(())
    }

    async fn transact(
        &self,
        client: &TransactionClient,
        operation: Operation,
        random: &mut SmallRng,
    ) -> Result<(), TransactionError> {
        let keys = [(); 2].map(|()| self.keys.choose(random));
        let value = self.values.choose(random);
        if operation == Operation::Commit {
            let put = async |transaction: Transaction| {
                transaction.put(key(keys[0]), value.clone());
                Ok(())
            };
            return client.transaction(put).await;
        }
        let done = client.transaction(async |transaction| {
            let [one, other] = keys.map(key);
            let found = (transaction.get(one.clone()), transaction.get(other.clone()));
            let (first, second) = tokio::try_join!(found.0, found.1)?;
            transaction.put(one.clone(), second.unwrap_or_else(|| value.clone()));
            transaction.put(other.clone(), first.unwrap_or_else(|| value.clone()));
            Ok(())
        });
        Box::pin(done).await
    }

    fn batch<T>(&self, random: &mut SmallRng, item: impl Fn(&mut SmallRng, Bytes) -> T) -> Vec<T> {
        let mut items = Vec::new();
        for _ in 0..self.length {
            let chosen = key(self.keys.choose(random));
            items.push(item(random, chosen));
        }
        items
    }
}

/// Returns the error of the first failed part of a batch.
fn first_error(error: BatchError) -> Error {
    let mut failed = error.failed.into_iter();
    failed.next().expect("a batch fails for a part of it").error
}
