//! Tests short requests whose cost comes from copies, from stored data, or from an encoding of their own.

use std::assert_matches;
use std::error::Error;
use std::thread::available_parallelism;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use tinykv_client::ClientBuilder;
use tinykv_command::steps::{Change, Step, StepList, When};
use tinykv_harness::Node;
use tinykv_machine::limits::TOO_COSTLY;
use tinykv_proto::kvrpcpb as pb;
use tinykv_proto::store::store_client::StoreClient;
use tinykv_proto::store::{RawTransactRequest, RawWriteRequest};
use tinykv_proto::tikvpb::tikv_client::TikvClient;
use tokio::time::{sleep, timeout};
use tonic::Code;

use super::site::{PATIENCE, Route, Site};
use crate::within_limit;

/// Runs a test, and then checks the memory of the processes.
fn with_site(test: impl AsyncFnOnce(&Site, Route) -> Result<(), Box<dyn Error>>) {
    let site = Site::start();
    within_limit(async {
        let outcome = Box::pin(test(&site, site.route().await)).await;
        outcome.map_err(|error| format!("{error}\n{}", site.cluster.logs()))?;
        site.check().await
    });
}

/// Sends a request until the store no longer answers that it is busy.
macro_rules! served {
    ($client:ident.$method:ident($request:expr)) => {
        loop {
            let response = $client.$method($request.clone()).await?.into_inner();
            let error = response.region_error.as_ref();
            if error.is_none_or(|it| it.server_is_busy.is_none()) {
                break response;
            }
            sleep(Duration::from_millis(50)).await;
        }
    };
}

fn key(number: usize) -> Bytes {
    format!("k{number:05}").into()
}

fn long_key() -> Bytes {
    vec![b'j'; 60_000].into()
}

fn prewrite(route: &Route, keys: impl Iterator<Item = Bytes>) -> pb::PrewriteRequest {
    let mutation = |key| pb::Mutation {
        key,
        ..Default::default()
    };
    pb::PrewriteRequest {
        context: Some(route.context.clone()),
        mutations: keys.map(mutation).collect(),
        primary_lock: long_key(),
        start_version: route.timestamp,
        lock_ttl: 3_000,
        ..Default::default()
    }
}

fn steps(keys: impl Iterator<Item = Bytes>, change: &Change) -> Bytes {
    let step = |key| Step {
        key,
        when: When::Always,
        change: change.clone(),
        returns_payload: false,
    };
    let (expected, steps) = (Vec::new(), keys.map(step).collect());
    StepList { expected, steps }.encode()
}

#[test]
fn a_long_primary_key_is_not_copied_beyond_the_budget() {
    with_site(async |site, route| {
        let mut tikv = TikvClient::new(site.channel(Node::Store(0)));
        let request = prewrite(&route, (0..10_000).map(key));
        assert_eq!(
            served!(tikv.kv_prewrite(request)).errors[0].abort,
            TOO_COSTLY
        );
        let request = pb::PessimisticLockRequest {
            context: request.context,
            mutations: request.mutations,
            primary_lock: long_key(),
            start_version: route.timestamp,
            for_update_ts: route.timestamp,
            ..Default::default()
        };
        let refused = served!(tikv.kv_pessimistic_lock(request));
        assert_eq!(refused.errors[0].abort, TOO_COSTLY);

        // Small parts are accepted. Their locks are too large for one commit, but can be removed.
        for first in (0..600).step_by(100) {
            let request = prewrite(&route, (first..first + 100).map(key));
            assert_eq!(served!(tikv.kv_prewrite(request)).errors, []);
        }
        let request = pb::PrewriteRequest {
            primary_lock: key(0),
            start_version: route.timestamp + 1,
            ..prewrite(&route, (0..500).map(key))
        };
        let listed = served!(tikv.kv_prewrite(request)).errors;
        assert_matches!(listed.len(), 1..100, "a response lists only some locks");
        let request = pb::CommitRequest {
            context: Some(route.context.clone()),
            start_version: route.timestamp,
            keys: (0..600).map(key).collect(),
            commit_version: route.timestamp + 1,
        };
        let refusal = served!(tikv.kv_commit(request)).error;
        assert_eq!(refusal.ok_or("it was committed")?.abort, TOO_COSTLY);
        let request = pb::BatchRollbackRequest {
            context: request.context,
            start_version: route.timestamp,
            keys: request.keys,
        };
        assert_eq!(served!(tikv.kv_batch_rollback(request)).error, None);

        // The Rust client takes a short key as the primary, although the long one is the first.
        let builder = ClientBuilder::new(site.cluster.placements().join(","));
        let client = builder.deadline(PATIENCE).connect_transactional().await?;
        let transaction = client.begin().await?;
        transaction.put(long_key(), "v");
        (0..2_000).for_each(|number| transaction.put(key(number), "v"));
        transaction.commit().await?;
        assert_eq!(client.get(key(599)).await?, Some("v".into()));
        Ok(())
    });
}

/// TiKV's Rust client sends these requests, and fails at the first refusal.
#[test]
fn parts_that_each_list_all_keys_of_their_transaction_are_accepted() {
    with_site(async |site, route| {
        let tikv = TikvClient::new(site.channel(Node::Store(0)));
        let whole = Vec::from_iter((1..40_000).map(key));
        let parts = (0..4).map(async |number| {
            let request = pb::PrewriteRequest {
                primary_lock: key(0),
                secondaries: whole.clone(),
                ..prewrite(&route, (0..100).map(|it| key(100 * number + it)))
            };
            tikv.clone().kv_prewrite(request).await
        });
        for response in join_all(parts).await {
            assert_eq!(response?.into_inner(), pb::PrewriteResponse::default());
        }
        Ok(())
    });
}

#[test]
fn a_range_delete_with_a_bound_that_the_engine_cannot_store_is_refused() {
    with_site(async |site, route| {
        let mut tikv = TikvClient::new(site.channel(Node::Store(0)));
        let request = pb::DeleteRangeRequest {
            context: Some(route.context),
            start_key: key(0),
            end_key: vec![b'l'; 2 << 20].into(),
            ..Default::default()
        };
        let refusal = served!(tikv.kv_delete_range(request)).error;
        assert!(refusal.contains("the bound of the range"), "{refusal}");
        Ok(())
    });
}

#[test]
fn steps_are_refused_for_what_they_would_load_or_write() {
    with_site(async |site, route| {
        let mut store = StoreClient::new(site.channel(Node::Store(0)));
        let request = |command| RawTransactRequest {
            context: Some(route.context.clone()),
            command,
            ..Default::default()
        };
        let pad = Change::Overwrite {
            offset: 7 << 20,
            bytes: "x".into(),
        };
        let many = request(steps((0..8).map(key), &pad));
        assert_eq!(served!(store.raw_transact(many)).error, TOO_COSTLY);
        for number in 0..5 {
            let one = request(steps([key(number)].into_iter(), &pad));
            assert_eq!(served!(store.raw_transact(one)).error, "");
        }
        let loading = request(steps((0..5).map(key), &Change::Read));
        assert_eq!(served!(store.raw_transact(loading)).error, TOO_COSTLY);

        // A key of another region makes it a transaction with locks.
        site.cluster.ctl_ok(&["region", "split", "l"]);
        let context = loop {
            let context = site.route().await.context;
            if context.region_epoch != route.context.region_epoch {
                break Some(context);
            }
            sleep(Duration::from_millis(50)).await;
        };
        for (keys, change) in [(0..5, Change::Read), (10..18, pad)] {
            let across = RawWriteRequest {
                context: context.clone(),
                command: steps(keys.map(key).chain(["m".into()]), &change),
                ..Default::default()
            };
            assert_eq!(served!(store.raw_write(across)).error, TOO_COSTLY);
        }
        Ok(())
    });
}

#[test]
fn many_entries_are_refused_before_they_are_decoded() {
    with_site(async |site, route| {
        let request = pb::RawBatchPutRequest {
            context: Some(route.context.clone()),
            pairs: vec![pb::KvPair::default(); 2_000_000],
            ..Default::default()
        };
        let mut tikv = TikvClient::new(site.channel(Node::Store(0)));
        let refusal = tikv.raw_batch_put(request).await.expect_err("too many");
        assert_eq!(refusal.code(), Code::InvalidArgument, "{refusal}");

        let request = RawTransactRequest {
            context: Some(route.context),
            command: steps(std::iter::repeat_n(Bytes::new(), 400_000), &Change::Read),
            ..Default::default()
        };
        let mut store = StoreClient::new(site.channel(Node::Store(0)));
        let refusal = served!(store.raw_transact(request)).error;
        assert!(refusal.contains("too many items"), "{refusal}");

        let name = "n".repeat(100_000);
        let added = site.cluster.ctl(&["member", "add", &name, "127.0.0.1:1"]);
        let text = String::from_utf8([added.stdout, added.stderr].concat())?;
        assert!(text.contains("512 bytes"), "{text}");
        Ok(())
    });
}

#[test]
fn a_checksum_ends_at_its_deadline_or_when_its_caller_leaves() {
    with_site(async |site, route| {
        let client = site.cluster.placements().raw_client(PATIENCE);
        let pairs = (0..50_000).map(|number| (key(number), Bytes::new()));
        client.load(pairs.collect()).await?;
        let mut tikv = TikvClient::new(site.channel(Node::Store(0)));
        // With 4,096 ranges it reads 200 million keys.
        let request = |ranges, max_execution_duration_ms| pb::RawChecksumRequest {
            context: Some(pb::Context {
                max_execution_duration_ms,
                ..route.context.clone()
            }),
            ranges: vec![pb::KeyRange::default(); ranges],
            ..Default::default()
        };
        let late = tikv.raw_checksum(request(4_096, 300)).await?.into_inner();
        assert_matches!(late.region_error, Some(it) if it.server_is_busy.is_some());

        // These would occupy every thread for long reads.
        let callers = (0..available_parallelism()?.get()).map(|_| async {
            let mut tikv = tikv.clone();
            let call = tikv.raw_checksum(request(4_096, 600_000));
            timeout(Duration::from_secs(1), call).await.is_err()
        });
        assert!(join_all(callers).await.contains(&true));
        let plain = async { Ok::<_, Box<dyn Error>>(served!(tikv.raw_checksum(request(1, 0)))) };
        let sum = timeout(Duration::from_secs(20), plain).await??;
        assert_eq!(sum.total_kvs, 50_000);
        Ok(())
    });
}
