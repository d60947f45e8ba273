//! Tests processes whose regions fill their share of the memory.

use tinykv_harness::cost::anonymous_bytes;
use tinykv_harness::{Cluster, Node, http, pause_between_polls, scenario};
use tokio::time::Instant;

use crate::{TIME_LIMIT, binary, within_limit};

const STORE: Node = Node::Store(0);

/// Returns the command that splits at `count` keys.
fn split_command(count: usize) -> String {
    let keys = (0..count).map(|it| format!(" k{it:05}"));
    format!("region split --no-pin --wait{}", keys.collect::<String>())
}

fn output(cluster: &Cluster, command: &str) -> String {
    String::from_utf8_lossy(&cluster.ctl(&[command]).stdout).into_owned()
}

fn region_count(cluster: &Cluster) -> usize {
    let regions = cluster.json("region list");
    regions.as_array().expect("a list").len()
}

#[test]
fn a_store_refuses_regions_beyond_its_memory_and_merges_an_excess() {
    let cluster = Cluster::new(binary(), 1, 1).expect("a cluster");
    let cluster = cluster.with_store_arguments(&["--memory", "128MiB"]);
    let mut cluster = within_limit(scenario::start(cluster));
    cluster.json("config set replica_count 1");
    cluster.poll_until(&["status"], |_| true);

    // A list that does not fit is refused before its first split.
    let before = region_count(&cluster);
    cluster.assert_refused(&split_command(2_000), "raise its --memory");
    assert_eq!(region_count(&cluster), before);

    // The regions that fit take no more than they are counted as.
    let process = cluster.process_id(STORE).expect("it runs");
    let resident = || anonymous_bytes(process).expect("it runs");
    let empty = resident();
    cluster.ctl_ok(&Vec::from_iter(split_command(600).split(' ')));
    assert!(resident() < empty + (32 << 20), "{empty}, {}", resident());

    // With less memory, the store starts, serves, and is named.
    cluster.kill(STORE).expect("it runs");
    cluster.remove_flag(STORE, "--memory");
    cluster.add_arguments(STORE, &["--memory", "96MiB"]);
    cluster.start(STORE).expect("it starts");
    let (began, problem) = (Instant::now(), "of memory, and their share is 8 MiB");
    while !output(&cluster, "status").contains(problem) {
        assert!(began.elapsed() < TIME_LIMIT, "{}", cluster.logs());
        pause_between_polls();
    }
    assert!(output(&cluster, "doctor").contains(problem));
    let metrics = within_limit(http::get(cluster.address(Node::Placement(0)), "/metrics"));
    assert!(metrics.contains("tinykv_placement_stores_out_of_region_memory 1\n"));
    cluster.ctl_ok(&["put", "k00007", "value"]);
    cluster.assert_refused("region split other", "raise its --memory");

    // Merges end the problem.
    cluster.json("config set split_merge_interval_ms 0");
    cluster.poll_until(&["status"], |_| true);
    assert!(region_count(&cluster) < 512);
}

#[test]
fn placement_refuses_regions_beyond_its_own_memory() {
    let mut cluster = Cluster::new(binary(), 1, 1).expect("a cluster");
    cluster.add_arguments(Node::Placement(0), &["--memory", "128MiB"]);
    let cluster = cluster.with_store_arguments(&["--memory", "2GiB"]);
    let cluster = within_limit(scenario::start(cluster));
    let keys = (0..200).map(|it| format!("k{it:03}{}\n", "x".repeat(60_000)));
    let list = cluster.log_dir().join("list");
    std::fs::write(list, keys.collect::<String>()).expect("it is writable");

    let remedy = "raise the --memory of its members";
    cluster.assert_refused("region split --raw --file list --wait", remedy);
    assert!(region_count(&cluster) < 150);
}
