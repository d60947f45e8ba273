//! Placement relieves stores that lack space or processor time, and refuses plans that cannot work.

use std::time::Duration;

use nix::sys::signal::Signal;
use tinykv_harness::{Cluster, Node, health, scenario};

use super::{MIB, on_disks, output, pairs, planned, store_field, wait_until, with_client};
use crate::within_limit;

#[test]
fn a_drain_needs_room_and_a_full_store_is_relieved() {
    let Some((cluster, disks)) = on_disks(4, "placement on small disks") else {
        return;
    };
    cluster.json("region split k/000256 k/000512 k/000768 k/001024 k/001280 --wait");
    cluster.json("region scatter --all --wait");
    with_client(&cluster, async |it| it.batch_put(pairs("k/", 6)).await);
    let fullest = || {
        (0..4)
            .max_by_key(|it| store_field(&cluster, *it, "live_bytes"))
            .expect("four stores")
    };
    let all = |field| [0, 1, 2, 3].map(|it| store_field(&cluster, it, field));
    wait_until(&cluster, || {
        // A move that began while there was room frees space later.
        let is_settled = all("available_bytes").iter().all(|it| *it < 129 * MIB)
            && cluster.json("operator list") == serde_json::json!([])
            && all("used_bytes").iter().sum::<u64>() < 19 * MIB;
        disks
            .iter()
            .for_each(|it| it.leave_free(128 * MIB + MIB / 2));
        is_settled
            && all("available_bytes").iter().all(|it| *it < 129 * MIB)
            && output(&cluster, "doctor").contains("is lost, the new replicas need")
    });
    let store = fullest();
    let address = cluster.address(Node::Store(store));
    wait_until(&cluster, || {
        !cluster
            .ctl(&["store", "drain", address, "--dry-run"])
            .status
            .success()
    });
    for plan in [
        &format!("store drain {address}"),
        "config set replica_count 5",
    ] {
        cluster.assert_refused(plan, "have room for 0 MiB");
    }

    for (number, disk) in disks.iter().enumerate() {
        disk.leave_free(if number == store { 100 } else { 1_000 } * MIB);
    }
    wait_until(&cluster, || {
        store_field(&cluster, store, "live_bytes") < MIB / 2
    });
    assert!(
        cluster
            .ctl_ok(&["operator", "list", "--ended"])
            .contains("low-space")
    );
}

#[test]
fn a_drain_that_labels_block_is_refused_or_reported() {
    let mut cluster = within_limit(scenario::start(planned(4)));
    let stores = cluster.stores();
    let label = |cluster: &Cluster, store: usize, zone: &str| {
        cluster.json(&format!("store label {} zone={zone}", stores[store]))
    };
    for (store, zone) in ["a", "a", "b", "c"].into_iter().enumerate() {
        label(&cluster, store, zone);
    }
    cluster.json("config set isolation_level zone");
    wait_until(&cluster, || {
        [2, 3]
            .iter()
            .all(|it| store_field(&cluster, *it, "regions") == 6)
            && cluster.json("operator list") == serde_json::json!([])
    });
    let drain = format!("store drain {} --no-wait", stores[3]);
    cluster.assert_refused(&drain, "allow no store for 6 of the new replicas");

    // The drain cannot finish early, because one of its targets is away.
    let away = usize::from(store_field(&cluster, 0, "regions") > 3);
    cluster.kill(Node::Store(away)).expect("killed");
    cluster.poll_until(&["store", "list"], |it| it.contains("disconnected"));
    label(&cluster, away, "d");
    cluster.json(&drain);
    label(&cluster, away, "a");
    for command in ["status", "doctor"] {
        assert!(
            output(&cluster, command).contains("cannot finish: isolation_level"),
            "{command}"
        );
    }
    cluster.json(&format!("store cancel-drain {}", stores[3]));
    assert!(!output(&cluster, "status").contains("cannot finish"));
}

#[test]
fn a_store_that_is_paused_most_of_the_time_gives_up_its_leaders() {
    let mut cluster = within_limit(scenario::start(planned(3)));
    let store = (0..3)
        .max_by_key(|it| store_field(&cluster, *it, "leaders"))
        .expect("three stores");
    let placements = cluster.placements();
    within_limit(async {
        let mut cycles = tokio::time::interval(Duration::from_millis(200));
        loop {
            cluster
                .signal(Node::Store(store), Signal::SIGSTOP)
                .expect("paused");
            let overview = health::overview(&placements).await.unwrap_or_default();
            cycles.tick().await;
            cluster
                .signal(Node::Store(store), Signal::SIGCONT)
                .expect("resumed");
            if overview
                .stores
                .iter()
                .any(|it| it.starved_us.is_some() && it.leaders == 0)
            {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    });
    assert!(output(&cluster, "status").contains("for a processor"));
}
