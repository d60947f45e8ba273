//! Every call of `tikv-client` 0.4 yields a complete result, a visible error, or "undetermined".

#![expect(clippy::result_large_err, reason = "the error is `tikv-client`'s")]

use std::fmt::Debug;
use std::time::Duration;

use nix::sys::signal::Signal;
use tikv_client::{
    BoundRange, CheckLevel, ColumnFamily, Config, Error, RawClient, TransactionClient,
    TransactionOptions,
};
use tinykv_client::Timestamp;
use tinykv_harness::health::store_of;
use tinykv_harness::{Cluster, Node, abandon, scenario};
use tinykv_proto::kvrpcpb;

use super::{cluster, key, within_limit};

const PATIENCE: Duration = Duration::from_secs(60);

#[test]
fn refusals_are_errors_and_scans_are_complete() {
    let cluster = cluster();
    within_limit(async {
        let (raw, client) = connect(&cluster, PATIENCE).await;
        refused_raw_calls(&raw).await;
        long_scan(&client).await.map_err(|it| it.to_string())?;
        refused_reads(&client).await.map_err(|it| it.to_string())
    });
}

async fn refused_raw_calls(raw: &RawClient) {
    let raw = raw.with_cf(ColumnFamily::Write);
    let atomic = raw.with_atomic_for_cas();
    let errors = [
        text(raw.get(key(1)).await),
        text(raw.get_key_ttl_secs(key(1)).await),
        text(raw.batch_get([key(1), key(99)]).await),
        text(raw.scan(range(), 10).await),
        text(raw.scan_reverse(range(), 10).await),
        text(raw.batch_scan([range()], 10).await),
        text(raw.put(key(1), "v").await),
        text(raw.batch_put([(key(1), "v")]).await),
        text(raw.delete(key(1)).await),
        text(raw.batch_delete([key(1)]).await),
        text(raw.delete_range(range()).await),
        text(atomic.compare_and_swap(key(1), None, "v").await),
    ];
    for (row, error) in errors.iter().enumerate() {
        assert!(error.contains("column family `write`"), "{row}: {error}");
    }
}

async fn long_scan(client: &TransactionClient) -> Result<(), Error> {
    let mut writer = client.begin_with_options(optimistic()).await?;
    for number in 0..12_000 {
        writer.put(format!("k001/{number:05}"), "v").await?;
    }
    writer.commit().await?;
    let mut reader = client.snapshot(client.current_timestamp().await?, optimistic());
    assert_eq!(reader.scan_keys(range(), u32::MAX).await?.count(), 12_000);
    assert_eq!(reader.scan_reverse(range(), 11_000).await?.count(), 11_000);
    Ok(())
}

/// Checks that reads and writes below the safe point are rejected.
async fn refused_reads(client: &TransactionClient) -> Result<(), Error> {
    let old = client.current_timestamp().await?;
    let mut late = client.begin_with_options(optimistic()).await?;
    let reader = || client.snapshot(old.clone(), optimistic());
    client.gc(client.current_timestamp().await?).await?;
    let mut look = tokio::time::interval(Duration::from_millis(100));
    while reader().get(key(1)).await.is_ok() {
        look.tick().await;
    }
    late.put(key(1), "v").await?;
    let errors = [
        text(reader().get(key(1)).await),
        text(reader().batch_get([key(1)]).await.map(Iterator::count)),
        text(reader().scan(range(), 10).await.map(Iterator::count)),
        text(
            reader()
                .scan_keys_reverse(range(), 10)
                .await
                .map(Iterator::count),
        ),
        text(late.commit().await),
    ];
    for (row, error) in errors.iter().enumerate() {
        assert!(error.contains("safe point"), "{row}: {error}");
    }
    Ok(())
}

#[test]
fn a_write_that_may_take_effect_is_undetermined() {
    let mut cluster = cluster();
    within_limit(async {
        // This may take several rounds, because a write is definitely rejected if the leader steps
        // down before it arrives.
        let mut is_seen = [false; 5];
        for round in 0.. {
            let errors = writes_without_majority(&mut cluster, round).await?;
            for (is_seen, error) in is_seen.iter_mut().zip(errors) {
                *is_seen |= error.contains("undetermined, the write may");
            }
            if is_seen == [true; 5] {
                break;
            }
        }
        Ok(())
    });
}

/// Attempts every kind of write while the keys' leader is the only running store. Returns the
/// errors.
async fn writes_without_majority(cluster: &mut Cluster, round: u32) -> Result<[String; 5], String> {
    let whole = scenario::wait(cluster).await?;
    let (raw, client) = connect(cluster, Duration::from_secs(3)).await;
    let name = |way: &str| format!("{}/{round}/{way}", abandon::PRIMARY);
    let begin = async |way: &str, options| {
        let mut transaction = client.begin_with_options(options).await.expect("it begins");
        transaction.put(name(way), "v").await.expect("a buffer");
        transaction
    };
    let mut one_phase = begin("one phase", optimistic().try_one_pc()).await;
    let mut asynchronous = begin("async", optimistic().use_async_commit()).await;

    // The client cannot be stopped between the two phases, so the test sends the second one itself.
    let now = async || {
        let now = client.current_timestamp().await.expect("a timestamp");
        Timestamp(tikv_client::TimestampExt::version(&now))
    };
    let start = now().await;
    abandon::lock(cluster, start, abandon::PRIMARY, PATIENCE).await;
    let (mut store, context) = abandon::leader(cluster, abandon::PRIMARY).await;
    let commit = |commit: Timestamp, limit_ms| kvrpcpb::CommitRequest {
        context: context.clone().map(|context| kvrpcpb::Context {
            max_execution_duration_ms: limit_ms,
            ..context
        }),
        start_version: start.0,
        keys: vec![abandon::PRIMARY.into()],
        commit_version: commit.0,
    };
    let at = now().await;

    let leader = context.as_ref().and_then(|it| it.peer).expect("a leader");
    let leader = store_of(cluster, &whole, leader.store_id);
    let followers = (0..3).map(Node::Store).filter(|it| Some(*it) != leader);
    let followers: Vec<Node> = followers.collect();
    let signal = |cluster: &mut Cluster, signal| {
        for node in &followers {
            cluster.signal(*node, signal).expect("it runs");
        }
    };
    let atomic = raw.with_atomic_for_cas();
    signal(cluster, Signal::SIGSTOP);
    let (put, swap, one_phase, asynchronous, second_phase) = tokio::join!(
        raw.put(name("put"), "v"),
        atomic.compare_and_swap(name("swap"), None, "v"),
        one_phase.commit(),
        asynchronous.commit(),
        store.kv_commit(commit(at, 2_000)),
    );
    signal(cluster, Signal::SIGCONT);
    abandon::commit(cluster, start, at, abandon::PRIMARY).await;
    let second_phase = second_phase.map(|answer| answer.into_inner().error);
    Ok([
        format!("{put:?}"),
        format!("{swap:?}"),
        format!("{one_phase:?}"),
        format!("{asynchronous:?}"),
        format!("{second_phase:?}"),
    ])
}

async fn connect(cluster: &Cluster, timeout: Duration) -> (RawClient, TransactionClient) {
    let config = Config::default().with_timeout(timeout);
    let raw = RawClient::new_with_config(cluster.placements().to_vec(), config.clone()).await;
    let client = TransactionClient::new_with_config(cluster.placements().to_vec(), config).await;
    (raw.expect("a client"), client.expect("a client"))
}

fn optimistic() -> TransactionOptions {
    TransactionOptions::new_optimistic().drop_check(CheckLevel::None)
}

/// Returns a range within one region.
fn range() -> BoundRange {
    (key(1)..key(9)).into()
}

fn text<T: Debug>(result: Result<T, Error>) -> String {
    format!("{:?}", result.expect_err("a refusal"))
}
