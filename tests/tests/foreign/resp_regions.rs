//! Tests commands and pipelines over regions of which the connected store has only some.

use tinykv_harness::operator::split;
use tinykv_harness::{Cluster, Node};

use super::SPLIT_LIMIT;
use super::resp_units::Client;
use crate::{binary, metric, within_limit};

/// Number of keys in a command that is too long for a turn, and for one request of a transaction.
const MANY_KEYS: usize = 5_000;

/// Each region has one replica. The second store has that of the keys from `k` to `m`.
#[test]
fn commands_span_stores_and_a_dead_one_fails_only_its_own() {
    let mut cluster = Cluster::new(binary(), 1, 2).expect("a plan");
    cluster.start_stores(1);
    cluster.json("config set replica_count 1");
    cluster.start(Node::Store(1)).expect("started");
    cluster.poll_until(&["store", "list"], |list| {
        list.matches(r#""state": "up""#).count() == 2
    });
    within_limit(split(&cluster.placements(), &["k", "m"], SPLIT_LIMIT));
    for (key, store) in [("a", 0), ("k", 1), ("m", 0)] {
        let address = cluster.address(Node::Store(store));
        cluster.json(&format!("region move --raw {key} --to {address} --wait"));
    }
    let mut client = Client::open(&cluster, 0);
    reads_write_no_entry(&cluster, &mut client);
    long_commands_are_served(&mut client);

    cluster.kill(Node::Store(1)).expect("killed");
    let commands = ["INCR a:n; GET k; INCR m:n; MSET a 0 k 0; INCR k:n"; 20];
    let replies = (1..=20).map(|it| format!("{it}; TRYAGAIN; {it}; TRYAGAIN; TRYAGAIN"));
    client.check(&commands.join("; "), &Vec::from_iter(replies).join("; "));
    client.check("MGET a m", "[1 3]");
}

fn reads_write_no_entry(cluster: &Cluster, client: &mut Client) {
    client.check(
        "MSET a 1 k 2 m 3; HSET k:h f 4; SADD a:s 5 6; SADD k:s 6",
        "OK; 1; 2; 1",
    );
    let pipeline = ["GET a; HGET k:h f; GET m"; 10].join("; ");
    let writes = || {
        let name = r#"tinykv_store_calls_total{call="Write""#;
        metric(cluster, 0, name) + metric(cluster, 1, name)
    };
    // The first attempts may meet the locks of the `MSET`, or the removal of its record.
    assert!((0..20).any(|_| {
        let before = writes();
        client.check(
            "MGET m none k k:h a; EXISTS a k k:h none k; SINTER a:s k:s",
            "[3 nil 2 nil 1]; 4; [6]",
        );
        client.check(&pipeline, &["1; 4; 3"; 10].join("; "));
        writes() == before
    }));
}

fn long_commands_are_served(client: &mut Client) {
    let keys = Vec::from_iter((0..MANY_KEYS).map(|it| format!("{}{it}", ["a", "k"][it % 2])));
    let (pairs, list) = (keys.join(" 7 "), keys.join(" "));
    let values = vec!["7"; MANY_KEYS].join(" ");
    client.check(
        &format!("MSET {pairs} 7; MGET {list}; UNLINK {list}; EXISTS {list}"),
        &format!("OK; [{values}]; {MANY_KEYS}; 0"),
    );
}
