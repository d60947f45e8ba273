//! Tests that Sentinel and cluster-mode clients find another store.

use std::process::Command;
use std::time::Duration;

use nix::sys::signal::Signal;
use tinykv_harness::health::wait_until_healthy;
use tinykv_harness::resp::{Answer, Connection};
use tinykv_harness::scenario::Application::{Bullmq, Ioredis, Php, RedisPy, Ruby, RubyCluster};
use tinykv_harness::scenario::{self, JobQueue, Outage, agreed_primary};
use tinykv_harness::{Cluster, Node};

use super::skip;
use crate::{binary, within_limit};

#[test]
fn applications_keep_working_when_their_store_stops() {
    let installed = async {
        Ok(JobQueue::Bullmq.is_installed().await && JobQueue::Celery.is_installed().await)
    };
    if !within_limit(installed) {
        return skip("BullMQ, ioredis and redis-py", "not found; run .ci/install");
    }
    let run = scenario::reconnect(binary(), &[Bullmq, Ioredis, RedisPy], &[Outage::Stop]);
    println!("{:?}", within_limit(run));
}

#[test]
fn a_killed_primary_is_replaced_and_announced_without_placement() {
    let planned = Cluster::new(binary(), 1, 3).expect("a plan");
    let mut cluster = within_limit(scenario::start(planned));
    for store in cluster.stores() {
        within_limit(wait_until_healthy(&store, Duration::from_secs(60)));
    }
    let mut ports = cluster.resp().to_vec();
    let mut subscribers = Vec::from_iter(ports.iter().map(|port| {
        let mut subscriber = Connection::open(port).expect("it listens");
        subscriber
            .call(&["SUBSCRIBE", "+switch-master"])
            .expect("a confirmation");
        subscriber
    }));
    let old = within_limit(agreed_primary(&ports));
    for node in [Node::Placement(0), Node::Store(old)] {
        cluster.kill(node).expect("it ends");
    }
    subscribers.remove(old);
    let beginning = format!(
        "mymaster {} 127.0.0.1 ",
        ports.remove(old).replace(':', " ")
    );
    let is_switch = |push| {
        matches!(push, Answer::Array(words)
            if matches!(&words[2], Answer::Bulk(text) if text.starts_with(beginning.as_bytes())))
    };
    for subscriber in &mut subscribers {
        while !is_switch(subscriber.read().expect("an event")) {}
    }
    let new = within_limit(agreed_primary(&ports));
    let mut client = Connection::open(&ports[new]).expect("it listens");
    let mut call = |words: &[&str]| client.call(words).expect("a reply");
    assert_eq!(
        call(&["SENTINEL", "get-master-addr-by-name", "other"]),
        Answer::Null
    );
    assert!(call(&["SENTINEL", "master", "other"]).is_error("ERR No such master"));
    assert!(call(&["CLUSTER", "SLOTS"]).is_error("ERR This instance has cluster support disabled"));
}

#[test]
fn php_and_ruby_find_each_new_primary() {
    let probes = [["php", "--ri", "redis"], ["ruby", "-e", "require 'redis'"]];
    let works = |words: &[&str; 3]| {
        Command::new(words[0])
            .args(&words[1..])
            .output()
            .is_ok_and(|it| it.status.success())
    };
    if !probes.iter().all(works) {
        return skip("phpredis and redis-rb", "not found; run .ci/install");
    }
    let run = scenario::reconnect(
        binary(),
        &[Php, Ruby, RubyCluster],
        &[Outage::Kill, Outage::Stop],
    );
    println!("{:?}", within_limit(run));
}

/// Returns a function that sends a line on one connection, and formats the reply.
fn client(address: &str) -> impl FnMut(&str) -> String + use<> {
    fn text(answer: &Answer) -> String {
        match answer {
            Answer::Array(items) => Vec::from_iter(items.iter().map(text)).join(" "),
            Answer::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
            Answer::Simple(text) | Answer::Error(text) => text.clone(),
            Answer::Integer(number) => number.to_string(),
            other => format!("{other:?}"),
        }
    }
    let mut connection = Connection::open(address).expect("it listens");
    move |line| {
        connection
            .call(&Vec::from_iter(line.split(' ')))
            .map_or("closed".to_owned(), |it| text(&it))
    }
}

#[test]
fn discovery_ports_are_the_listed_sentinels() {
    let (cluster, ports) = within_limit(scenario::start_with_discovery(binary(), &[]));
    let (mut store, mut sentinel) = (
        client(&cluster.resp()[0]),
        client(&format!("127.0.0.1:{}", ports[1])),
    );
    assert!(store("SENTINEL sentinels mymaster").contains(&format!("port {}", ports[1])));
    assert!(store("INFO server").contains("redis_mode:standalone"));
    assert!(sentinel("INFO server").contains("redis_mode:sentinel"));
    sentinel("RESET");
    assert!(sentinel("HELLO 2").contains("mode sentinel"));
    assert_eq!(sentinel("ROLE"), "sentinel mymaster");
    assert!(
        cluster
            .resp()
            .contains(&sentinel("SENTINEL get-master-addr-by-name mymaster").replace(' ', ":"))
    );
    for line in ["SET a 1", "SCAN 0"] {
        assert!(sentinel(line).contains("--resp-addr"));
    }
}

#[test]
fn discovery_ports_and_a_stopping_store_redirect_cluster_clients() {
    let (mut cluster, ports) = within_limit(scenario::start_with_discovery(
        binary(),
        &["--resp-cluster=on"],
    ));
    let old = within_limit(agreed_primary(cluster.resp()));
    let (address, other) = (cluster.resp()[old].clone(), (old + 1) % 3);
    let [mut unnamed, mut ioredis] = [(); 2].map(|()| client(&address));
    let mut spare = client(&format!("127.0.0.1:{}", ports[other]));
    ioredis("CLIENT SETINFO lib-name ioredis");
    assert!(ioredis("CLUSTER SLOTS").starts_with("0 16383 "));
    let slots = unnamed("CLUSTER SLOTS");
    assert!(
        slots.starts_with("0 16381 ") && slots.contains(&format!("127.0.0.1 {}", ports[other])),
        "{slots}"
    );
    assert_eq!(spare("CLUSTER KEYSLOT k10322"), "16383");
    assert_eq!(spare("MSET k10322 1 a 2"), "OK");
    assert_eq!(spare("EVAL return 1 a"), format!("MOVED 15495 {address}"));
    assert_eq!(
        ["DBSIZE", "KEYS *", "SCAN 0"].map(&mut spare),
        ["0", "", "0 "]
    );
    assert_eq!(
        ["DBSIZE", "MGET a k10322"].map(client(&cluster.resp()[other])),
        ["2", "2 1"]
    );

    cluster
        .signal(Node::Store(old), Signal::SIGTERM)
        .expect("it runs");
    // `TOUCH` is queued, so no reply waits for a region that is changing its leader.
    let last_reply = |call: &mut dyn FnMut(&str) -> String| loop {
        let [_, reply, _] = ["MULTI", "TOUCH a", "DISCARD"].map(&mut *call);
        if reply != "QUEUED" {
            break reply;
        }
    };
    let moved = last_reply(&mut unnamed);
    let new = moved.strip_prefix("MOVED 15495 ").expect(&moved);
    assert_ne!(new, address);
    assert_eq!(last_reply(&mut ioredis), "closed");
    assert_eq!(client(new)("GET a"), "2");
}
