//! Faults of real networks, on named hosts in network namespaces. Needs root.

mod addresses;
mod coordinators;
mod diagnosis;
mod health;
mod links;
mod manifests;
mod volumes;

use std::time::Duration;

use tinykv_env::Prng;
use tinykv_harness::health::wait_until_healthy;
use tinykv_harness::network::{self, Host, Network};
use tinykv_harness::resp::{Answer, Connection};
use tinykv_harness::{Cluster, Node, http, operator, scenario};

use crate::{binary, metric, within_limit};

/// Timeout for the cluster to reach an expected state.
const PATIENCE: Duration = Duration::from_secs(60);

/// Runs a test on `members` members and three stores. The first store leads the region of `key`, and
/// placement moves no leader by itself.
fn on_hosts(members: usize, test: impl FnOnce(&mut Cluster, &mut Network) + Send) {
    network::within("hosts", |network| {
        let planned = network
            .cluster(binary(), Host::Own, members, 3)
            .expect("a plan");
        let mut cluster = within_limit(scenario::start(planned));
        pin_leaders(&cluster);
        lead(&cluster, "key", 0);
        test(&mut cluster, network);
    });
}

fn pin_leaders(cluster: &Cluster) {
    cluster.ctl_ok(&["config", "set", "leader_difference_max", "1000"]);
    cluster.ctl_ok(&["config", "set", "hot_limit", "0"]);
}

fn id_of(cluster: &Cluster, store: usize) -> u64 {
    let list = cluster.json("store list");
    let found = list
        .as_array()
        .expect("a list")
        .iter()
        .find(|it| it["address"] == cluster.address(Node::Store(store)));
    found
        .and_then(|it| it["id"].as_u64())
        .expect("the store has joined")
}

fn lead(cluster: &Cluster, key: &str, store: usize) {
    within_limit(operator::transfer_leader(
        &cluster.placements(),
        key,
        id_of(cluster, store),
        PATIENCE,
    ));
}

fn lead_placement(cluster: &Cluster, name: &str) {
    cluster.poll_until(&["member", "leader", "transfer", name], |_| true);
}

fn connect(cluster: &Cluster, store: usize) -> Connection {
    Connection::open(&cluster.resp()[store]).expect("a connection")
}

fn redis(cluster: &Cluster, store: usize, line: &str) -> Answer {
    connect(cluster, store)
        .call(&Vec::from_iter(line.split(' ')))
        .expect(line)
}

/// Returns the status code of a store's page.
fn page(cluster: &Cluster, store: usize, path: &str) -> u16 {
    within_limit(http::get_with_status(
        cluster.address(Node::Store(store)),
        path,
    ))
    .0
}

fn until_ready(cluster: &Cluster, node: Node) {
    let ready = wait_until_healthy(cluster.address(node), PATIENCE);
    within_limit(async { ready.await.map_err(|problem| problem + &cluster.logs()) });
}

/// Polls a condition until it holds.
#[track_caller]
fn until(cluster: &Cluster, mut holds: impl FnMut() -> bool) {
    let begin = tokio::time::Instant::now();
    while !holds() {
        tinykv_harness::pause_between_polls();
        assert!(begin.elapsed() < PATIENCE, "{}", cluster.logs());
    }
}

fn random_value(bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    Prng::new(1).fill(&mut value);
    value
}

/// Writes a value that cannot be compressed, through the first store.
fn set_random(cluster: &Cluster, key: &str, bytes: usize) {
    let value = random_value(bytes);
    let mut connection = connect(cluster, 0);
    connection
        .send(&tinykv_harness::resp::command(&[
            b"SET",
            key.as_bytes(),
            &value,
        ]))
        .expect("sent");
    assert_eq!(
        connection.read().expect("an answer"),
        Answer::ok(),
        "{}",
        cluster.logs()
    );
}
