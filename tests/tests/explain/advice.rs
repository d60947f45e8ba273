//! The commands that `status` suggests must work when they are suggested. The output of `status`
//! and `region list` must be current.

use tinykv_harness::{Cluster, Node};

use super::{items, number, planned, until};

/// Waits until `status` reports exactly these problems, and runs each command that it suggests. The
/// problems must be lasting ones. Those before the last are in the order of the stores' ids, which varies.
async fn follow_advice(cluster: &Cluster, expected: &[&str]) -> Vec<String> {
    let (mut commands, mut problems) = (Vec::new(), Vec::new());
    until(&format!("the problems {expected:?}"), async || {
        let output = cluster.ctl(&["status", "-o", "json"]);
        let Ok(status) = serde_json::from_slice::<serde_json::Value>(&output.stdout) else {
            return false;
        };
        let texts = |name: &str| -> Vec<String> {
            let all = status[name].as_array().into_iter().flatten();
            all.filter_map(|it| Some(it.as_str()?.to_owned())).collect()
        };
        if problems != texts("problems") {
            problems = texts("problems");
            println!("{problems:?}");
        }
        commands = texts("commands");
        let found = problems
            .iter()
            .map(|text| expected.iter().find(|part| text.contains(**part)));
        output.status.success() == expected.is_empty()
            && found.clone().next_back().flatten() == expected.last()
            && sorted(found) == sorted(expected.iter().map(Some))
    })
    .await;
    for command in &commands {
        let words = command
            .split_whitespace()
            .skip(1)
            .take_while(|word| *word != "#");
        cluster.ctl_ok(&words.collect::<Vec<_>>());
    }
    commands
}

fn sorted<T: Ord>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut items = Vec::from_iter(items);
    items.sort();
    items
}

#[tokio::test]
async fn the_advice_for_dead_stores_can_be_followed() {
    let mut cluster = planned(1, 4);
    cluster.start_stores(3);
    cluster.kill(Node::Store(2)).expect("killed");
    let commands = follow_advice(&cluster, &["is disconnected"]).await;
    assert!(commands[0].contains("add a store"), "{commands:?}");

    cluster.kill(Node::Store(1)).expect("killed");
    follow_advice(
        &cluster,
        &[
            "is disconnected",
            "is disconnected",
            "cut off",
            "no majority",
        ],
    )
    .await;

    cluster.start(Node::Store(1)).expect("started");
    cluster.start(Node::Store(3)).expect("started");
    until("a fourth store", async || {
        items(&cluster.json("store list")).len() == 4
    })
    .await;
    let commands = follow_advice(&cluster, &["is disconnected"]).await;
    assert!(commands[0].contains("store drain"), "{commands:?}");
    follow_advice(&cluster, &[]).await;
}

#[tokio::test]
async fn the_advice_for_a_dead_member_can_be_followed() {
    let mut cluster = planned(3, 1);
    cluster.start_all().expect("started");
    // The advice for a single store declares it as intended.
    follow_advice(&cluster, &["only 1 of each region's 3 replicas"]).await;
    follow_advice(&cluster, &[]).await;
    cluster.kill(Node::Placement(2)).expect("killed");
    follow_advice(&cluster, &["does not answer"]).await;
    cluster.start(Node::Placement(2)).expect("started");
    follow_advice(&cluster, &[]).await;
}

#[tokio::test]
async fn regions_show_their_keys_and_why_they_cannot_be_split() {
    let mut cluster = planned(1, 1);
    cluster.start_stores(1);
    let records: Vec<String> = (0..400)
        .map(|n| format!("{{tag}}{n}\t{n:0200}\n"))
        .collect();
    let file = cluster.log_dir().join("records.tsv");
    std::fs::write(&file, records.concat()).expect("a file");
    cluster.ctl_ok(&["import", &file.to_string_lossy()]);
    until("the keys in memory", async || {
        let regions = cluster.json("region list");
        items(&regions)
            .iter()
            .map(|it| number(&it["approximate_keys"]))
            .sum::<u64>()
            == 400
    })
    .await;
    let table = cluster.ctl_ok(&["region", "list", "--all", "-o", "table"]);
    assert!(
        table.contains(" <fixed> r ") && !table.contains("<txn>") && !table.contains('\\'),
        "{table}"
    );

    cluster.ctl_ok(&["region", "split", "{tag}", "{tag~", "--wait"]);
    let id = number(&cluster.json("region find {tag}1")["id"]);
    cluster.assert_refused(
        &format!("region split --region {id} --wait"),
        "have one tag",
    );

    // These keys are in two different regions.
    let before = items(&cluster.json("region list")).len();
    cluster.ctl_ok(&["region", "split", "a", "b", "t", "--wait"]);
    assert_eq!(items(&cluster.json("region list")).len(), before + 3);
}

#[tokio::test]
async fn a_shorter_history_takes_effect_at_once() {
    let mut cluster = planned(1, 1);
    cluster.start_stores(1);
    cluster.ctl_ok(&["txn", "put", "key", "1"]);
    cluster.ctl_ok(&["config", "set", "gc_life_ms", "1000"]);
    // With the default setting, the next garbage collection would run in five minutes.
    until("a safe point of the last seconds", async || {
        cluster.ctl(&["txn", "scan", "--ago", "20s"]).status.code() == Some(1)
    })
    .await;
}
