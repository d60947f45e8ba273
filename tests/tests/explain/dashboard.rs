//! Opens the dashboard in headless Chromium: that of a placement follower under load, and one whose
//! commands are run.
//!
//! For the long variant, set `TINYKV_TEST_REGIONS=1000 TINYKV_TEST_SECONDS=60
//! TINYKV_TEST_PICTURES=DIR`. It prints the time to first paint and the cost of an open page, and
//! keeps the screenshots.

use std::process::Stdio;
use std::time::Duration;

use nix::sys::signal::Signal;
use serde_json::Value;
use tinykv_client::RawClient;
use tinykv_env::Prng;
use tinykv_harness::operator::split;
use tinykv_harness::{Cluster, Node, Usage, http, scenario};
use tinykv_proto::placement::DashboardRequest;
use tinykv_proto::placement::placement_client::PlacementClient;
use tinykv_tls::Credentials;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::task::JoinSet;
use tokio::time::{Instant, interval, sleep};

use super::{PATIENCE, client, ctl, items, planned, size, until};

/// The first key of the busiest region.
const MARKUP: &str = "<img src=x onerror=alert(1)>";

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_dashboard_shows_the_cluster_state() {
    let planned = planned(3, 3).with_store_arguments(&["--region-split-qps", "0"]);
    let mut cluster = scenario::start(planned).await.expect("it starts");
    cluster.json("member leader transfer placement-2");
    for (store, zone) in cluster.stores().iter().zip(["b", "c", "a"]) {
        cluster.json(&format!("store label {store} zone={zone}"));
    }
    let follower = cluster.placements()[0].clone();
    a_follower_serves_the_pages(&follower).await;
    the_map_folds_only_idle_regions(&cluster).await;
    let Some(mut node) = browser_command(&cluster, "dashboard.cjs") else {
        return;
    };
    let prefixes = ["carts", "orders", "sessions", "users"].iter().cycle();
    let mut keys: Vec<String> = (1..size("TINYKV_TEST_REGIONS", 3))
        .zip(prefixes)
        .map(|(at, prefix)| format!("{prefix}/{at:04}"))
        .collect();
    keys.push(MARKUP.to_owned());
    keys.sort();
    split(
        &cluster.placements(),
        &keys.iter().map(String::as_str).collect::<Vec<_>>(),
        3 * PATIENCE,
    )
    .await
    .expect("it splits");
    let _load: JoinSet<()> = (0..4)
        .map(|seed| load(client(&cluster), keys.clone(), seed))
        .collect();
    let baseline = match Duration::from_secs(size("TINYKV_TEST_SECONDS", 0)) {
        Duration::ZERO => None,
        time => Some((time, percent_of_a_core(&cluster, time).await)),
    };

    let mut watchers = Vec::new();
    let mut browser = Browser::start(node.arg(MARKUP));
    while let Some(line) = browser.next_request().await {
        match line.as_str() {
            "measure" => {
                if let Some((time, without)) = baseline {
                    let with = percent_of_a_core(&cluster, time).await;
                    println!(
                        "all members: {without:.2} % of a core without the page, {with:.2} with it"
                    );
                }
            }
            "watch" => {
                let mut watch = ctl(&cluster, "watch a --to p");
                watchers.push(watch.stdout(Stdio::null()).spawn().expect("it starts"));
            }
            "measure prefixes" => {
                cluster.json(&format!("put users/0 {}", "x".repeat(1_000)));
                cluster.json("rule set --prefix users/");
                cluster.json("rule set --db 3");
            }
            "kill a store" => cluster.kill(Node::Store(0)).expect("killed"),
            "kill a second store" => cluster.kill(Node::Store(1)).expect("killed"),
            "kill the leader" => {
                (1..3).for_each(|at| cluster.kill(Node::Placement(at)).expect("killed"))
            }
            _ => println!("{line}"),
        }
        browser.resume().await;
    }
}

#[tokio::test]
async fn the_dashboards_commands_work_and_old_state_is_not_live() {
    let mut cluster = planned(1, 4);
    let Some(mut node) = browser_command(&cluster, "dashboard/trust.cjs") else {
        return;
    };
    cluster.start_stores(3);
    cluster.json("config set hot_limit 0");
    let member = Node::Placement(0);
    let mut browser = Browser::start(node.arg(cluster.binary()));
    while let Some(line) = browser.next_request().await {
        match line.as_str() {
            "rest" => {
                until("the scheduler rests", async || {
                    cluster.json("simulate set hot_limit 0")["operators"] == 0
                        && items(&cluster.json("operator list")).is_empty()
                })
                .await;
            }
            "start a store" => cluster.start_stores(4),
            "hang the member" => cluster.signal(member, Signal::SIGSTOP).expect("stopped"),
            "resume the member" => cluster.signal(member, Signal::SIGCONT).expect("resumed"),
            _ => panic!("an unknown request: {line}"),
        }
        browser.resume().await;
    }
}

/// Returns the command of a script that opens the first member's page, or `None` without a browser.
fn browser_command(cluster: &Cluster, script: &str) -> Option<Command> {
    let (Ok(modules), Ok(chromium)) = (
        std::env::var("TINYKV_TEST_NODE_MODULES"),
        std::env::var("TINYKV_TEST_CHROMIUM"),
    ) else {
        tinykv_harness::skip(
            "the dashboard in a browser",
            "it needs TINYKV_TEST_CHROMIUM, and playwright-core in TINYKV_TEST_NODE_MODULES",
        );
        return None;
    };
    let mut node = Command::new("node");
    node.arg(format!(
        "{}/tests/explain/{script}",
        env!("CARGO_MANIFEST_DIR")
    ))
    .args([&chromium, &cluster.placements()[0]])
    .env("NODE_PATH", modules)
    .env("HOME", cluster.log_dir())
    .env("XDG_CONFIG_HOME", cluster.log_dir());
    Some(node)
}

/// A script that drives a browser. It prints a line for each request, and waits for an empty one.
struct Browser {
    script: Child,
    requests: Lines<BufReader<ChildStdout>>,
    replies: ChildStdin,
}

impl Browser {
    fn start(node: &mut Command) -> Browser {
        node.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut script = node.kill_on_drop(true).spawn().expect("node starts");
        Browser {
            requests: BufReader::new(script.stdout.take().expect("piped")).lines(),
            replies: script.stdin.take().expect("piped"),
            script,
        }
    }

    /// Returns the next request, or `None` once the script has ended. Panics if it has failed.
    async fn next_request(&mut self) -> Option<String> {
        let line = self.requests.next_line().await.expect("text");
        if line.is_none() {
            assert!(self.script.wait().await.expect("it ends").success());
        }
        line
    }

    async fn resume(&mut self) {
        self.replies.write_all(b"\n").await.expect("it waits");
    }
}

async fn a_follower_serves_the_pages(follower: &str) {
    assert!(
        http::get(follower, "/pd/api/v1/regions")
            .await
            .expect("forwarded")
            .contains(r#""count":6"#)
    );
    let (status, sentence) = http::get_with_status(follower, "/dashboard/events?after=%3Cb%3E")
        .await
        .expect("an answer");
    assert!(
        status == 400 && sentence.starts_with("the only query is after="),
        "{sentence}"
    );
    let help = http::get(follower, "/dashboard/troubleshooting").await;
    assert!(help.expect("a page").contains(r#"id="a-disk-is-full""#));
}

async fn the_map_folds_only_idle_regions(cluster: &Cluster) {
    let leader = PlacementClient::new(Credentials::default().channel(&cluster.placements()[1]));
    let shows = async |query: &str, expected: &[&str]| {
        until(query, async || {
            let request = DashboardRequest {
                after_ms: u64::MAX,
                map_query: format!(r#"{{"columns":8,{query}}}"#),
            };
            let event = leader.clone().dashboard(request).await.expect("an event");
            let event: Value = serde_json::from_str(&event.get_ref().json).expect("JSON");
            let columns = items(&event["map"]["columns"]).iter();
            let names = columns.map(|it| it["names"][0]["space"].as_str().unwrap_or("first"));
            names.eq(expected.iter().copied())
        })
        .await;
    };
    let (raw, after_r) = ("raw keyspace DEFAULT", "fixed");
    let regions = cluster.json("region list");
    let window =
        |first: usize, count: usize| format!(r#""window":[{},{count}]"#, regions[first]["id"]);
    shows(r#""window":null"#, &["first"]).await;
    let unfolded = format!(r#"{},"unfolded":true"#, window(0, 3));
    shows(&unfolded, &["first", raw, after_r]).await;
    shows(&window(1, 2), &[raw, after_r]).await;
    // The key `s` selects its region.
    shows(r#""key":[115]"#, &["first", after_r]).await;
    cluster.json("txn put key value --keyspace DEFAULT");
    shows(r#""window":null"#, &["first", "txn keyspace DEFAULT"]).await;
}

async fn percent_of_a_core(cluster: &Cluster, time: Duration) -> f64 {
    let ids = || (0..3).filter_map(|at| cluster.process_id(Node::Placement(at)));
    let cpu = || {
        ids()
            .map(|id| Usage::of(id).expect("it runs").cpu)
            .sum::<Duration>()
    };
    // Allow time for leader balancing before measuring.
    sleep(time / 2).await;
    let before = cpu();
    sleep(time).await;
    100.0 * (cpu() - before).div_duration_f64(time)
}

/// Writes to a fixed hot spot and to a moving one, and reads from the whole key space.
async fn load(client: RawClient, keys: Vec<String>, seed: u64) {
    let (mut random, mut pace, began) = (
        Prng::new(seed),
        interval(Duration::from_millis(10)),
        Instant::now(),
    );
    loop {
        pace.tick().await;
        let key = |permille: u64| keys[permille as usize % 1_000 * keys.len() / 1_000].clone();
        let _may_meet_a_dead_store = match random.below(8) {
            0..3 => client.put(MARKUP, "value").await,
            3..5 => {
                client
                    .put(
                        key(200
                            + began.elapsed().as_secs() * 4
                            + random.below(50)
                            + random.below(50)),
                        "value",
                    )
                    .await
            }
            5 => client.put(key(random.below(1_000)), "value").await,
            _ => client.get(key(random.below(1_000))).await.map(drop),
        };
    }
}
