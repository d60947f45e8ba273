//! Processes that take one lock, and increment counters by a read and a fenced write.
//!
//! No increment may be lost (K10), and the tokens of applied writes never fall (K9). The lock must be free in
//! the end, although holders die (K11).

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::future::join_all;
use tinykv_client::lock::{Lock, LockError, LockOptions, Token};
use tinykv_client::{RawClient, WriteBatch, simulation};
use tinykv_machine::probe;

use super::lock_host::LockHost;
use crate::transactions::{Net, text};

const PROCESSES: usize = 5;
const CALL_TIME_MAX: Duration = Duration::from_secs(1);

struct Workload {
    net: Arc<Net>,
    key: String,
    ttl: Duration,
    /// The first is in the lock's region, and the second usually in another.
    counters: [Counter; 2],
    /// The token of each acquisition, and the time at which it was returned.
    tokens: Mutex<Vec<(Token, Duration)>>,
}

/// A key whose value is a count and the token of its writer.
struct Counter {
    key: String,
    /// The highest count that was acknowledged, and the highest token that was read.
    count: AtomicU64,
    token: AtomicU64,
    /// The counts whose increments were acknowledged.
    counted: Mutex<BTreeSet<u64>>,
}

pub(super) async fn run(net: Arc<Net>, ends: [String; 2]) {
    let workload = Workload {
        key: format!("{}+lock", ends[0]),
        ttl: Duration::from_millis([40, 40, 80, 300][net.random_below(4) as usize]),
        counters: ends.map(|it| Counter {
            key: it + "+counter",
            count: 0.into(),
            token: 0.into(),
            counted: Mutex::default(),
        }),
        tokens: Mutex::default(),
        net,
    };
    join_all((0..PROCESSES).map(|_| workload.run_process())).await;
    while workload.audit().await.is_err() {
        workload.net.sleep(Duration::from_millis(50)).await;
    }
}

impl Workload {
    fn start(&self) -> (RawClient, Arc<LockHost>) {
        let host = Arc::new(LockHost::new(
            Arc::clone(&self.net),
            self.key.clone(),
            self.ttl,
        ));
        (
            simulation::raw_client(host.clone(), self.net.random_below(u64::MAX), CALL_TIME_MAX),
            host,
        )
    }

    async fn run_process(&self) {
        while !self.net.is_closing() {
            let (client, host) = self.start();
            let life_ms = if self.net.chance(8) {
                self.net.random_below(200)
            } else {
                3_000
            };
            tokio::select! {
                biased;
                _may_have_failed = Box::pin(self.hold(&client, &host)) => {}
                // The program either dies, or only drops its call or its lock.
                () = self.net.sleep(Duration::from_millis(life_ms)) => if self.net.chance(2) {
                    host.kill();
                }
            }
            self.net
                .sleep(Duration::from_millis(1 + self.net.random_below(40)))
                .await;
        }
    }

    async fn hold(&self, client: &RawClient, host: &LockHost) -> Result<(), LockError> {
        let lock = client
            .lock(
                self.key.clone(),
                LockOptions::new().ttl(self.ttl).label(&host.label),
            )
            .await?;
        probe::hit("lock_acquired");
        let (token, earlier) = (lock.token(), self.token_before(host.renewed_at()));
        assert!(earlier < Some(token), "K9: {token} follows {earlier:?}");
        self.tokens
            .lock()
            .expect("a panic ends the run")
            .push((token, self.net.now()));
        let work = async {
            // An undetermined write ends the work, because it could overtake this holder's next one.
            for _ in 0..=self.net.random_below(3) {
                self.counters[usize::from(self.net.chance(3))]
                    .increment(client, &lock)
                    .await?;
                let latest = self.token_before(host.written_at());
                assert!(
                    latest <= Some(token),
                    "K10: {token} writes after {latest:?} has acquired the lock"
                );
            }
            Ok::<(), LockError>(())
        };
        tokio::select! {
            biased;
            result = work => result?,
            () = self.check_lease(&lock, host) => unreachable!("the work ignores a lost lock"),
        }
        lock.release().await
    }

    /// Returns the highest token of the acquisitions that had ended before `time`.
    fn token_before(&self, time: Duration) -> Option<Token> {
        let tokens = self.tokens.lock().expect("a panic ends the run");
        tokens.iter().filter(|it| it.1 < time).map(|it| it.0).max()
    }

    /// Checks K13, and then stays pending.
    async fn check_lease(&self, lock: &Lock, host: &LockHost) {
        let overdue = async {
            while let Some(left) =
                (host.renewed_at() + self.ttl * 7 / 10).checked_sub(self.net.now())
            {
                self.net.sleep(left + Duration::from_micros(1)).await;
            }
        };
        tokio::select! {
            biased;
            () = lock.lost() => probe::hit("lock_lost"),
            () = overdue => panic!("K13: a lock is trusted 0.7 TTL after its renewal was sent"),
        }
        std::future::pending().await
    }

    async fn audit(&self) -> Result<(), LockError> {
        let (client, host) = self.start();
        let lock = client
            .lock(
                self.key.clone(),
                LockOptions::new().ttl(CALL_TIME_MAX).label(&host.label),
            )
            .await?;
        for counter in &self.counters {
            counter.increment(&client, &lock).await?;
        }
        lock.release().await
    }
}

impl Counter {
    async fn increment(&self, client: &RawClient, lock: &Lock) -> Result<(), LockError> {
        let [count_min, token_min] =
            [&self.count, &self.token].map(|it| it.load(Ordering::Relaxed));
        let value = text(&client.get_ref(&self.key).await?.unwrap_or("0 0".into()));
        let [count, token] = <[&str; 2]>::from(value.split_once(' ').expect("two numbers"))
            .map(|it| it.parse::<u64>().expect("a number"));
        assert!(
            count >= count_min,
            "K10: the count fell from {count_min} to {count}"
        );
        assert!(
            token >= token_min,
            "K9: the token fell from {token_min} to {token}"
        );
        self.token.fetch_max(token, Ordering::Relaxed);
        let next = format!("{} {}", count + 1, lock.token());
        let written = lock
            .write(WriteBatch::new().put(self.key.clone(), next))
            .await;
        if let Err(LockError::Lost { .. }) = written {
            probe::hit("write_fenced_off");
        }
        written?;
        self.count.fetch_max(count + 1, Ordering::Relaxed);
        assert!(
            self.counted.lock().expect("no panic").insert(count),
            "K10: two holders incremented {count}"
        );
        Ok(())
    }
}
