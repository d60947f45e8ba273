//! Clients that die in the middle of a commit block nobody for longer than their locks live.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use tinykv_client::placement::Link;
use tinykv_client::{Bytes, Timestamp, TransactionError, TransactionState};
use tinykv_cluster::Cluster;
use tinykv_keys::memcomparable;
use tinykv_proto::tikvpb::tikv_client::TikvClient;
use tinykv_proto::{kvrpcpb, pdpb};
use tokio::time::Instant;
use tonic::transport::Channel;

use super::with_cluster;

/// How long the locks of the dead live.
pub(crate) const LIFE: Duration = Duration::from_secs(3);

/// Two keys in different regions.
pub(crate) const PRIMARY: &str = "k050";
pub(crate) const SECONDARY: &str = "k150";

#[test]
fn locks_of_the_dead_block_nobody_for_longer_than_they_live() {
    with_cluster(async |cluster, client| {
        // It dies before anything is decided.
        let start = client.now().await?;
        for key in [PRIMARY, SECONDARY] {
            lock(cluster, start, key).await;
        }
        assert_eq!(client.get(SECONDARY).await?, None, "it is not committed");
        let snapshot = client.snapshot().await?;
        let began = Instant::now();
        assert_eq!(snapshot.get(SECONDARY).await?, None);
        let transaction = client.transaction(async |transaction| {
            transaction.put(PRIMARY, "mine");
            transaction.put(SECONDARY, "mine");
            Ok(())
        });
        transaction.await?;
        let took = began.elapsed();
        println!("a reader and a writer were held up for {took:?}");
        assert!(took < LIFE + Duration::from_secs(5), "{took:?}");

        // It dies between its primary key and the other one: everybody sees both.
        let start = client.now().await?;
        for key in [PRIMARY, SECONDARY] {
            lock(cluster, start, key).await;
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
fn a_commit_that_is_given_up_leaves_no_locks() {
    with_cluster(async |_, client| {
        let mut given_up = 0;
        for round in 0..60_u64 {
            let transaction = client.begin().await?;
            for key in [PRIMARY, SECONDARY] {
                transaction.put(key, round.to_string());
            }
            // Counted in polls: no commit ends in its first one, however fast the machine is.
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
fn operators_see_locks_and_remove_those_of_the_dead() {
    with_cluster(async |cluster, client| {
        let start = client.now().await?;
        for key in [PRIMARY, SECONDARY] {
            lock(cluster, start, key).await;
        }
        let locks = client.locks(Duration::ZERO, 10).await?;
        let keys: Vec<_> = locks.iter().map(|lock| &lock.key[..]).collect();
        assert_eq!(keys, [PRIMARY.as_bytes(), SECONDARY.as_bytes()]);
        assert!(locks.iter().all(|lock| lock.start == start));
        assert!(
            locks
                .iter()
                .all(|lock| lock.state == TransactionState::Open)
        );
        assert_eq!(client.locks(Duration::from_secs(60), 10).await?, []);
        assert_eq!(
            client.resolve_locks(Duration::ZERO).await?,
            0,
            "it may live"
        );
        super::await_age(&client, LIFE).await?;
        assert_eq!(client.resolve_locks(Duration::ZERO).await?, 2);
        assert_eq!(client.locks(Duration::ZERO, 10).await?, []);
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
        )
        .await;
        cluster.until(&["status"], |status| {
            status.contains("held 1 lock for over a minute")
        });
        Ok(())
    });
}

/// Locks a key as the first half of a commit does.
pub(crate) async fn lock(cluster: &Cluster, start: Timestamp, key: &'static str) {
    let (mut store, context) = leader(cluster, key).await;
    let request = kvrpcpb::PrewriteRequest {
        context,
        mutations: vec![kvrpcpb::Mutation {
            op: kvrpcpb::Op::Put.into(),
            key: Bytes::from(key),
            value: Bytes::from("theirs"),
            ..kvrpcpb::Mutation::default()
        }],
        primary_lock: Bytes::from(PRIMARY),
        start_version: start.0,
        lock_ttl: LIFE.as_millis() as u64,
        txn_size: 2,
        ..kvrpcpb::PrewriteRequest::default()
    };
    let answer = store.kv_prewrite(request).await.expect("an answer");
    assert_eq!(answer.into_inner(), kvrpcpb::PrewriteResponse::default());
}

async fn commit(cluster: &Cluster, start: Timestamp, at: Timestamp, key: &'static str) {
    let (mut store, context) = leader(cluster, key).await;
    let request = kvrpcpb::CommitRequest {
        context,
        start_version: start.0,
        keys: vec![Bytes::from(key)],
        commit_version: at.0,
    };
    let answer = store.kv_commit(request).await.expect("an answer");
    assert_eq!(answer.into_inner().commit_version, at.0);
}

/// A connection to the leader of a key's region, and what requests to it begin with.
async fn leader(cluster: &Cluster, key: &str) -> (TikvClient<Channel>, Option<kvrpcpb::Context>) {
    let placement = Link::new(&cluster.placements(), Duration::from_secs(10));
    let request = pdpb::GetRegionRequest {
        region_key: Bytes::from(memcomparable::encode(key.as_bytes())),
        ..pdpb::GetRegionRequest::default()
    };
    let found = placement.call(request).await.expect("a region");
    let (region, peer) = (found.region.expect("it is there"), found.leader);
    let request = pdpb::GetStoreRequest {
        store_id: peer.expect("it has a leader").store_id,
        ..pdpb::GetStoreRequest::default()
    };
    let store = placement.call(request).await.expect("a store").store;
    let address = format!("http://{}", store.expect("it is there").address);
    let channel = Channel::from_shared(address).expect("an address");
    let channel = channel.connect().await.expect("a connection");
    let context = kvrpcpb::Context {
        region_id: region.id,
        region_epoch: region.region_epoch,
        peer,
        ..kvrpcpb::Context::default()
    };
    (TikvClient::new(channel), Some(context))
}
