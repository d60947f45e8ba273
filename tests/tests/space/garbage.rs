//! Every kind of garbage leaves without a read or a write nearby.

use std::time::Duration;

use bytes::Bytes;
use tinykv_client::{ClientBuilder, TransactionClient};
use tinykv_harness::{Cluster, abandon, http, scenario};
use tinykv_proto::kvrpcpb;

use super::{
    MIB, on_disks, output, pairs, planned, store_field, table_mib, takes_writes, wait_until,
    with_client,
};
use crate::{TIME_LIMIT, metric, within_limit};

pub(super) async fn connect(cluster: &Cluster) -> TransactionClient {
    ClientBuilder::new(&cluster.placements()[0])
        .deadline(TIME_LIMIT)
        .connect_transactional()
        .await
        .expect("a client")
}

/// Writes the pairs in transactions. An empty value deletes its key.
pub(super) fn transact(cluster: &Cluster, pairs: &[(Bytes, Bytes)]) {
    within_limit(async {
        let client = connect(cluster).await;
        for chunk in pairs.chunks(200) {
            let written = client.transaction(async |transaction| {
                for (key, value) in chunk.iter().cloned() {
                    if value.is_empty() {
                        transaction.delete(key);
                    } else {
                        transaction.put(key, value);
                    }
                }
                Ok(())
            });
            written.await.map_err(|it| it.to_string())?;
        }
        Ok(())
    });
}

/// The copies of the values exceed the free space, and no transaction follows the deletes.
#[test]
fn a_full_disk_recovers_by_deleting_transactional_keys() {
    let Some((cluster, disks)) = on_disks(1, "transactional deletes on a full disk") else {
        return;
    };
    let mut pairs = pairs("old/", 120);
    transact(&cluster, &pairs);
    wait_until(&cluster, || {
        disks[0].leave_free(30 * MIB);
        !takes_writes(&cluster)
    });
    // That is room for the tables that exist, but not for one of the full size.
    disks[0].leave_free(70 * MIB);

    pairs.iter_mut().for_each(|(_, value)| value.clear());
    transact(&cluster, &pairs);
    cluster.json("config set gc_life_ms 4000");
    wait_until(&cluster, || {
        table_mib(&cluster) < 6 && takes_writes(&cluster)
    });
}

#[test]
fn a_full_disk_recovers_when_its_keys_expire() {
    let Some((cluster, disks)) = on_disks(1, "expiry on a full disk") else {
        return;
    };
    with_client(&cluster, async |it| {
        it.batch_put_with_ttl(pairs("day/", 70), Duration::from_secs(15))
            .await
    });
    wait_until(&cluster, || {
        disks[0].leave_free(30 * MIB);
        !takes_writes(&cluster)
    });
    disks[0].leave_free(160 * MIB - table_mib(&cluster) * MIB);
    wait_until(&cluster, || {
        table_mib(&cluster) < 3 && takes_writes(&cluster)
    });
}

#[test]
fn sizes_include_memtables_and_emptied_regions_merge() {
    let cluster = within_limit(scenario::start(planned(1)));
    let sizes = || {
        let list = cluster.json("region list --from log/ --to log0");
        Vec::from_iter(
            list.as_array()
                .expect("a list")
                .iter()
                .filter_map(|it| it["approximate_size"].as_u64()),
        )
    };
    with_client(&cluster, async |it| it.batch_put(pairs("log/", 2)).await);
    wait_until(&cluster, || {
        store_field(&cluster, 0, "live_bytes").abs_diff(2 * MIB) < MIB / 10
    });
    assert_eq!(table_mib(&cluster), 0);
    assert!(store_field(&cluster, 0, "log_bytes") >= 2 * MIB);

    with_client(&cluster, async |it| it.batch_put(pairs("log/", 40)).await);
    wait_until(&cluster, || {
        sizes().len() >= 8 && (36..46).contains(&(sizes().iter().sum::<u64>() / MIB))
    });
    cluster.json("config set merge_mib_max 1");
    cluster.json("config set split_merge_interval_ms 1000");
    // The first and the last table stay.
    with_client(&cluster, async |it| {
        it.delete_range("log/000001", "log/010239").await
    });
    wait_until(&cluster, || sizes().len() == 1 && table_mib(&cluster) < 2);
}

#[test]
fn a_short_scan_removes_the_locks_of_a_dead_client_in_batches() {
    const LOCKS: u64 = 5_000;
    let cluster = within_limit(scenario::start(planned(1)));
    cluster.json("txn put q0 last");
    within_limit(async {
        let start = connect(&cluster).await.now().await.expect("a timestamp");
        let (mut store, context) = abandon::leader(&cluster, "q/").await;
        let lock = |number| kvrpcpb::Mutation {
            key: format!("q/{number:05}").into(),
            value: "v".into(),
            ..kvrpcpb::Mutation::default()
        };
        for first in (0..LOCKS).step_by(1_000) {
            let request = kvrpcpb::PrewriteRequest {
                context: context.clone(),
                mutations: (first..first + 1_000).map(lock).collect(),
                primary_lock: "q/00000".into(),
                start_version: start.0,
                lock_ttl: 1,
                txn_size: LOCKS,
                ..kvrpcpb::PrewriteRequest::default()
            };
            let answer = store.kv_prewrite(request).await.expect("an answer");
            assert_eq!(answer.into_inner(), kvrpcpb::PrewriteResponse::default());
        }
        Ok(())
    });
    let syncs = || metric(&cluster, 0, "tinykv_log_sync_seconds_count");
    let before = syncs();
    assert!(
        cluster
            .ctl_ok(&["txn", "scan", "q/", "--limit", "1"])
            .contains("last")
    );
    assert!(syncs() - before < LOCKS / 20, "{} syncs", syncs() - before);
}

#[test]
fn status_and_a_metric_name_a_forgotten_hold() {
    let cluster = within_limit(scenario::start(planned(1)));
    cluster.json("config set gc_life_ms 1000");
    cluster.json(r#"txn gc --hold "a\b" --for 365d"#);
    wait_until(&cluster, || {
        output(&cluster, "status").contains("` keeps old versions for")
    });
    let metrics = within_limit(http::get(&cluster.placements()[0], "/metrics"));
    assert!(
        metrics.contains(r#"tinykv_placement_gc_held_seconds{holder="the hold `\"a\\b\"`"}"#),
        "{metrics}"
    );
}
