//! Individual calls can be followed through request ids, traces, watchers and `verify`.

use std::process::Stdio;

use futures::future::join_all;
use opentelemetry_proto::tonic::collector::trace::v1::trace_service_server::{
    TraceService, TraceServiceServer,
};
use opentelemetry_proto::tonic::collector::trace::v1::{
    ExportTraceServiceRequest, ExportTraceServiceResponse,
};
use opentelemetry_proto::tonic::trace::v1::Span;
use tinykv_client::Bytes;
use tinykv_harness::operator::split;
use tinykv_harness::{Cluster, Node, health, http};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status};

use super::{PATIENCE, client, ctl, items, planned, until};

struct Collector(watch::Sender<Vec<Span>>);

#[tonic::async_trait]
impl TraceService for Collector {
    async fn export(
        &self,
        request: Request<ExportTraceServiceRequest>,
    ) -> Result<Response<ExportTraceServiceResponse>, Status> {
        let scopes = request
            .into_inner()
            .resource_spans
            .into_iter()
            .flat_map(|it| it.scope_spans);
        self.0
            .send_modify(|spans| spans.extend(scopes.flat_map(|it| it.spans)));
        Ok(Response::new(ExportTraceServiceResponse::default()))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn the_id_in_an_error_leads_to_the_slow_log_and_to_a_trace() {
    let ((collector, spans), port) = (
        watch::channel(Vec::new()),
        TcpIncoming::bind(([127, 0, 0, 1], 0).into()).expect("a port"),
    );
    let address = port.local_addr().expect("bound").to_string();
    let mut tasks = JoinSet::new();
    tasks.spawn(
        Server::builder().serve_with_incoming(TraceServiceServer::new(Collector(collector)), port),
    );
    let mut cluster =
        planned(1, 1).with_store_arguments(&["--slow-log-ms", "0", "--otlp-endpoint", &address]);
    cluster.start_stores(1);
    cluster.json("put secret hidden");
    // The store rejects a read at a future timestamp.
    cluster.assert_refused("txn get secret --at 9000000000000000000", "future");
    let error = client(&cluster)
        .increment("secret", 1)
        .await
        .expect_err("no number")
        .to_string();
    let (_, id) = error.rsplit_once("request ").expect(&error);
    let is_logged = |text: &str| cluster.log_tail(Node::Store(0), 999).contains(text);
    until("logged", async || {
        is_logged(&format!("slow call request={id} call=\"RawIncrement"))
    })
    .await;
    let is_traced = |span: &Span| format!("{:x}", Bytes::from(span.trace_id.clone())).ends_with(id);
    until("traced", async || spans.borrow().iter().any(is_traced)).await;
    assert!(!is_logged("secret") && !is_logged("hidden") && !is_logged("DEBUG"));
    let events = cluster.json(&format!(
        "timeline region {}",
        cluster.json("region find secret")["id"]
    ));
    assert!(
        items(&events)
            .iter()
            .any(|it| it["kind"] == "refusal" && it["text"] == "a bad request"),
        "{events:#}"
    );

    assert_eq!(cluster.json("log-level debug")[1]["level"], "debug");
    until("a line of that level", async || {
        // Calls beyond the slow log's limit are logged like fast ones.
        let client = client(&cluster);
        join_all((0..50).map(|_| client.get("any"))).await;
        is_logged("DEBUG")
    })
    .await;

    // Only a rule's prefix has the metrics of use.
    cluster.json("rule set --prefix secret");
    until("the use of the prefix", async || {
        let page = http::get(cluster.address(Node::Placement(0)), "/metrics").await;
        page.expect("a page").contains(r#"{prefix="secret"}"#)
    })
    .await;
    let mut metrics = String::new();
    for node in cluster.nodes() {
        metrics += &http::get(cluster.address(node), "/metrics")
            .await
            .expect("a page");
    }
    let words = include_str!("../../../deploy/grafana/tinykv.json")
        .split(|it: char| !it.is_alphanumeric() && it != '_');
    for name in words.filter(|it| it.starts_with("tinykv_") || it.starts_with("process_")) {
        assert!(
            metrics.contains(&format!("\n{name}")),
            "the Grafana board shows {name}"
        );
    }
}

#[tokio::test]
async fn a_watcher_sees_each_write_once_through_a_split_and_a_crash() {
    watch_through_a_split_and_a_crash(planned(1, 3)).await;
}

#[tokio::test]
async fn a_watcher_without_feeds_also_sees_each_write_once() {
    let mut cluster = planned(1, 3);
    cluster.start(Node::Placement(0)).expect("started");
    cluster.poll_until(&["config", "set", "watch_keep_ms", "0"], |_| true);
    watch_through_a_split_and_a_crash(cluster).await;
}

async fn watch_through_a_split_and_a_crash(mut cluster: Cluster) {
    cluster.start_stores(3);
    let client = client(&cluster);
    client.put("w/before", "unseen").await.expect("written");
    let mut watcher = ctl(&cluster, "watch w/ --prefix --limit 92")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut notes = BufReader::new(watcher.stderr.take().expect("piped")).lines();
    assert_eq!(
        notes.next_line().await.expect("text").as_deref(),
        Some("watching 3 stores")
    );
    let mut expected = String::new();
    for count in 1..=90 {
        if count == 30 {
            split(&cluster.placements(), &["w/c"], PATIENCE)
                .await
                .expect("it splits");
        } else if count == 60 {
            let (store, whole) = (
                &cluster.json("region find w/count")["leader"]["store_id"],
                health::overview(&cluster.placements()).await,
            );
            let leader = whole
                .zip(store.as_u64())
                .and_then(|(whole, id)| health::store_of(&cluster, &whole, id))
                .unwrap_or(Node::Store(0));
            cluster
                .kill(leader)
                .and_then(|()| cluster.start(leader))
                .expect("restarted");
        }
        for key in ["other", "w/count"] {
            let before = (count > 1).then(|| Bytes::from((count - 1).to_string()));
            while client
                .compare_and_swap(key, before.clone(), count.to_string())
                .await
                .is_err()
            {}
        }
        expected += &format!("PUT\nw/count\n{count}\n");
    }
    client.delete("w/count").await.expect("deleted");
    client.delete_range("w/d", "x").await.expect("deleted");
    let seen = timeout(PATIENCE, watcher.wait_with_output())
        .await
        .expect("it ends")
        .expect("its output");
    assert_eq!(
        String::from_utf8_lossy(&seen.stdout),
        expected + "DELETE\nw/count\n\nDELETE_RANGE\nw/d\nw0\n"
    );
}

#[tokio::test]
async fn verify_prints_the_history_of_a_key_that_loses_writes() {
    let mut cluster = planned(1, 1);
    cluster.start_stores(1);
    let client = client(&cluster);
    let mut thief = JoinSet::new();
    thief.spawn(async move {
        while client
            .delete_range("tinykv-ctl/", "tinykv-ctl0")
            .await
            .is_ok()
        {}
    });
    let output = ctl(&cluster, "verify --duration 3 -o table")
        .output()
        .await
        .expect("it runs");
    thief.abort_all();
    let told = String::from_utf8_lossy(&output.stdout);
    assert!(
        output.status.code() == Some(1)
            && told.contains("is not linearizable")
            && told.contains("] client "),
        "{output:?}"
    );
    assert_eq!(cluster.json("count")["count"], 0);
}
