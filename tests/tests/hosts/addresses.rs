//! Addresses that change, are reused, or take long to look up.

use tinykv_harness::packages::Packages;
use tinykv_harness::skip;

use super::*;

#[test]
fn another_cluster_at_a_known_address_gets_no_call() {
    on_hosts(1, |cluster, network| {
        let first = Node::Store(0);
        assert_eq!(redis(cluster, 1, "SET key own"), Answer::ok());
        let mut other = network
            .cluster(binary(), Host::Neighbour, 1, 1)
            .expect("a plan");
        within_limit(scenario::stop(cluster, first));
        network
            .reassign(Host::Own(first), Host::Neighbour(first))
            .expect("an address");
        other.start_stores(1);
        other.ctl_ok(&["put", "key", "other"]);

        assert_eq!(redis(cluster, 1, "GET key"), Answer::bulk("own"));
        assert_eq!(redis(cluster, 1, "SET order paid"), Answer::ok());
        assert_eq!(redis(cluster, 2, "GET order"), Answer::bulk("paid"));
        assert_eq!(
            redis(&other, 0, "MGET key order"),
            Answer::Array(vec![Answer::bulk("other"), Answer::Null])
        );
    });
}

#[test]
fn a_new_client_ignores_another_cluster_at_the_first_members_address() {
    on_hosts(3, |cluster, network| {
        let first = Node::Placement(0);
        let mut other = network
            .cluster(binary(), Host::Neighbour, 1, 1)
            .expect("a plan");
        within_limit(scenario::stop(cluster, first));
        network
            .reassign(Host::Own(first), Host::Neighbour(first))
            .expect("an address");
        other.start_stores(1);
        other.ctl_ok(&["put", "key", "other"]);

        cluster.ctl_ok(&["put", "order", "paid"]);
        assert_eq!(redis(cluster, 1, "GET order"), Answer::bulk("paid"));
        assert_eq!(redis(&other, 0, "GET order"), Answer::Null);
    });
}

#[test]
fn two_stores_exchange_their_addresses() {
    on_hosts(1, |cluster, _| {
        assert_eq!(redis(cluster, 2, "SET key 1"), Answer::ok());
        let (ids, pair) = ([0, 1].map(|it| id_of(cluster, it)), [0, 1].map(Node::Store));
        for node in pair {
            cluster.kill(node).expect("killed");
        }
        let [first, second] = pair.map(|it| cluster.data_dir(it));
        let spare = &*cluster.log_dir().join("spare");
        for (from, to) in [(first, spare), (second, first), (spare, second)] {
            std::fs::rename(from, to).expect("moved");
        }
        cluster.start_all().expect("started");
        cluster.poll_until(&["status"], |_| true);
        assert_eq!(redis(cluster, 2, "INCR key"), Answer::Integer(2));
        assert_eq!([1, 0].map(|it| id_of(cluster, it)), ids);
    });
}

#[test]
fn members_find_a_leader_that_returns_with_a_new_ip() {
    on_hosts(3, |cluster, network| {
        let addresses = cluster.placements();
        let followers_answer = || {
            addresses[1..].iter().all(|address| {
                let put = std::process::Command::new(binary())
                    .args(["-u", address, "put", "key", "1"])
                    .output();
                put.expect("it runs").status.success()
            })
        };
        lead_placement(cluster, "placement-1");
        until(cluster, followers_answer);
        network.unplug(Host::Own(Node::Placement(0)));
        cluster.kill(Node::Placement(0)).expect("killed");
        network
            .assign_new_ip(Host::Own(Node::Placement(0)))
            .expect("an address");
        cluster.start_all().expect("started");
        lead_placement(cluster, "placement-1");
        until(cluster, followers_answer);
    });
}

#[test]
fn stores_find_each_other_with_look_ups_of_five_seconds() {
    on_hosts(1, |cluster, network| {
        let mut connection = connect(cluster, 0);
        network.set_look_up_time(Duration::from_secs(5));
        for node in [1, 2].map(Node::Store) {
            cluster.kill(node).expect("killed");
            network.assign_new_ip(Host::Own(node)).expect("an address");
        }
        cluster.start_all().expect("started");
        until(cluster, || {
            connection.call(&["SET", "key", "1"]).expect("an answer") == Answer::ok()
        });
    });
}

#[test]
fn commands_succeed_with_slow_look_ups_and_long_round_trips() {
    on_hosts(1, |cluster, network| {
        lead(cluster, "key", 1);
        network.set_look_up_time(Duration::from_secs(5));
        network.set_round_trip(Duration::from_millis(300));
        cluster.ctl_ok(&["put", "key", "1"]);
    });
}

#[test]
fn no_call_fails_while_every_process_restarts_with_a_new_ip() {
    let packages = match Packages::of_this_machine(2_000) {
        Ok(packages) => packages,
        Err(reason) => return skip("restarts", &reason),
    };
    network::within("hosts", |network| {
        network.set_round_trip(Duration::from_millis(30));
        let report = within_limit(scenario::restarts(binary(), network, &packages));
        assert!(
            report.restart_ms.len() == 8 && report.changes > 0,
            "{report:?}"
        );
    });
}
