//! Transactions whose client or coordinator dies in the middle of the commit.
//!
//! The functions panic if a store rejects a step.

use std::time::Duration;

use tinykv_client::placement::Link;
use tinykv_client::{Bytes, LeaderCalls, Timestamp};
use tinykv_command::Operation;
use tinykv_command::locking::{Answer, Claim, Decision, Intent, Locking, Preparation};
use tinykv_command::value::StoredValue;
use tinykv_keys::memcomparable;
use tinykv_proto::store::RawLockingRequest;
use tinykv_proto::tikvpb::tikv_client::TikvClient;
use tinykv_proto::{kvrpcpb, pdpb};
use tonic::transport::Channel;

use crate::Cluster;

/// The primary key of the abandoned transaction.
pub const PRIMARY: &str = "k050";

/// The secondary key of the abandoned transaction. Callers split the region between the two keys.
pub const SECONDARY: &str = "k150";

/// The deadline of one call.
const CALL_TIMEOUT: Duration = Duration::from_mins(1);

/// Prewrites `theirs` to a key, with a lock that expires `life` after `start`.
pub async fn lock(cluster: &Cluster, start: Timestamp, key: &'static str, life: Duration) {
    let answer = prewrite(cluster, start, key, life, false).await;
    assert_eq!(answer, kvrpcpb::PrewriteResponse::default());
}

/// Like [`lock`], for an asynchronous commit. Returns the key's lowest commit timestamp.
pub async fn lock_async(
    cluster: &Cluster,
    start: Timestamp,
    key: &'static str,
    life: Duration,
) -> Timestamp {
    let answer = prewrite(cluster, start, key, life, true).await;
    assert!(answer.min_commit_ts > start.0, "{answer:?}");
    Timestamp(answer.min_commit_ts)
}

async fn prewrite(
    cluster: &Cluster,
    start: Timestamp,
    key: &'static str,
    life: Duration,
    is_async: bool,
) -> kvrpcpb::PrewriteResponse {
    loop {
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
            lock_ttl: life.as_millis() as u64,
            txn_size: 2,
            use_async_commit: is_async,
            secondaries: Vec::from_iter((is_async && key == PRIMARY).then(|| SECONDARY.into())),
            ..kvrpcpb::PrewriteRequest::default()
        };
        let answer = store.kv_prewrite(request).await.expect("an answer");
        // The leader may have changed since the look-up.
        if answer.get_ref().region_error.is_none() {
            return answer.into_inner();
        }
    }
}

/// Commits one key that [`lock`] has locked.
pub async fn commit(cluster: &Cluster, start: Timestamp, at: Timestamp, key: &'static str) {
    loop {
        let (mut store, context) = leader(cluster, key).await;
        let request = kvrpcpb::CommitRequest {
            context,
            start_version: start.0,
            keys: vec![Bytes::from(key)],
            commit_version: at.0,
        };
        let answer = store.kv_commit(request).await.expect("an answer");
        if answer.get_ref().region_error.is_none() {
            return assert_eq!(answer.into_inner().commit_version, at.0);
        }
    }
}

/// Coordinates a write of `new` to raw keys in two regions, and stops after the decision without
/// releasing the locks.
pub async fn decide_raw(leaders: &LeaderCalls, keys: &[Bytes; 2], decision: Decision) -> Answer {
    let call = async |command: Locking| {
        let key = command.keys()[0].clone();
        let request = RawLockingRequest {
            command: Operation::Locking(command).encode(),
            ..RawLockingRequest::default()
        };
        let response = leaders.call_raw(key, request, CALL_TIMEOUT).await;
        Answer::decode(&response.expect("a leader answers").answer).expect("an answer")
    };
    let claims = keys.clone().map(|key| Claim {
        key,
        needs_payload: false,
    });
    let mut known = None;
    for (at, key) in keys.iter().cloned().enumerate() {
        let claims = claims[at..].to_vec();
        let lock = match known {
            None => Locking::Begin { nonce: 1, claims },
            Some(owner) => Locking::Lock { owner, claims },
        };
        let Answer::Locked { owner, found, .. } = call(lock).await else {
            panic!("{key:?} is not locked")
        };
        let (serial, intent) = (found[0].0, Intent::Put(StoredValue::encode_plain(b"new")));
        call(Locking::Prepare(vec![Preparation {
            key,
            serial,
            intent,
        }]))
        .await;
        known = Some(owner);
    }
    call(Locking::Decide(known.expect("it has begun"), decision)).await
}

/// Returns a connection to the leader of a key's region, and the context of requests to it.
pub async fn leader(
    cluster: &Cluster,
    key: &str,
) -> (TikvClient<Channel>, Option<kvrpcpb::Context>) {
    let placement = Link::new(&cluster.placements(), CALL_TIMEOUT);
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
