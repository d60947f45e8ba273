//! A new user's first mistakes get a quick hint.

use std::process::Stdio;

use tinykv_harness::resp::{Answer, Connection};
use tinykv_harness::{Cluster, http};
use tinykv_proto::etcdserverpb::RangeRequest;
use tinykv_proto::etcdserverpb::kv_client::KvClient;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::time::timeout;

use super::{PATIENCE, ctl, planned, until};

/// Returns a command's standard error, followed by its standard output.
pub(super) async fn printed(cluster: &Cluster, line: &str) -> String {
    let output = ctl(cluster, line).output().await.expect("it runs");
    String::from_utf8([output.stderr, output.stdout].concat()).expect("text")
}

/// Checks that a hint appears while the command could still wait for an hour.
async fn assert_early_hint(cluster: &Cluster, line: &str, hint: &str) {
    let mut child = ctl(cluster, &format!("{line} --timeout 1h"))
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut lines = BufReader::new(child.stderr.take().expect("piped")).lines();
    let read = async {
        while !lines
            .next_line()
            .await
            .expect("text")
            .expect(line)
            .contains(hint)
        {}
    };
    timeout(PATIENCE, read).await.expect(line);
}

#[tokio::test]
async fn a_missing_cluster_and_wrong_ports_are_explained() {
    let mut cluster = planned(1, 1);
    for line in ["status", "put key value", "txn get key"] {
        assert_early_hint(&cluster, line, "tinykv-ctl playground").await;
    }
    cluster.start_stores(1);
    let (placement, store, redis) = (
        &cluster.placements()[0],
        &cluster.stores()[0],
        &cluster.resp()[0],
    );
    for command in ["status", "get key"] {
        assert_early_hint(
            &cluster,
            &format!("{command} -u {redis}"),
            "is a Redis port",
        )
        .await;
        assert_early_hint(
            &cluster,
            &format!("{command} -u {store}"),
            "placement member",
        )
        .await;
    }

    // As sent by redis-cli, telnet and nc.
    for request in ["*2\r\n$4\r\nECHO\r\n$1\r\na\r\n", "ECHO a\r\n", "echo a\n"] {
        let answer = |address| {
            let mut connection = Connection::open(address).expect("a connection");
            connection.send(request.as_bytes()).expect("sent");
            connection.read().expect("an answer")
        };
        assert_eq!(answer(redis), Answer::bulk("a"));
        assert!(answer(store).is_error("ERR this port serves gRPC"));
        assert!(answer(placement).is_error("ERR this port serves gRPC"));
    }

    let root = async |address| http::get_with_status(address, "/").await.expect("a page");
    assert_eq!(root(placement).await.0, 307);
    assert!(root(store).await.1.contains("placement has /dashboard"));

    let mut etcd = KvClient::new(tinykv_client::Credentials::default().channel(placement));
    for (key, expected) in [
        ("greeting", None),
        ("health", None),
        ("/tidb/server/minstartts", Some(0)),
        ("/tidb/store/gcworker/saved_safe_point", Some(1)),
    ] {
        let answer = etcd.range(RangeRequest { key: key.into() }).await;
        assert_eq!(answer.ok().map(|it| it.get_ref().count), expected, "{key}");
    }
}

#[tokio::test]
async fn commands_accept_units_and_point_to_the_other_key_space() {
    let mut cluster = planned(1, 1);
    cluster.start_stores(1);
    cluster.json("put raw 1 --ttl 2h");
    assert!(cluster.json("ttl raw")["seconds"].as_f64() > Some(7_000.0));
    assert_eq!(
        cluster.json("config set down_after_ms 30m")["value"],
        "1800000"
    );
    cluster.json("txn put mvcc 1");
    for (line, hint) in [
        ("get mvcc", "tinykv-ctl txn get"),
        ("get m --prefix", "tinykv-ctl txn get"),
        ("scan --prefix m", "txn scan"),
        ("txn get raw", "tinykv-ctl get"),
        ("txn scan --prefix r", "among the raw keys"),
    ] {
        // A hint is dropped if it takes too long.
        until(line, async || printed(&cluster, line).await.contains(hint)).await;
    }
    assert_eq!(printed(&cluster, "get m").await, "");
    let is_refused = async || cluster.ctl(&["scan", "--prefix", "m"]).status.code() == Some(1);
    until("an empty scan fails", is_refused).await;
    assert_eq!(cluster.ctl_ok(&["scan", "--prefix", "m", "--raw"]), "[]\n");
    cluster.assert_refused("region move raw", "add a store");
    cluster.assert_refused("region show 7", "there is no region 7");
    assert_eq!(
        cluster.json("region show raw")["id"],
        cluster.json("region find raw")["id"]
    );
}

#[tokio::test]
async fn help_puts_the_essentials_first() {
    let cluster = planned(1, 1);
    assert!(
        printed(&cluster, "cas --help")
            .await
            .contains("removes the key's expiry")
    );
    let status = printed(&cluster, "status --help").await;
    assert!(status.lines().count() < 25, "{status}");
    for role in ["store", "placement"] {
        let help = printed(&cluster, &format!("role-{role} --help")).await;
        assert!(
            help.contains("Options:\n      --data-dir") && help.contains("\nSecurity:\n"),
            "{help}"
        );
    }
}
