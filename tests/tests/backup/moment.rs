//! Clones and backups capture a consistent snapshot of a cluster under writes (B3).

mod space;
mod torn;

use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use tinykv_client::{RawClient, TransactionClient, TransactionOptions, WriteBatch};
use tinykv_harness::Cluster;
use tokio::task::JoinSet;

use super::bucket::{Bucket, URL};
use super::{PATIENCE, client, cluster, files, fill, wait_until};

/// A `backup create` that has captured its moment, and whose bucket takes no file yet.
struct HeldBackup<'a> {
    bucket: &'a Mutex<Bucket>,
    /// `None` once it has ended.
    command: Option<Child>,
}

impl<'a> HeldBackup<'a> {
    fn start(cluster: &Cluster, bucket: &'a Mutex<Bucket>) -> HeldBackup<'a> {
        bucket.lock().expect("no panic").refusals = u32::MAX;
        let command = Command::new(cluster.binary())
            .args(["-u", &cluster.placements().join(","), "-o", "json"])
            .args(["backup", "create", URL])
            .env(
                "TINYKV_BACKUP_CREDENTIALS",
                cluster.log_dir().join("credentials"),
            )
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let command = Some(command.expect("it runs"));
        let backup = HeldBackup { bucket, command };
        wait_until("the first upload", || {
            bucket.lock().expect("no panic").refusals < u32::MAX
        });
        backup
    }

    /// Lets the backup end, and returns the output of its command.
    fn finish(mut self, cluster: &Cluster) -> serde_json::Value {
        self.bucket.lock().expect("no panic").refusals = 0;
        let command = self.command.take().expect("it runs");
        let output = command.wait_with_output().expect("it ends");
        assert!(output.status.success(), "{output:?}\n{}", cluster.logs());
        serde_json::from_slice(&output.stdout).expect("JSON")
    }
}

impl Drop for HeldBackup<'_> {
    fn drop(&mut self) {
        if let Some(command) = &mut self.command {
            let _may_have_ended = command.kill().and_then(|()| command.wait());
        }
    }
}

/// Starts writers that each increment keys in five regions: sequentially, in one batch, or in one
/// transaction.
async fn write(cluster: &Cluster) -> JoinSet<()> {
    let mut writers = JoinSet::new();
    let (one, other) = (client(&cluster.placements()), client(&cluster.placements()));
    let transactions = connect(&cluster.placements()).await;
    writers.spawn(async move {
        for count in 1..u64::MAX {
            for key in keys("", "chain") {
                // Compare-and-swap makes a delayed duplicate of the call harmless.
                let before = (count > 1).then(|| (count - 1).to_string().into());
                while one
                    .compare_and_swap(key.clone(), before.clone(), count.to_string())
                    .await
                    .is_err()
                {}
            }
        }
    });
    writers.spawn(async move {
        for count in 1..u64::MAX {
            let batch = keys("", "batch").fold(WriteBatch::new(), |batch, key| {
                batch.put(key, count.to_string())
            });
            let _whole_or_not = other.write(batch).await;
        }
    });
    writers.spawn(async move {
        for count in 1..u64::MAX {
            let transaction = transactions.begin().await.expect("begun");
            keys("", "txn").for_each(|key| transaction.put(key, count.to_string()));
            let _whole_or_not = transaction.commit().await;
        }
    });
    cluster.poll_until(&["get", "k4/chain", "k4/batch"], |_| true);
    cluster.poll_until(&["txn", "get", "k4/txn"], |_| true);
    writers
}

async fn assert_one_moment(placements: &[String], prefix: &str) {
    let raw = client(placements);
    let (chain, batch) = (
        counts(&raw, prefix, "chain").await,
        counts(&raw, prefix, "batch").await,
    );
    assert!(
        chain.iter().rev().is_sorted() && chain[0] <= chain[4] + 1,
        "{chain:?}"
    );
    assert_eq!(batch, [batch[0]; 5]);
    let snapshot = connect(placements)
        .await
        .snapshot()
        .await
        .expect("a snapshot");
    let first = snapshot
        .get(format!("{prefix}k0/txn"))
        .await
        .expect("read")
        .expect("there");
    for key in keys(prefix, "txn") {
        assert_eq!(
            snapshot.get(key).await.expect("read").as_ref(),
            Some(&first)
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_backup_is_a_consistent_snapshot() {
    let cluster = cluster(3).await;
    let _writers = write(&cluster).await;
    for round in 0..12 {
        let pause_us = cluster.json("backup create b")["pause_us"].as_u64();
        assert!((Some(1)..Some(100_000)).contains(&pause_us), "{pause_us:?}");
        cluster.json(&format!("restore b --prefix k --to {round}/k"));
        assert_one_moment(&cluster.placements(), &format!("{round}/")).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_clone_starts_from_a_consistent_snapshot_and_is_independent() {
    let cluster = cluster(3).await;
    fill(&cluster, 1).await;
    let mut writers = write(&cluster).await;
    let made = cluster.json("clone create trial");
    writers.shutdown().await;
    let address = [made["placement"].as_str().expect("an address").to_owned()];
    let (original, clone) = (client(&cluster.placements()), client(&address));
    assert_one_moment(&address, "").await;
    assert_eq!(
        clone.checksum("k100", "k2").await.expect("read"),
        original.checksum("k100", "k2").await.expect("read")
    );
    cluster.poll_until(&["status"], |status| {
        !status.contains(&made["cluster_id"].to_string())
    });

    clone.put("only", "in the clone").await.expect("written");
    cluster.json("del --raw --prefix k1 --yes");
    cluster.json("clone stop trial");
    assert!(cluster.json("clone list")[0]["process"].is_null());
    cluster.json("clone start trial");
    assert!(
        clone.get("only").await.expect("read").is_some()
            && original.get("only").await.expect("read").is_none()
    );
    assert_eq!(clone.count("k100", "k2").await.expect("read"), 100);

    cluster.json("clone stop trial");
    let log = cluster.json("clone list")[1]["log"].take();
    let directory = cluster.log_dir().join(log.as_str().expect("a path"));
    std::fs::write(directory.with_file_name("data/IDENTITY"), "damaged").expect("written");
    cluster.assert_refused("clone start trial", "has exited");

    cluster.assert_refused("clone create trial", "clone `trial` already exists");
    cluster.assert_refused("clone create ../up", "the name of a clone must have");
    cluster.assert_refused(
        "clone create far --port-offset 65000",
        "another --port-offset",
    );
    cluster.json("clone delete trial --yes");
    assert_eq!(cluster.json("clone list").to_string(), "[]");
    assert!(files(&cluster, "store-1/clones").is_empty());
}

fn keys(prefix: &str, name: &str) -> impl Iterator<Item = String> {
    (0..5).map(move |region| format!("{prefix}k{region}/{name}"))
}

async fn counts(client: &RawClient, prefix: &str, name: &str) -> Vec<u64> {
    let mut counts = Vec::new();
    for key in keys(prefix, name) {
        let value = client.get(key).await.expect("read").expect("there");
        counts.push(String::from_utf8_lossy(&value).parse().expect("a number"));
    }
    counts
}

async fn connect(placements: &[String]) -> TransactionClient {
    TransactionClient::connect(placements, TransactionOptions::default().deadline(PATIENCE))
        .await
        .expect("connected")
}
