//! Tests that Sentinel and cluster-mode clients find another store.

use std::time::Duration;

use tinykv_cluster::health::wait_until_healthy;
use tinykv_cluster::resp::{Answer, Connection};
use tinykv_cluster::scenario::Application::{Bullmq, Ioredis, RedisPy};
use tinykv_cluster::scenario::{self, JobQueue, Outage, agreed_primary};
use tinykv_cluster::{Cluster, Node};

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
