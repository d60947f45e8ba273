//! Tests publish and subscribe across stores (U5).

use std::io::ErrorKind;
use std::time::Duration;

use nix::sys::signal::Signal;
use tinykv_harness::health::{wait_until_healthy, wait_until_replicated};
use tinykv_harness::resp::{Answer, Connection, command};
use tinykv_harness::{Cluster, Node, ProcessConfig, free_ports, http, scenario};

use crate::{TIME_LIMIT, binary, within_limit};

const PASSED_OVER: &str = "tinykv_pubsub_stores_passed_over";

#[test]
fn messages_reach_all_stores_in_order_and_after_their_commit() {
    let cluster = three_stores();
    let mut publisher = connect(&cluster, 0);
    assert_eq!(
        call(&mut publisher, "publish news early"),
        Answer::Integer(0)
    );
    let mut subscribers = [0, 1, 2].map(|store| subscribe(&cluster, store, "subscribe news"));
    let mut by_pattern = [1, 2].map(|store| subscribe(&cluster, store, "psubscribe n*s"));
    let mut by_shard = subscribe(&cluster, 2, "ssubscribe news");

    let count = |count| Answer::Array(vec![Answer::bulk("news"), Answer::Integer(count)]);
    for (line, expected) in [
        ("pubsub channels", strings("news")),
        ("pubsub channels x*", strings("")),
        ("pubsub shardchannels", strings("news")),
        ("pubsub numsub news", count(3)),
        ("pubsub shardnumsub news", count(1)),
        ("pubsub numpat", Answer::Integer(1)),
        ("spublish news sharded", Answer::Integer(1)),
    ] {
        assert_eq!(call(&mut publisher, line), expected, "{line}");
    }
    assert_push(&mut by_shard, "smessage news sharded");

    let publish = |number: u32| command(&[b"publish", b"news", number.to_string().as_bytes()]);
    let pipeline: Vec<u8> = (0..500).flat_map(publish).collect();
    publisher.send(&pipeline).expect("sent");
    for number in 0..500 {
        assert_eq!(publisher.read().expect("a count"), Answer::Integer(5));
        for subscriber in &mut subscribers {
            assert_push(subscriber, &format!("message news {number}"));
        }
        for subscriber in &mut by_pattern {
            assert_push(subscriber, &format!("pmessage n*s news {number}"));
        }
    }
    check_messages_of_units(&cluster, &mut subscribers[1]);
}

fn check_messages_of_units(cluster: &Cluster, subscriber: &mut Connection) {
    let (mut writer, mut reader) = (connect(cluster, 0), connect(cluster, 2));
    for line in ["watch a", "multi", "publish news aborted"] {
        call(&mut writer, line);
    }
    assert_eq!(call(&mut reader, "set a changed"), Answer::ok());
    assert_eq!(call(&mut writer, "exec"), Answer::Null);

    // The keys `a` and `z` are in different regions, so these units are evaluated more than once.
    let script = b"redis.call('publish', 'news', ARGV[1]) redis.call('mset', 'a', 0, 'z', ARGV[1])";
    for number in 0..10 {
        let value = number.to_string();
        let unit = match number % 2 {
            0 => command(&[b"eval", script, b"0", value.as_bytes()]),
            _ => format!("multi\r\npublish news {value}\r\nmset a 0 z {value}\r\nexec\r\n").into(),
        };
        writer.send(&unit).expect("sent");
        assert_push(subscriber, &format!("message news {value}"));
        assert_eq!(call(&mut reader, "get z"), Answer::bulk(value));
    }
}

#[test]
fn a_paused_store_is_skipped_and_a_gap_closes_its_subscribers() {
    let mut cluster = three_stores();
    let [mut running, mut paused] =
        [1, 2].map(|store| subscribe(&cluster, store, "subscribe news"));
    let (mut publisher, mut bystander) = (connect(&cluster, 0), connect(&cluster, 2));
    cluster
        .signal(Node::Store(2), Signal::SIGSTOP)
        .expect("it runs");
    until_metric(&cluster, 0, "tinykv_pubsub_published_total 0");
    assert_eq!(call(&mut publisher, "publish other 0"), Answer::Integer(0));
    until_metric(&cluster, 0, &format!("{PASSED_OVER} 1"));
    // Together these exceed what is kept for a silent store.
    let payload = "x".repeat(64 << 10);
    for _ in 0..20 {
        let count = call(&mut publisher, &format!("publish news {payload}"));
        assert_eq!(count, Answer::Integer(1));
        assert_push(&mut running, &format!("message news {payload}"));
    }

    cluster
        .signal(Node::Store(2), Signal::SIGCONT)
        .expect("it runs");
    assert_eq!(count_until_closed(&mut paused), 0);
    until_metric(
        &cluster,
        2,
        r#"tinykv_pubsub_subscribers_closed_total{reason="gap"} 1"#,
    );
    assert_eq!(call(&mut bystander, "echo open"), Answer::bulk("open"));
    // The reply follows the store's answers to all earlier messages.
    until_metric(&cluster, 0, &format!("{PASSED_OVER} 0"));
    assert_eq!(call(&mut publisher, "publish other 1"), Answer::Integer(0));
    let mut resumed = subscribe(&cluster, 2, "subscribe news");
    assert_reaches(&mut publisher, &mut [&mut running, &mut resumed]);
}

#[test]
fn stores_join_and_restart_also_while_placement_is_down() {
    let mut ports = free_ports(8).expect("ports").into_iter();
    let mut address = || format!("127.0.0.1:{}", ports.next().expect("enough"));
    let [member, stores @ ..] = [false, true, true, true, false].map(|has_resp| ProcessConfig {
        address: address(),
        resp: has_resp.then(&mut address),
        ..ProcessConfig::default()
    });
    let planned = Cluster::at(binary(), &std::env::temp_dir(), vec![member], stores.into());
    let mut cluster = planned.expect("a plan");
    for node in [
        Node::Placement(0),
        Node::Store(0),
        Node::Store(1),
        Node::Store(3),
    ] {
        cluster.start(node).expect("it starts");
    }
    within_limit(wait_until_replicated(&cluster.placements(), 3, TIME_LIMIT));
    let mut publisher = connect(&cluster, 0);
    let mut steady = subscribe(&cluster, 1, "subscribe news");
    assert_reaches(&mut publisher, &mut [&mut steady]);
    // The store without a Redis port does not count as silent.
    until_metric(&cluster, 0, &format!("{PASSED_OVER} 0"));

    cluster.start(Node::Store(2)).expect("it starts");
    within_limit(wait_until_healthy(
        cluster.address(Node::Store(2)),
        TIME_LIMIT,
    ));
    // A new store offers these commands once it has learned the cluster's version.
    let mut probe = connect(&cluster, 2);
    until(async || call(&mut probe, "llen a") == Answer::Integer(0));
    let mut joined = subscribe(&cluster, 2, "subscribe news");
    assert_reaches(&mut publisher, &mut [&mut steady, &mut joined]);

    cluster.kill(Node::Placement(0)).expect("it ends");
    cluster.kill(Node::Store(2)).expect("it ends");
    assert_reaches(&mut publisher, &mut [&mut steady]);
    cluster.start(Node::Store(2)).expect("it starts");
    until_metric(&cluster, 2, "tinykv_pubsub_channels 0");
    let mut restarted = subscribe(&cluster, 2, "subscribe news");
    assert_reaches(&mut publisher, &mut [&mut steady, &mut restarted]);
    assert_reaches(
        &mut connect(&cluster, 2),
        &mut [&mut steady, &mut restarted],
    );
}

#[test]
fn only_the_subscriber_that_never_reads_is_disconnected() {
    let cluster = three_stores();
    let [mut reading, mut stuck] = [1, 1].map(|store| subscribe(&cluster, store, "subscribe news"));
    let (mut publisher, payload) = (connect(&cluster, 0), "x".repeat(512 << 10));
    let push = strings(&format!("message news {payload}"));
    let published = (1..200).find(|_| {
        let count = publisher
            .call(&["publish", "news", &payload])
            .expect("a count");
        assert!(reading.read().expect("a message") == push);
        count == Answer::Integer(1)
    });
    let published = published.expect("the limit is far below 100 MiB");
    until_metric(
        &cluster,
        1,
        r#"tinykv_pubsub_subscribers_closed_total{reason="unread"} 1"#,
    );
    until_metric(&cluster, 1, "tinykv_pubsub_unread_bytes 0");
    assert!(count_until_closed(&mut stuck) < published);
    assert_reaches(&mut publisher, &mut [&mut reading]);
}

pub(super) fn three_stores() -> Cluster {
    within_limit(scenario::start(
        Cluster::new(binary(), 1, 3).expect("a plan"),
    ))
}

pub(super) fn connect(cluster: &Cluster, store: usize) -> Connection {
    Connection::open(&cluster.resp()[store]).expect("it listens")
}

pub(super) fn call(connection: &mut Connection, line: &str) -> Answer {
    let words: Vec<&str> = line.split(' ').collect();
    connection.call(&words).expect("a reply")
}

pub(super) fn strings(line: &str) -> Answer {
    Answer::Array(line.split_terminator(' ').map(Answer::bulk).collect())
}

/// Opens a connection with one subscription.
#[track_caller]
pub(super) fn subscribe(cluster: &Cluster, store: usize, line: &str) -> Connection {
    let mut connection = connect(cluster, store);
    let confirmation = line
        .split(' ')
        .map(Answer::bulk)
        .chain([Answer::Integer(1)]);
    assert_eq!(
        call(&mut connection, line),
        Answer::Array(confirmation.collect())
    );
    connection
}

#[track_caller]
pub(super) fn assert_push(subscriber: &mut Connection, line: &str) {
    assert_eq!(subscriber.read().expect("a push"), strings(line));
}

/// Asserts that a message reaches exactly these subscribers.
#[track_caller]
fn assert_reaches(publisher: &mut Connection, subscribers: &mut [&mut Connection]) {
    let number = std::panic::Location::caller().line();
    let count = call(publisher, &format!("publish news {number}"));
    assert_eq!(count, Answer::Integer(subscribers.len() as i64));
    for subscriber in subscribers {
        assert_push(subscriber, &format!("message news {number}"));
    }
}

/// Returns the number of pushes that arrive before the server closes the connection.
pub(super) fn count_until_closed(subscriber: &mut Connection) -> usize {
    let mut count = 0;
    loop {
        match subscriber.read().map_err(|error| error.kind()) {
            Ok(_) => count += 1,
            Err(ErrorKind::UnexpectedEof | ErrorKind::ConnectionReset) => return count,
            Err(other) => panic!("the connection stayed open: {other}"),
        }
    }
}

/// Waits until a store's metrics have this line.
pub(super) fn until_metric(cluster: &Cluster, store: usize, line: &str) {
    println!("waiting for {line} on store {store}");
    let address = cluster.address(Node::Store(store));
    let has_line = |page: String| page.lines().any(|it| it == line);
    until(async || http::get(address, "/metrics").await.is_ok_and(has_line));
}

pub(super) fn until(mut holds: impl AsyncFnMut() -> bool) {
    within_limit(async {
        let mut poll = tokio::time::interval(Duration::from_millis(50));
        while !holds().await {
            poll.tick().await;
        }
        Ok(())
    });
}
