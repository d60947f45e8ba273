//! Stores that are silent or replaced while their regions change (D9, M10).

use nix::sys::signal::Signal;
use tinykv_harness::operator;

use super::*;

#[test]
fn a_lower_replica_count_leaves_every_region_a_running_majority() {
    let (mut site, keys) = (Deployment::planned(1, 3), ["a", "b", "c", "d", "e", "f"]);
    // The first store keeps all leaders, so placement chooses between the other two.
    site.0.start_stores(1);
    site.run("config set leader_difference_max 1000");
    site.0.start_stores(3);
    within_limit(operator::split(&site.0.placements(), &keys, PATIENCE));
    site.0
        .signal(Node::Store(2), Signal::SIGSTOP)
        .expect("paused");
    site.run("config set replica_count 1");
    site.until_reported("disconnected");
    for key in keys {
        site.run(&format!("put {key} value"));
    }
}

#[test]
fn old_volumes_that_hide_two_replacements_lose_no_write() {
    let (mut site, pair) = (Deployment::running(1, 3), [1, 2].map(Node::Store));
    site.run("put key old");
    for store in pair {
        site.unmount(store, &format!("old {store:?}"));
        site.start(&[store]);
        site.until_readiness(store, 200, "");
    }
    site.kill(&[Node::Store(0)]);
    site.run("put key new");

    for store in pair {
        site.snapshot(store, &format!("new {store:?}"));
        site.mount(store, &format!("old {store:?}"));
    }
    site.0.start_all().expect("started");
    site.until_reported("no majority");
    for store in pair {
        site.mount(store, &format!("new {store:?}"));
    }
    site.start(&pair);
    site.run("status");
    assert_eq!(site.get("key"), "new");
}
