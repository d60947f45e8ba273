//! Every operator has an explanation, and forecasts match the actual outcome. For the long variant,
//! set `TINYKV_TEST_KEYS=10000000`.

use std::collections::BTreeMap;

use futures::{StreamExt, stream};
use serde_json::Value;
use tinykv_client::Bytes;
use tinykv_env::Prng;
use tinykv_harness::operator::split;
use tinykv_harness::{Cluster, Node};
use tokio::time::Instant;

use super::{PATIENCE, client, items, number, planned, size, until};

/// Length of the loaded values, which are random and do not compress.
const VALUE_BYTES: u64 = 96;

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn scheduling_is_explained_through_a_load_a_join_and_a_drain() {
    let keys = size("TINYKV_TEST_KEYS", 30_000);
    let mut cluster = planned(1, 4).with_store_arguments(&[
        "--region-split-qps",
        "0",
        "--region-split-flow",
        "0",
    ]);
    cluster.start_stores(3);
    let borders: Vec<String> = (1..30).map(|part| key(part * keys / 30)).collect();
    split(
        &cluster.placements(),
        &borders.iter().map(String::as_str).collect::<Vec<_>>(),
        PATIENCE,
    )
    .await
    .expect("it splits");
    let leaving = number(&cluster.json("store list")[0]["id"]);
    cluster.assert_refused(&format!("store drain {leaving}"), "");
    let refused = |it: &Value| it["kind"] == "drain" && it["state"] == "refused";
    assert!(
        items(&cluster.json(&format!("explain store {leaving} --limit 999"))["decisions"])
            .iter()
            .any(refused)
    );
    let joined = &cluster.json("simulate add-store")["stores"][3];
    assert!(
        (24..=27).contains(&number(&joined["regions_after"])),
        "{joined}"
    );

    let mut loader = tokio::task::JoinSet::new();
    loader.spawn(load(client(&cluster), keys));
    cluster.start(Node::Store(3)).expect("started");
    loader.join_all().await;
    cluster.start_stores(4);
    // Disable hot-region scheduling, because the forecast cannot predict how load decays.
    cluster.json("config set hot_limit 0");
    until("at rest", async || {
        cluster.json("simulate set hot_limit 0")["operators"] == 0
            && items(&cluster.json("operator list")).is_empty()
    })
    .await;

    // Sizes count flushed data only, and a move flushes its stores. Creating a clone flushes them
    // beforehand, so that no region grows between the forecast and its move.
    cluster.json("clone create flush");
    cluster.json("clone delete flush --yes");
    until("sizes are reported", async || {
        let regions = cluster.json("region list");
        let count = |region: &Value| number(&region["approximate_keys"]);
        let flushed = items(&regions)
            .iter()
            .filter(|it| number(&it["approximate_size"]) >= count(it) * VALUE_BYTES);
        flushed.map(count).sum::<u64>() >= keys * 98 / 100
    })
    .await;

    let (forecast, began) = (
        cluster.json(&format!("simulate remove-store {leaving}")),
        Instant::now(),
    );
    cluster.json(&format!("store drain {leaving} --no-wait"));
    until("drained", async || {
        cluster.json("store list")[0]["regions"] == 0
    })
    .await;
    let (took, decisions) = (began.elapsed(), explain_all(&cluster));
    let moved: BTreeMap<_, _> = decisions
        .iter()
        .filter(|it| it["rule"] == "offline-replica")
        .map(|it| (number(&it["region_id"]), number(&it["bytes"])))
        .collect();
    let foretold = ["moves", "bytes", "duration_ms"].map(|name| number(&forecast[name]));
    let done = [
        moved.len() as u64,
        moved.values().sum(),
        took.as_millis() as u64,
    ];
    println!(
        "{} operators; moves, bytes and ms: {foretold:?} foretold, {done:?} done",
        decisions.len()
    );
    assert!(done[0] >= 20 && (0..2).all(|at| foretold[at].abs_diff(done[at]) <= done[at] / 10));

    let events = cluster.json(&format!(
        "timeline region {}",
        moved.keys().next().expect("one has moved")
    ));
    for kind in ["election", "epoch", "snapshot"] {
        assert!(
            items(&events).iter().any(|it| it["kind"] == kind),
            "{kind}: {events:#}"
        );
    }
}

#[tokio::test]
async fn a_repair_that_no_store_can_take_is_explained() {
    let mut cluster = planned(1, 3);
    cluster.start_stores(3);
    cluster.json("config set down_after_ms 6000");
    cluster.kill(Node::Store(0)).expect("killed");
    let explain = format!("explain region {}", cluster.json("region list")[0]["id"]);
    let is_refusal = |it: &Value| {
        it["rule"] == "down-replica"
            && it["candidates"][2]["verdict"] == "not chosen: has a peer already"
    };
    until("refused", async || {
        items(&cluster.json(&explain)["decisions"])
            .iter()
            .any(is_refusal)
    })
    .await;
    assert!(
        cluster.json(&explain)["notes"]
            .to_string()
            .contains("no store can take a new peer")
    );
    cluster.kill(Node::Store(1)).expect("killed");
    let says =
        |command, text| String::from_utf8_lossy(&cluster.ctl(&[command]).stdout).contains(text);
    until("no majority", async || {
        says("doctor", "6 regions without a majority") && says("status", "tinykv-ctl recover")
    })
    .await;
}

/// Checks that each operator names its rule, and that each choice has a winner and a verdict for
/// every other candidate.
fn explain_all(cluster: &Cluster) -> Vec<Value> {
    let explain = |operator: &Value| {
        let decision =
            cluster.json(&format!("explain operator {}", operator["id"]))["decisions"][0].clone();
        assert_eq!(decision["rule"], operator["rule"]);
        assert!(!items(&decision["inputs"]).is_empty(), "{decision:#}");
        let verdict = |it: &Value| it["verdict"].as_str().expect("text").to_owned();
        let candidates = items(&decision["candidates"]);
        if ["add-replica", "replace-replica", "transfer-leader"]
            .map(Value::from)
            .contains(&decision["kind"])
        {
            let chosen = candidates
                .iter()
                .find(|it| verdict(it).starts_with("chosen"))
                .expect("a winner");
            assert_eq!(
                number(&chosen["after"]),
                number(&chosen["before"]) + 1,
                "{decision:#}"
            );
            // A store that joined after the planning step is empty and has no verdict.
            assert!(
                candidates
                    .iter()
                    .all(|it| !verdict(it).is_empty() || it["before"] == 0),
                "{decision:#}"
            );
        }
        decision
    };
    items(&cluster.json("operator list --ended"))
        .iter()
        .map(explain)
        .collect()
}

async fn load(client: tinykv_client::RawClient, keys: u64) {
    let write = |batch: u64| {
        let (client, mut random) = (client.clone(), Prng::new(batch));
        let mut value = || {
            (0..VALUE_BYTES / 8)
                .flat_map(|_| random.next_u64().to_le_bytes())
                .collect::<Bytes>()
        };
        let pairs: Vec<_> = (0..1_000)
            .map(|at| (key(batch * 1_000 + at).into(), value()))
            .collect();
        async move { while client.batch_put(pairs.clone()).await.is_err() {} }
    };
    stream::iter(0..keys / 1_000)
        .for_each_concurrent(4, write)
        .await;
}

fn key(number: u64) -> String {
    format!("key/{number:09}")
}
