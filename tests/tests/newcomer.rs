//! Tests a store that joins after the others have looked up the cluster's addresses.

use std::time::Duration;

use serde_json::Value;
use tinykv_harness::resp::{Answer, Connection};
use tinykv_harness::{Cluster, Node, scenario};
use tokio::time::Instant;

use crate::{binary, within_limit};

/// Timeout for the election and the first write after it.
const ELECTION_LIMIT: Duration = Duration::from_secs(60);

/// Followers talk only to their leader, so the two have had no connection before they must vote.
#[test]
fn an_older_follower_and_a_newcomer_elect_a_leader_without_placement() {
    let mut cluster = Cluster::new(binary(), 1, 3).expect("a plan");
    cluster.start(Node::Placement(0)).expect("started");
    for store in 0..3 {
        cluster.start(Node::Store(store)).expect("started");
        cluster.poll_until(&["store", "list"], |list| {
            let stores: Vec<Value> = serde_json::from_str(list).expect("JSON");
            stores.iter().filter(|it| it["regions"] != 0).count() > store
        });
    }
    within_limit(scenario::wait(&mut cluster));
    for node in [Node::Placement(0), Node::Store(0)] {
        cluster.kill(node).expect("killed");
    }

    let mut older = Connection::open(&cluster.resp()[1]).expect("a server");
    let deadline = Instant::now() + ELECTION_LIMIT;
    while let Answer::Error(error) = older.call(&["SET", "key", "value"]).expect("a reply") {
        assert!(Instant::now() < deadline, "{error}\n{}", cluster.logs());
    }
    for address in &cluster.resp()[1..] {
        let read = Connection::open(address).and_then(|mut it| it.call(&["GET", "key"]));
        assert_eq!(read.expect("a reply"), Answer::bulk("value"));
    }
}
