//! The locks of a client that dies in the middle of a commit are resolved. `lab locks` bounds how long
//! that takes.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use tinykv_client::{Bytes, TransactionError, TransactionState};
use tinykv_harness::abandon::{PRIMARY, SECONDARY, commit, leader, lock, lock_async};
use tinykv_proto::kvrpcpb::ResolveLockRequest;

use super::with_cluster;

/// The TTL of a dead client's locks.
pub(crate) const LIFE: Duration = Duration::from_secs(3);

/// The TTL of a lock that must not expire during a test.
const LONG_LIFE: Duration = Duration::from_secs(3_600);

#[test]
fn readers_and_writers_resolve_the_locks_of_a_dead_client() {
    with_cluster(async |cluster, client| {
        // The client dies before committing the primary key.
        let start = client.now().await?;
        for key in [PRIMARY, SECONDARY] {
            lock(cluster, start, key, LIFE).await;
        }
        assert_eq!(client.get(SECONDARY).await?, None, "it is not committed");
        let snapshot = client.snapshot().await?;
        assert_eq!(snapshot.get(SECONDARY).await?, None);
        let transaction = client.transaction(async |transaction| {
            transaction.put(PRIMARY, "mine");
            transaction.put(SECONDARY, "mine");
            Ok(())
        });
        transaction.await?;

        // The client dies after committing only the primary key. Readers must see both writes.
        let start = client.now().await?;
        for key in [PRIMARY, SECONDARY] {
            lock(cluster, start, key, LONG_LIFE).await;
        }
        let at = client.now().await?;
        commit(cluster, start, at, PRIMARY).await;
        for key in [SECONDARY, PRIMARY] {
            assert_eq!(client.get(key).await?, Some(Bytes::from("theirs")));
            let before = client.snapshot_at(start).await?;
            assert_eq!(before.get(key).await?, Some(Bytes::from("mine")));
        }
        let after = client.begin().await?;
        after.put(SECONDARY, "mine again");
        after.commit().await?;
        Ok::<_, TransactionError>(())
    });
}

#[test]
fn a_prewrite_repeated_after_a_destroyed_range_is_rolled_back() {
    with_cluster(async |cluster, client| {
        for (destroyed, kept) in [(SECONDARY, PRIMARY), (PRIMARY, SECONDARY)] {
            let start = client.now().await?;
            let first = lock_async(cluster, start, PRIMARY, LIFE).await;
            let at = first.max(lock_async(cluster, start, SECONDARY, LIFE).await);
            for key in [PRIMARY, SECONDARY] {
                commit(cluster, start, at, key).await;
            }
            client
                .destroy_range(destroyed, format!("{destroyed}!"))
                .await?;
            // This read raises the commit timestamp of the next lock.
            assert_eq!(client.snapshot().await?.get(destroyed).await?, None);
            assert!(lock_async(cluster, start, destroyed, LIFE).await > at);

            super::await_age(&client, LIFE).await?;
            client.resolve_locks(Duration::ZERO).await?;
            assert_eq!(client.locks(Duration::ZERO, 10).await?, []);
            assert_eq!(client.get(destroyed).await?, None);
            assert_eq!(client.get(kept).await?, Some(Bytes::from("theirs")));
        }

        // A resolver's wrong commit timestamp must not remove a lock.
        let start = client.now().await?;
        lock_async(cluster, start, PRIMARY, LONG_LIFE).await;
        client.snapshot().await?.get(SECONDARY).await?;
        lock_async(cluster, start, SECONDARY, LONG_LIFE).await;
        let error = loop {
            let (mut store, context) = leader(cluster, SECONDARY).await;
            let request = ResolveLockRequest {
                context,
                start_version: start.0,
                commit_version: start.0 + 1,
                ..ResolveLockRequest::default()
            };
            let answer = store.kv_resolve_lock(request).await.expect("an answer");
            if answer.get_ref().region_error.is_none() {
                break answer.into_inner().error;
            }
        };
        assert!(error.is_some_and(|it| it.commit_ts_expired.is_some()));
        assert_eq!(client.locks(Duration::ZERO, 10).await?.len(), 2);
        Ok(())
    });
}

#[test]
fn a_cancelled_commit_leaves_no_locks() {
    with_cluster(async |_, client| {
        let mut given_up = 0;
        for round in 0..60_u64 {
            let transaction = client.begin().await?;
            for key in [PRIMARY, SECONDARY] {
                transaction.put(key, round.to_string());
            }
            // Cancel by poll count rather than by time: no commit completes in its first poll,
            // however fast the machine is.
            let (mut commit, mut polls) = (Box::pin(transaction.commit()), 0..round % 6);
            let is_given_up = poll_fn(move |context| match commit.as_mut().poll(context) {
                Poll::Pending if polls.next().is_some() => Poll::Pending,
                polled => Poll::Ready(polled.is_pending()),
            });
            given_up += u32::from(is_given_up.await);
            client.settle().await;
            assert_eq!(client.locks(Duration::ZERO, 10).await?, [], "round {round}");
            let snapshot = client.snapshot().await?;
            let (one, other) = (snapshot.get(PRIMARY).await?, snapshot.get(SECONDARY).await?);
            assert_eq!(one, other, "both or none");
        }
        println!("{given_up} of 60 commits were given up");
        assert!(given_up > 5, "{given_up}");
        Ok(())
    });
}

#[test]
fn ctl_lists_locks_and_resolves_the_locks_of_dead_clients() {
    with_cluster(async |cluster, client| {
        let start = client.now().await?;
        for key in [PRIMARY, SECONDARY] {
            lock(cluster, start, key, LIFE).await;
        }
        let locks = client.locks(Duration::ZERO, 10).await?;
        let keys: Vec<_> = locks.iter().map(|lock| &lock.key[..]).collect();
        assert_eq!(keys, [PRIMARY.as_bytes(), SECONDARY.as_bytes()]);
        assert!(locks.iter().all(|lock| lock.start == start));
        super::await_age(&client, LIFE).await?;
        assert_eq!(client.resolve_locks(Duration::ZERO).await?, 2);
        assert_eq!(client.locks(Duration::ZERO, 10).await?, []);
        Ok(())
    });
}

#[test]
fn ctl_does_not_resolve_unexpired_locks() {
    with_cluster(async |cluster, client| {
        let start = client.now().await?;
        for key in [PRIMARY, SECONDARY] {
            lock(cluster, start, key, LONG_LIFE).await;
        }
        let locks = client.locks(Duration::ZERO, 10).await?;
        let states: Vec<_> = locks.iter().map(|lock| lock.state).collect();
        assert_eq!(states, [TransactionState::Open; 2]);
        assert_eq!(client.locks(LONG_LIFE, 10).await?, []);
        assert_eq!(client.resolve_locks(Duration::ZERO).await?, 0);
        Ok(())
    });
}

#[test]
fn status_names_old_locks() {
    with_cluster(async |cluster, client| {
        lock(
            cluster,
            client.now().await?.before(Duration::from_secs(120)),
            PRIMARY,
            LIFE,
        )
        .await;
        cluster.poll_until(&["status"], |status| {
            status.contains("held 1 lock for over a minute")
        });
        Ok(())
    });
}
