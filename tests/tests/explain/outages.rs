//! Every place where a user looks gives the same diagnosis of an outage.

use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use tinykv_client::{Credentials, Options, RawClient};
use tinykv_harness::resp::Connection;
use tinykv_harness::{Cluster, Node, http};
use tinykv_proto::placement::DashboardRequest;
use tinykv_proto::placement::placement_client::PlacementClient;

use super::mistakes::printed;
use super::{items, number, planned, until};

const SERVED: &str = "all keys are served\n";
const DEGRADED: &str = "all keys are served, but 6 of 6 regions are degraded";
const UNAVAILABLE: &str = "no keys are served: 6 of 6 regions are unavailable";

/// Successive outages: a signal, the stores that get it, the regions' health and the verdict.
const OUTAGES: [(Signal, &[usize], &str, &str); 6] = [
    (Signal::SIGSTOP, &[2], "degraded", DEGRADED),
    (Signal::SIGSTOP, &[1], "unavailable", UNAVAILABLE),
    (Signal::SIGCONT, &[1, 2], "healthy", SERVED),
    (Signal::SIGKILL, &[2], "degraded", DEGRADED),
    (Signal::SIGKILL, &[1], "unavailable", UNAVAILABLE),
    (Signal::SIGKILL, &[0], "unavailable", UNAVAILABLE),
];

#[tokio::test]
async fn all_reports_agree_in_each_outage_of_stores() {
    let mut cluster = planned(1, 3).with_store_arguments(&["--resp-time-limit-ms=4000"]);
    cluster.start_stores(3);
    cluster.json("put key value");
    let region = number(&cluster.json("region find key")["id"]);
    for (signal, stores, health, verdict) in OUTAGES {
        for store in stores {
            cluster
                .signal(Node::Store(*store), signal)
                .expect("a process of the test");
        }
        let diagnosis = format!("region {region} is {health}");
        let address = cluster.address(Node::Store(stores[0]));
        let cause = &format!("({address}) is silent");
        let places: &[(&str, &str, &[&str])] = match health {
            "healthy" => &[
                ("status", verdict, &["is healthy"]),
                ("explain region key", &diagnosis, &[]),
            ],
            _ => &[
                ("explain region key", &diagnosis, &[cause]),
                ("region find key", &diagnosis, &[cause, "status"]),
                ("region list", verdict, &["status", &format!(" {health}\n")]),
                ("store list", verdict, &["disconnected"]),
                ("status", verdict, &[address, "$ tinykv-ctl"]),
                ("doctor --timeout 1", verdict, &[address]),
                (
                    &format!("explain store {address}"),
                    "store",
                    &["start it again"],
                ),
            ],
        };
        for (line, start, parts) in places {
            until_printed(&cluster, line, start, parts).await;
        }
        until(health, async || {
            monitors_agree(&cluster, health, verdict).await
        })
        .await;
        if health == "unavailable" {
            for error in client_errors(&cluster).await {
                let headline = error.lines().next().unwrap_or_default();
                assert!(
                    headline.contains(&diagnosis) && headline.contains(cause),
                    "{error}"
                );
            }
        } else {
            cluster.json("put key value");
        }
        if health == "degraded" {
            // The region's leader is lost in the first outage, and survives the second.
            let leader = cluster.address(Node::Store(usize::from(signal == Signal::SIGSTOP)));
            let line = format!("region transfer-leader key --to {leader} --no-pin --wait");
            println!("{}", printed(&cluster, &line).await);
        }
        if health == "unavailable" && stores != [0] {
            let answer = Connection::open(&cluster.resp()[0])
                .and_then(|mut it| it.call(&["GET", "key"]))
                .expect("an answer");
            assert!(
                answer.is_error(&format!("TRYAGAIN {diagnosis}")),
                "{answer:?}"
            );
        }
    }
}

#[tokio::test]
async fn an_outage_of_placement_is_not_blamed_on_the_regions() {
    let mut cluster = planned(3, 1);
    cluster.start_all().expect("started");
    cluster.poll_until(&["config", "set", "replica_count", "1"], |_| true);
    until_printed(&cluster, "status", SERVED, &["is healthy"]).await;
    let unlocated = "tinykv-ctl: keys cannot be located";
    for (member, start, parts) in [
        (2, SERVED, ["placement-3 does not answer", "member list"]),
        (1, unlocated, ["has no leader", "start a majority"]),
        (
            0,
            unlocated,
            ["no placement member answers", "start placement again"],
        ),
    ] {
        cluster.kill(Node::Placement(member)).expect("killed");
        until_printed(&cluster, "status --timeout 5", start, &parts).await;
        if member == 1 {
            for error in client_errors(&cluster).await {
                assert!(
                    error
                        .lines()
                        .next()
                        .is_some_and(|it| it.contains("placement has no leader")),
                    "{error}"
                );
            }
        }
    }
}

async fn until_printed(cluster: &Cluster, line: &str, start: &str, parts: &[&str]) {
    let mut last = String::new();
    until(line, async || {
        let text = printed(cluster, &format!("{line} -o table")).await;
        if text.lines().next() != last.lines().next() {
            println!("$ {line}\n{text}");
        }
        last = text;
        last.starts_with(start) && parts.iter().all(|it| last.contains(it))
    })
    .await;
}

/// Returns whether the dashboard and the alerts' metrics show all regions with this health.
async fn monitors_agree(cluster: &Cluster, health: &str, verdict: &str) -> bool {
    let placement = &cluster.placements()[0];
    let metrics = http::get(placement, "/metrics").await.expect("metrics");
    let request = DashboardRequest {
        after_ms: 0,
        map_query: r#"{"columns": 4}"#.to_owned(),
    };
    let event = PlacementClient::new(Credentials::default().channel(placement))
        .dashboard(request)
        .await
        .expect("an event");
    let event: Value = serde_json::from_str(&event.get_ref().json).expect("JSON");
    event["verdict"]["text"] == verdict.trim_end()
        && ["degraded", "unavailable"].into_iter().all(|state| {
            let count = if state == health { 6 } else { 0 };
            let columns = items(&event["map"]["columns"]).iter();
            columns.map(|it| number(&it[state])).sum::<u64>() == count
                && metrics.contains(&format!("tinykv_placement_regions_{state} {count}\n"))
        })
}

async fn client_errors(cluster: &Cluster) -> [String; 4] {
    let client = RawClient::new(
        &cluster.placements(),
        Options {
            deadline: Duration::from_secs(5),
        },
    );
    tokio::join!(
        async { client.get("key").await.expect_err("an outage").to_string() },
        printed(cluster, "get key --timeout 5"),
        printed(cluster, "put key value --timeout 5"),
        printed(cluster, "txn get key --timeout 5"),
    )
    .into()
}
