//! Locks under their own work, under contention, and without placement.

use std::assert_matches;
use std::cell::Cell;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use tinykv_client::lock::{LockError, LockOptions, Loss};
use tinykv_client::{AnyError, Error, Expect, Scan, WriteBatch};
use tinykv_harness::Node;
use tokio::time::timeout;

use super::{Events, with_cluster};

const HOUR: Duration = Duration::from_secs(3_600);

fn lasting() -> LockOptions {
    LockOptions::new().ttl(HOUR)
}

#[test]
fn renewals_fail_no_queued_fenced_write() {
    with_cluster(1, async |_, builder| {
        let client = builder.connect().await?;
        let lock = client.lock("lock", lasting()).await?;
        // Each write that waits for its turn meets several new expiries.
        let renewals = async {
            for seconds in 0.. {
                client
                    .expire("lock", Some(HOUR + Duration::from_secs(seconds)))
                    .await?;
            }
            Ok::<(), Error>(())
        };
        let writes = (0..60).map(|it| lock.write(WriteBatch::new().put(format!("rows/{it}"), "1")));
        tokio::select! {
            written = try_join_all(writes) => drop(written?),
            renewed = renewals => renewed?,
        }
        assert_eq!(client.count_prefix("rows/").await?, 60);
        Ok(())
    });
}

#[test]
fn more_fenced_writes_than_can_commit_in_time_fail_unsent_and_keep_the_lock() {
    with_cluster(1, async |_, builder| {
        let client = builder.deadline(Duration::from_secs(12)).connect().await?;
        let lock = client
            .lock("lock", LockOptions::new().ttl(Duration::from_secs(8)))
            .await?;
        let writes =
            (0..10_000).map(|it| lock.write(WriteBatch::new().put(format!("rows/{it}"), "1")));
        let results = join_all(writes).await;
        for error in results.iter().filter_map(|it| it.as_ref().err()) {
            assert!(
                error.to_string().contains("too many fenced writes"),
                "{error}"
            );
        }
        let written = results.iter().filter(|it| it.is_ok()).count();
        assert_eq!(client.count_prefix("rows/").await?, written as u64);
        assert!(written > 0 && !lock.is_lost());
        Ok(())
    });
}

#[test]
fn a_lock_outlasts_placement_and_its_regions_leader() {
    with_cluster(3, async |cluster, builder| {
        let (client, ttl) = (builder.clone().connect().await?, Duration::from_secs(12));
        let lock = client.lock("lock", LockOptions::new().ttl(ttl)).await?;
        // Another client asks, so that the holder's learns no address from this.
        let location = builder.connect().await?.locate("lock").await?;
        let leader = location
            .peers
            .iter()
            .find(|it| Some(it.0.id) == location.route.leader);
        let address = leader.and_then(|it| it.1.as_deref()).ok_or("no leader")?;
        let store = (0..3)
            .map(Node::Store)
            .find(|it| cluster.address(*it) == address);
        cluster.kill(Node::Placement(0))?;
        cluster.kill(store.ok_or("no such store")?)?;
        assert!(
            timeout(ttl, lock.lost()).await.is_err(),
            "{:?}",
            lock.loss()
        );
        Ok(lock.write(WriteBatch::new().put("cursor", "1")).await?)
    });
}

#[test]
fn a_worker_that_locks_again_lets_each_waiter_have_its_turn() {
    with_cluster(1, async |_, builder| {
        let (worker, other) = (builder.clone().connect().await?, builder.connect().await?);
        let (jobs, mut held) = (Cell::new(0), Some(worker.lock("lock", lasting()).await?));
        let work = async {
            let mut job = tokio::time::interval(Duration::from_millis(500));
            job.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
            while let Some(lock) = held.take() {
                job.reset();
                job.tick().await;
                lock.release().await?;
                held = Some(worker.lock("lock", lasting()).await?);
                jobs.set(jobs.get() + 1);
            }
            Ok::<(), AnyError>(())
        };
        let waits = async {
            for _ in 0..4 {
                let mut holders = other.holders("lock");
                while holders.next().await?.is_none() {}
                let before = jobs.get();
                let lock = other.lock("lock", lasting()).await?;
                // One job shows the waiter that it is passed over. The others allow for a slow machine.
                assert!(jobs.get() - before <= 4, "{} jobs", jobs.get() - before);
                lock.release().await?;
            }
            Ok::<(), AnyError>(())
        };
        tokio::select! {
            worked = Box::pin(work) => worked?,
            waited = Box::pin(waits) => waited?,
        }
        // No reservation outlasts the waits. The worker's last call is cancelled in the background.
        while !other
            .scan(Scan::prefix("lock\0"))
            .collect()
            .await?
            .is_empty()
        {}
        Ok(())
    });
}

#[test]
fn a_dropped_lock_never_refuses_its_own_client() {
    with_cluster(1, async |_, builder| {
        let client = builder.connect().await?;
        for _ in 0..50 {
            assert!(
                client
                    .try_lock_ref(&String::from("lock"), lasting())
                    .await?
                    .is_some()
            );
        }
        Ok(())
    });
}

#[test]
fn a_conditional_fenced_write_separates_a_mismatch_from_a_lost_lock() {
    with_cluster(1, async |_, builder| {
        let client = builder.connect().await?;
        let lock = client.lock("lock", lasting()).await?;
        let claim = || {
            lock.write_if(
                Expect::new().absent("row"),
                WriteBatch::new().put("row", "1"),
            )
        };
        assert!(claim().await? && !claim().await? && lock.loss().is_none());
        client.delete_many(["lock", "row"]).await?;
        assert_matches!(claim().await, Err(LockError::Lost { .. }));
        assert_matches!(lock.loss(), Some(Loss::KeyChanged));
        assert_eq!(client.get("row").await?, None);

        let many = (0..2_000).fold(Expect::new(), |all, it| all.absent(it.to_string()));
        let refused = client.write_if(many, WriteBatch::new().put("a", "1")).await;
        assert!(
            refused
                .expect_err("too many")
                .to_string()
                .contains("has 2001 steps")
        );
        Ok(())
    });
}

#[test]
fn failed_renewals_and_the_loss_are_traced_with_their_causes() {
    with_cluster(1, async |cluster, builder| {
        let (events, _guard) = Events::record();
        let client = builder.connect().await?;
        let lock = client
            .lock("secret", LockOptions::new().ttl(Duration::from_secs(8)))
            .await?;
        cluster.kill(Node::Store(0))?;
        lock.lost().await;
        while !events.text().contains("a lock was lost") {
            tokio::task::yield_now().await;
        }
        assert_matches!(
            lock.loss(),
            Some(Loss::RenewalFailed(_)),
            "{:?}",
            lock.loss()
        );
        let (text, token) = (events.text(), lock.token());
        assert!(
            text.contains(&format!(
                "the renewal of a lock failed token={token} cause="
            )),
            "{text}"
        );
        assert!(
            text.contains("cause=it could not be renewed: ") && !text.contains("secret"),
            "{text}"
        );
        Ok(())
    });
}
