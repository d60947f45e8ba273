//! Tests a running store that no other store can reach, for example because of a typo in its
//! address.

use serde_json::Value;
use tinykv_harness::{Cluster, Node, free_ports};

/// Returns the `store list` entry of the store with this address, if there is one.
fn at<'a>(stores: &'a Value, address: &str) -> Option<&'a Value> {
    let mut stores = stores.as_array()?.iter();
    stores.find(|store| store["address"] == address)
}

/// Starts a placement member and the first three stores, which each hold every region. The
/// remaining stores are configured but not started.
fn started(stores: usize) -> Cluster {
    let binary = crate::binary();
    let mut cluster = Cluster::new(binary, 1, stores).expect("a plan");
    cluster.start_stores(3);
    cluster.ctl_ok(&["put", "greeting", "hello"]);
    cluster
}

/// Starts `lost` with an advertised address that is unreachable, and checks that it can be drained.
/// `another` is started to take over its regions.
fn is_drained(mut cluster: Cluster, lost: Node, another: Node) {
    let nobody = format!("127.0.0.1:{}", free_ports(1).expect("a port")[0]);
    let name = "TINYKV_ADVERTISE_ADDR".to_owned();
    let environment = &mut cluster.site(lost).environment;
    environment.push((name, nobody.clone()));
    for node in [lost, another] {
        cluster.start(node).expect("started");
    }
    let listed = |wanted: &dyn Fn(&Value) -> bool| {
        cluster.poll_until(&["store", "list"], |stores| {
            let stores: Value = serde_json::from_str(stores).expect("JSON");
            at(&stores, &nobody).is_some_and(wanted)
        });
    };
    listed(&|store| {
        let from = store["unreachable_from"].as_array();
        store["state"] == "up" && from.is_some_and(|from| !from.is_empty())
    });
    let stores: Value = serde_json::from_str(&cluster.ctl_ok(&["store", "list"])).expect("JSON");
    let id = at(&stores, &nobody).expect("it is listed")["id"].to_string();
    cluster.ctl_ok(&["store", "drain", &id, "--no-wait"]);
    listed(&|store| store["regions"] == 0);
    assert!(cluster.ctl_ok(&["get", "greeting"]).contains("hello"));
    cluster.ctl_ok(&["check"]);
}

#[test]
fn a_store_at_an_unreachable_address_is_drained() {
    let mut cluster = started(5);
    let (before, lost) = (Node::Store(0), Node::Store(3));
    cluster.kill(before).expect("killed");
    let moved = std::fs::rename(cluster.data_dir(before), cluster.data_dir(lost));
    moved.expect("moved");
    is_drained(cluster, lost, Node::Store(4));
}

#[test]
fn a_store_that_advertises_a_wrong_address_is_drained() {
    let mut cluster = started(4);
    cluster.kill(Node::Store(0)).expect("killed");
    is_drained(cluster, Node::Store(0), Node::Store(3));
}
