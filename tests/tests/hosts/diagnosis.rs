//! The causes that `status` and `doctor` name.

use tinykv_harness::ProcessConfig;
use tinykv_harness::health::wait_until_replicated;

use super::*;

/// Repeats a command until its output contains `sentence`, and returns that output.
#[track_caller]
pub(super) fn until_printed(cluster: &Cluster, command: &str, sentence: &str) -> String {
    let mut output = String::new();
    until(cluster, || {
        output = String::from_utf8_lossy(&cluster.ctl(&[command]).stdout).into_owned();
        output.contains(sentence)
    });
    output
}

#[test]
fn stores_cut_off_from_placement_are_not_reported_as_lost() {
    on_hosts(3, |cluster, network| {
        let mut separate = |member| {
            for store in 0..3 {
                network.separate(Node::Store(store), Node::Placement(member));
            }
        };
        lead_placement(cluster, "placement-3");
        separate(2);
        // A split needs heartbeats and ids, which now pass through a follower.
        within_limit(operator::split(&cluster.placements(), &["m"], PATIENCE));
        separate(0);
        separate(1);
        let status = until_printed(cluster, "status", "placement hears from at most half");
        assert!(
            status.contains("keys may still be served")
                && status.contains("runs, but does not reach placement")
                && !status.contains("recover"),
            "{status}"
        );
        assert_eq!(redis(cluster, 1, "SET key 1"), Answer::ok());
        assert_eq!([0, 1, 2].map(|it| page(cluster, it, "/health")), [200; 3]);
    });
}

#[test]
fn stores_that_reach_only_placement_serve_no_keys() {
    on_hosts(1, |cluster, network| {
        for (one, other) in [(0, 1), (0, 2), (1, 2)] {
            network.separate(Node::Store(one), Node::Store(other));
        }
        until_printed(cluster, "status", "no keys are served");
    });
}

#[test]
fn doctor_names_a_zone_with_a_majority_and_a_refused_store() {
    on_hosts(1, |cluster, _| {
        until_printed(
            cluster,
            "doctor",
            "no replicated region has its majority in zone=z1",
        );
        cluster.ctl_ok(&[
            "store",
            "label",
            &id_of(cluster, 1).to_string(),
            "zone=z1,host=second",
        ]);
        until_printed(cluster, "doctor", "zone=z1 has the majority");

        cluster.kill(Node::Store(2)).expect("killed");
        std::fs::remove_dir_all(cluster.data_dir(Node::Store(2))).expect("removed");
        // The new store's label `host` is unknown now.
        cluster.ctl_ok(&["config", "set", "location_labels", "zone"]);
        cluster.start_all().expect("started");
        until_printed(cluster, "doctor", " s ago: ");
    });
}

/// Plans a member and four stores without labels. The first two stores share a host.
fn four_stores_on_three_hosts(network: &mut Network) -> Cluster {
    let mut hosts = network.cluster(binary(), Host::Own, 1, 3).expect("a plan");
    let mut process = |node, port: u16| ProcessConfig {
        address: format!("{}:{port}", Host::Own(node).name()),
        resp: None,
        site: hosts.site(node).clone(),
    };
    let members = vec![process(Node::Placement(0), 2379)];
    let stores = [(0, 20160), (0, 20161), (1, 20160), (2, 20160)];
    let stores = stores.map(|(host, port)| process(Node::Store(host), port));
    Cluster::at(binary(), &std::env::temp_dir(), members, stores.into()).expect("a plan")
}

#[test]
fn a_cluster_without_labels_is_healthy_once_any_host_may_fail() {
    network::within("hosts", |network| {
        let mut cluster = four_stores_on_three_hosts(network);
        let assert_reported = |cluster: &Cluster, problem: &str, gauge: &str| {
            for command in ["status", "doctor"] {
                until_printed(cluster, command, problem);
                assert_eq!(cluster.ctl(&[command]).status.code(), Some(1));
            }
            let page = within_limit(http::get(cluster.address(Node::Placement(0)), "/metrics"));
            assert!(page.lines().any(|it| it == gauge), "{page}");
        };
        cluster.start_stores(1);
        assert_reported(
            &cluster,
            "only 1 of each region's 3 replicas",
            "tinykv_placement_replicas_without_store 2",
        );
        for store in [1, 2] {
            cluster.start(Node::Store(store)).expect("started");
        }
        within_limit(wait_until_replicated(&cluster.placements(), 3, PATIENCE));
        assert_reported(
            &cluster,
            "host store-1.test has the majority of 6 of 6 regions",
            "tinykv_placement_regions_on_one_host 6",
        );

        cluster.start_stores(4);
        cluster.poll_until(&["operator", "list"], |it| it.trim() == "[]");
        for store in [0, 1] {
            cluster.kill(Node::Store(store)).expect("killed");
        }
        until_printed(
            &cluster,
            "status",
            "all keys are served, but 6 of 6 regions",
        );
        cluster.ctl_ok(&["put", "key", "1"]);
    });
}
