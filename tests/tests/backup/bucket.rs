//! Backups to a small mock of S3 that injects failures.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::io;
use std::sync::{Arc, Mutex};

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use tinykv_harness::Cluster;
use tokio::net::TcpListener;
use tokio::task::JoinSet;

use super::{cluster, fill};

pub(super) const URL: &str = "s3://bucket/path";

/// A bucket that rejects deletes.
#[derive(Default)]
pub(super) struct Bucket {
    /// The contents of each object, and the year of its upload.
    objects: BTreeMap<String, (Bytes, u32)>,
    /// Number of uploads. Each advances the clock by a year, so leftover locks have always expired.
    uploads: u32,
    /// Number of upcoming data uploads to reject with status 503.
    pub(super) refusals: u32,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_backup_outlasts_an_outage_and_needs_no_deletes() {
    let cluster = cluster(1).await;
    cluster.json("config set replica_count 1");
    let (bucket, _server) = start(&cluster).await;
    fill(&cluster, 1).await;

    // This is one more than the number of attempts that a single request gets.
    bucket.lock().expect("no panic").refusals = 8;
    let create = format!("backup create {URL} --wait");
    assert_eq!(cluster.json(&create)["keys"], 500);
    assert_eq!(cluster.json(&create)["written_bytes"], 0);
    assert_eq!(
        cluster.json(&format!("restore {URL} --dry-run"))["equal"],
        500
    );

    // A schedule that cannot remove old backups is reported as a problem until it is cancelled.
    cluster.json(&format!("backup schedule {URL} --every 1h --keep 1 --yes"));
    cluster.poll_until(&["backup", "schedule"], |it| {
        it.contains("older backups were not removed")
    });
    for command in ["status", "doctor"] {
        let output = cluster.ctl(&[command]);
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(
            !output.status.success() && text.contains("older backups were not removed"),
            "{text}"
        );
    }
    cluster.assert_refused(
        "backup schedule elsewhere --off",
        "the schedule is for s3://",
    );
    cluster.json(&format!("backup schedule {URL} --off"));
    cluster.poll_until(&["status"], |_| true);
}

/// Starts a bucket, and gives the cluster its credentials. It serves until the tasks are dropped.
pub(super) async fn start(cluster: &Cluster) -> (Arc<Mutex<Bucket>>, JoinSet<io::Result<()>>) {
    let bucket = Arc::new(Mutex::new(Bucket::default()));
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let credentials = format!(
        "AWS_ENDPOINT_URL=http://{}\nAWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b\n",
        listener.local_addr().expect("it is bound")
    );
    let router = axum::Router::new()
        .fallback(serve)
        .with_state(Arc::clone(&bucket));
    let mut server = JoinSet::new();
    server.spawn(axum::serve(listener, router).into_future());
    std::fs::write(cluster.log_dir().join("credentials"), credentials).expect("written");
    (bucket, server)
}

async fn serve(
    State(bucket): State<Arc<Mutex<Bucket>>>,
    method: Method,
    uri: Uri,
    body: Bytes,
) -> Response {
    let bucket = &mut *bucket.lock().expect("no panic");
    let name = uri
        .path()
        .trim_start_matches("/bucket")
        .trim_start_matches('/');
    let mut parameters = uri.query().unwrap_or_default().split('&');
    let prefix = parameters.find_map(|it| it.strip_prefix("prefix="));
    match (method, prefix) {
        (Method::POST | Method::DELETE, _) => StatusCode::FORBIDDEN.into_response(),
        (Method::PUT, _) if bucket.refusals > 0 && name.contains("/data/") => {
            bucket.refusals -= 1;
            StatusCode::SERVICE_UNAVAILABLE.into_response()
        }
        (Method::PUT, _) => {
            bucket.uploads += 1;
            bucket
                .objects
                .insert(name.to_owned(), (body, 2000 + bucket.uploads));
            [(header::ETAG, "\"1\"")].into_response()
        }
        (_, Some(prefix)) => {
            let (prefix, mut list) = (prefix.replace("%2F", "/"), String::new());
            for (key, (contents, year)) in &bucket.objects {
                if key.starts_with(&prefix) {
                    write!(
                        list,
                        "<Contents><Key>{key}</Key><Size>{}</Size>\
                         <LastModified>{year}-01-01T00:00:00Z</LastModified></Contents>",
                        contents.len()
                    )
                    .expect("a string takes it");
                }
            }
            format!("<ListBucketResult>{list}</ListBucketResult>").into_response()
        }
        _ => match bucket.objects.get(name) {
            Some((contents, year)) => {
                let time = format!("01 Jan {year} 00:00:00 GMT");
                ([(header::LAST_MODIFIED, time)], contents.clone()).into_response()
            }
            None => StatusCode::NOT_FOUND.into_response(),
        },
    }
}
