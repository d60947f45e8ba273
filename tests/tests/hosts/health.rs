//! The health pages, and stores without placement.

use super::*;

#[test]
fn a_store_that_is_cut_off_is_live_but_not_ready() {
    on_hosts(1, |cluster, network| {
        for store in 0..3 {
            until_ready(cluster, Node::Store(store));
        }
        for other in [0, 1] {
            network.separate(Node::Store(2), Node::Store(other));
        }
        until(cluster, || page(cluster, 2, "/readyz") == 503);
        assert_eq!(
            ["/livez", "/health"].map(|it| page(cluster, 2, it)),
            [200, 503]
        );
        assert_eq!([0, 1].map(|it| page(cluster, it, "/readyz")), [200; 2]);
        network.heal();
        until_ready(cluster, Node::Store(2));
    });
}

#[test]
fn a_store_is_ready_only_after_catching_up() {
    on_hosts(1, |cluster, network| {
        let third = Node::Store(2);
        within_limit(scenario::stop(cluster, third));
        // One entry, which takes four seconds.
        set_random(cluster, "key", 5_000_000);
        network.limit_bandwidth(Host::Own(third), 10);
        let begin = tokio::time::Instant::now();
        cluster.start(third).expect("started");
        until_ready(cluster, third);
        assert!(
            begin.elapsed() >= Duration::from_secs(4),
            "{}",
            cluster.logs()
        );
    });
}

#[test]
fn stores_restart_and_serve_without_placement() {
    on_hosts(1, |cluster, network| {
        assert_eq!(redis(cluster, 0, "HSET key field 1"), Answer::Integer(1));
        assert_eq!(redis(cluster, 0, "SET session alive EX 1000"), Answer::ok());
        cluster.kill(Node::Placement(0)).expect("killed");
        for store in 0..3 {
            within_limit(scenario::restart_with_new_ip(
                cluster,
                network,
                Node::Store(store),
            ));
        }
        for (store, count) in (0..3).zip(1..) {
            assert_eq!(
                redis(cluster, store, "HGET key field"),
                Answer::bulk(count.to_string())
            );
            assert_eq!(
                redis(cluster, store, "HINCRBY key field 1"),
                Answer::Integer(count + 1)
            );
            assert_eq!(
                redis(cluster, store, "GETEX session EX 2000"),
                Answer::bulk("alive")
            );
        }

        // Now no store keeps placement's time.
        cluster.kill_all().expect("killed");
        for store in 0..3 {
            cluster.start(Node::Store(store)).expect("started");
        }
        until_ready(cluster, Node::Store(0));
        assert_eq!(redis(cluster, 0, "HINCRBY key field 1"), Answer::Integer(5));
    });
}

#[test]
fn placements_leader_stays_ready_between_its_leases() {
    on_hosts(3, |cluster, network| {
        lead_placement(cluster, "placement-1");
        until_ready(cluster, Node::Placement(0));
        network.set_round_trip(Duration::from_millis(270));
        let begin = tokio::time::Instant::now();
        while begin.elapsed() < Duration::from_secs(1) {
            let answer = within_limit(http::get_with_status(
                cluster.address(Node::Placement(0)),
                "/readyz",
            ));
            assert_eq!(answer.0, 200, "{answer:?}");
        }
    });
}
