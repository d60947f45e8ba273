//! Tests Redis commands at stores that do not lead their keys.

use std::thread;

use tinykv_harness::layout::Layout;
use tinykv_harness::{Cluster, Node, bench, scenario};

use super::resp_units::Client;
use crate::{binary, metric, within_limit};

const KEYS: u64 = 3_000;

#[test]
fn followers_answer_reads_in_order_and_stale_only_on_request() {
    let planned = Cluster::new(binary(), 1, 3).expect("a plan");
    let (mut cluster, layout) = within_limit(async {
        let cluster = scenario::start(planned).await?;
        let mut layout = Layout::new(&cluster, KEYS, bench::key).await?;
        layout.split_into(3).await?;
        Ok((cluster, layout))
    });
    let mut clients = [0, 1, 2].map(|store| Client::open(&cluster, store));
    reads_see_earlier_writes(&mut clients);
    expiries_apply(&mut clients);
    long_replies_arrive(&mut clients);
    pipelines_keep_their_order(&mut clients);

    let (follower, key) = (&mut clients[1], bench::key(0));
    follower.check(
        "CLIENT MAX-STALENESS -1; CLIENT MAX-STALENESS 60000",
        "ERR; OK",
    );
    // A follower leaves reads to its leader until it has applied an answer of the current term.
    let reads = format!("HGET {key} field; GET {key}s");
    let served = || metric(&cluster, 1, "tinykv_store_follower_reads_total");
    assert!((0..1_000).any(|_| {
        within_limit(layout.restore_leaders());
        let before = served();
        follower.check(&reads, "29; 29");
        served() == before + 2
    }));
    // The leader dies last. Otherwise the others could begin a new term, which voids that answer.
    for store in [2, 0] {
        cluster.kill(Node::Store(store)).expect("it runs");
    }
    follower.check(&reads, "29; 29");
}

fn reads_see_earlier_writes(clients: &mut [Client; 3]) {
    let key = bench::key(0);
    for round in 0..30 {
        let replies = clients[round % 3].ask(&format!(
            "HLEN {key}; HSET {key} field {round}; HGET {key} field; SET {key}s {round}; GET {key}s"
        ));
        let (before, added) = (round.min(1), 1 - round.min(1));
        assert_eq!(replies, format!("{before}; {added}; {round}; OK; {round}"));
        for client in &mut *clients {
            client.check(
                &format!("HGET {key} field; PING; GET {key}s; LLEN {key}; GET {key}; HLEN {key}"),
                &format!("{round}; PONG; {round}; WRONGTYPE; WRONGTYPE; 1"),
            );
        }
    }
}

fn expiries_apply(clients: &mut [Client; 3]) {
    for (first, expire) in [
        (0, "PEXPIRE h 30"),
        (1, "HPEXPIRE h 30 FIELDS 1 a"),
        (2, "PEXPIRE h 30"),
    ] {
        clients[0].ask(&format!("HSET h a 1 b 2; {expire}"));
        assert!((0..100_000).any(|_| clients[first].ask("HGET h a") == "nil"));
        for client in &mut *clients {
            client.check("HEXISTS h a", "0");
        }
    }
}

/// The replies outgrow first the shortcut for reads, and then the stream between stores.
fn long_replies_arrive(clients: &mut [Client; 3]) {
    let element = "x".repeat(50_000);
    clients[0].ask(&vec![format!("RPUSH list {element}"); 40].join("; "));
    for client in clients {
        for count in [1, 4, 40] {
            let reply = client.ask(&format!("LRANGE list 0 {}; LLEN list", count - 1));
            assert!(reply == format!("[{}]; 40", vec![element.as_str(); count].join(" ")));
        }
    }
}

/// A writer raises three counters in one order, and the readers ask in the other.
fn pipelines_keep_their_order([writer, readers @ ..]: &mut [Client; 3]) {
    let keys = [1, KEYS / 2, KEYS - 1].map(bench::key);
    let raise = keys
        .each_ref()
        .map(|key| format!("LPUSH {key} x"))
        .join("; ");
    let read = Vec::from_iter(keys.iter().rev().map(|key| format!("LLEN {key}"))).join("; ");
    thread::scope(|scope| {
        let writes = scope.spawn(|| (0..50).for_each(|_| drop(writer.ask(&raise))));
        while !writes.is_finished() {
            for reader in &mut *readers {
                let replies = reader.ask(&read);
                let counts = replies
                    .split("; ")
                    .map(|it| it.parse::<u32>().expect("a count"));
                assert!(counts.is_sorted(), "{replies}");
            }
        }
    });
}
