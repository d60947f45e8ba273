//! Tests reading the data directories of stopped stores, and recovering from them when other stores
//! are permanently lost.

use std::path::Path;

use tinykv_harness::{Cluster, Node};

const RECORDS: usize = 500;

struct Site {
    cluster: Cluster,
}

impl Site {
    /// Starts three of five stores. The other two are replacements for lost stores.
    fn start() -> Site {
        let binary = crate::binary();
        let cluster = Cluster::new(binary, 1, 5).expect("a plan");
        let mut site = Site { cluster };
        site.cluster.start_stores(3);
        site
    }

    /// Writes records and returns their expected export.
    fn fill(&self) -> String {
        let records: String = (0..RECORDS)
            .map(|n| format!("key{n:04}\tvalue {n}\n"))
            .collect();
        let file = self.cluster.log_dir().join("records.tsv");
        std::fs::write(&file, &records).expect("a file");
        self.cluster.ctl_ok(&["import", &file.to_string_lossy()]);
        self.cluster
            .ctl_ok(&["region", "split", "key0250", "--wait"]);
        self.cluster.ctl_ok(&["put", "key0250", "after the split"]);
        // So far only a majority must have all writes. `check` waits until every replica does.
        self.cluster.ctl_ok(&["check"]);
        records.replace("value 250\n", "after the split\n")
    }

    fn dir(&self, store: usize) -> String {
        let dir = self.cluster.data_dir(Node::Store(store));
        dir.to_string_lossy().into_owned()
    }
}

/// Returns every file under a directory, with its contents.
fn contents(dir: &Path) -> Vec<(std::path::PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).expect("a directory") {
        let path = entry.expect("an entry").path();
        if path.is_dir() {
            found.extend(contents(&path))
        } else {
            found.push((path.clone(), std::fs::read(&path).expect("a file")))
        }
    }
    found.sort();
    found
}

#[test]
fn a_stopped_store_is_exported_without_being_changed() {
    let mut site = Site::start();
    let records = site.fill();
    site.cluster
        .ctl_ok(&["put", "short-lived", "v", "--ttl", "0.001"]);
    let running = site.cluster.ctl(&["export", "--data-dir", &site.dir(0)]);
    assert_eq!(running.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&running.stderr).contains("in use"),
        "{running:?}"
    );
    site.cluster.kill_all().expect("killed");
    for store in 0..3 {
        let dir = site.dir(store);
        let before = contents(Path::new(&dir));
        assert_eq!(
            site.cluster.ctl_ok(&["export", "--data-dir", &dir]),
            records
        );
        let some = site
            .cluster
            .ctl_ok(&["export", "--data-dir", &dir, "--prefix", "key025"]);
        assert_eq!(some.lines().count(), 10);
        assert!(
            contents(Path::new(&dir)) == before,
            "the directory has changed"
        );
    }
    // A log that cannot be read to its end is reported, and the remaining data is still exported.
    let wal = Path::new(&site.dir(0)).join("engine/wal");
    let end = |bytes: &[u8]| bytes.iter().rposition(|byte| *byte != 0);
    let files = contents(&wal).into_iter();
    let (path, mut bytes) = files
        .max_by_key(|(_, bytes)| end(bytes))
        .expect("a segment");
    let middle = end(&bytes).expect("records") / 2;
    let at = bytes[middle..].iter().position(|byte| *byte != 0);
    bytes[middle + at.expect("more records")] ^= 1;
    std::fs::write(&path, bytes).expect("damaged");
    let damaged = site.cluster.ctl(&["export", "--data-dir", &site.dir(0)]);
    assert_eq!(damaged.status.code(), Some(1), "{damaged:?}");
    assert!(
        String::from_utf8_lossy(&damaged.stderr).contains("damaged: "),
        "{damaged:?}"
    );
    let exported = String::from_utf8_lossy(&damaged.stdout).into_owned();
    assert!(
        exported.lines().all(|line| line.starts_with("key")),
        "{exported}"
    );
}

#[test]
fn one_surviving_store_of_three_recovers_the_cluster() {
    let mut site = Site::start();
    let records = site.fill();
    for store in 0..3 {
        site.cluster.kill(Node::Store(store)).expect("killed");
    }
    for lost in [1, 2] {
        std::fs::remove_dir_all(site.dir(lost)).expect("removed");
    }
    let dir = site.dir(0);
    let refused = site.cluster.ctl(&["recover", "--data-dir", &dir]);
    assert_eq!(
        refused.status.code(),
        Some(1),
        "consent is needed: {refused:?}"
    );
    let report = site
        .cluster
        .ctl_ok(&["recover", "--data-dir", &dir, "--yes"]);
    assert!(report.contains("\"recovered\": true"), "{report}");
    let again = site
        .cluster
        .ctl_ok(&["recover", "--data-dir", &dir, "--yes"]);
    assert!(
        again.contains("\"recovered\": false"),
        "nothing is left to do: {again}"
    );
    // Wait until placement knows that the stores are gone, or it would assign them replicas.
    site.cluster.poll_until(&["store", "list"], |stores| {
        stores.matches("\"disconnected\"").count() == 3
    });
    site.cluster.start(Node::Store(0)).expect("started");
    site.cluster
        .poll_until(&["put", "key0000", "written after it"], |_| true);
    let expected = records.replace("value 0\n", "written after it\n");
    assert_eq!(site.cluster.ctl_ok(&["export"]), expected);
    for store in [3, 4] {
        site.cluster.start(Node::Store(store)).expect("started");
    }
    site.cluster.poll_until(&["region", "list"], |regions| {
        let regions: serde_json::Value = serde_json::from_str(regions).expect("JSON");
        let regions = regions.as_array().expect("a list");
        !regions.is_empty() && regions.iter().all(|region| region["complete"] == true)
    });
    assert_eq!(site.cluster.ctl_ok(&["export"]), expected);
}

#[test]
fn transactional_keys_are_exported_and_imported() {
    let mut cluster = Cluster::new(crate::binary(), 1, 1).expect("a plan");
    cluster.start_stores(1);
    let long = "x".repeat(5_000);
    cluster.ctl_ok(&["put", "raw", "1"]);
    cluster.ctl_ok(&["txn", "put", "alice", "old", "gone", "1", "zoe", &long]);
    cluster.ctl_ok(&["txn", "put", "alice", "=90"]);
    cluster.ctl_ok(&["txn", "del", "gone"]);
    let expected = format!("alice\t=90\nzoe\t{long}\n");
    let export = |cluster: &Cluster, flags: &[&str], records: &str, left_out: &str| {
        let output = cluster.ctl(&[&["export"], flags].concat());
        assert!(output.status.success(), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stdout), records);
        assert!(
            String::from_utf8_lossy(&output.stderr).contains(left_out),
            "{output:?}"
        );
    };
    cluster.assert_refused("export", "--raw or --txn");
    export(
        &cluster,
        &["--raw"],
        "raw\t1\n",
        "not exported: the transactional keys",
    );

    let file = cluster.log_dir().join("all.csv.gz");
    let file = file.to_string_lossy();
    export(
        &cluster,
        &["--txn", "--file", &file, "-o", "table"],
        "",
        "formulas: 1;",
    );
    cluster.ctl_ok(&["txn", "del", "alice", "zoe"]);
    cluster.ctl_ok(&["import", "--txn", &file]);
    export(
        &cluster,
        &["--txn"],
        &expected,
        "not exported: the raw keys",
    );

    cluster.kill_all().expect("killed");
    let dir = cluster.data_dir(Node::Store(0)).to_string_lossy();
    cluster.assert_refused(&format!("export --data-dir {dir}"), "--raw or --txn");
    export(
        &cluster,
        &["--data-dir", &dir, "--raw"],
        "raw\t1\n",
        "not exported: the transactional keys",
    );
    export(
        &cluster,
        &["--data-dir", &dir, "--txn"],
        &expected,
        "not exported: the raw keys",
    );
}
