//! Starts this version on the data of a released version's cluster that was killed with `kill -9`.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use tinykv_harness::resp::Connection;
use tinykv_harness::{Cluster, Node, ProcessConfig, Site, free_ports, http, scenario};

use super::{archive, binary, versions, versions_with};

#[test]
fn a_cluster_of_every_version_opens_whole_and_its_metrics_are_still_there() {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .expect("a runtime");
    for version in versions() {
        runtime
            .block_on(opens(&version))
            .unwrap_or_else(|problem| panic!("{}: {problem}", version.display()));
    }
}

async fn opens(version: &Path) -> Result<(), String> {
    let dir = tempfile::tempdir().map_err(|error| error.to_string())?;
    archive::unpack(&version.join("cluster.tar.zst"), dir.path()).expect("an archive");
    let expected = archive::read(&version.join("cluster.jsonl.zst")).expect("its content");
    let planned = planned(&dir.path().join("data")).map_err(|error| error.to_string())?;
    let cluster = Cluster::at(binary(), dir.path(), planned.0, planned.1);
    let mut cluster = scenario::start(cluster.map_err(|error| error.to_string())?).await?;
    let metrics = std::fs::read_to_string(version.join("metrics.txt")).expect("the metrics");
    // This comes first, because the metrics of Redis commands appear with the first command.
    has_later_features(&cluster, version);
    has_metrics(&cluster, &metrics).await?;
    let status = cluster.ctl(&["status"]).stdout;
    let status: serde_json::Value = serde_json::from_slice(&status).expect("JSON");
    let has_journals = status["cluster_version"].as_u64() >= Some(6);
    let watch = |limit| {
        [
            "watch",
            "",
            "--prefix",
            "--position-file",
            "position",
            "--limit",
            limit,
        ]
    };
    if has_journals {
        cluster.ctl_ok(&watch("0"));
        cluster.ctl_ok(&["put", "item/new", "value"]);
        cluster.ctl_ok(&["delete", "item/new"]);
    } else {
        let sample = version.with_file_name("backups/2");
        let told = cluster.ctl(&["restore", &sample.to_string_lossy()]).stderr;
        assert!(String::from_utf8_lossy(&told).contains("need cluster version 6"));
        cluster.ctl_ok(&["watch", "key", "--limit", "0"]);
        cluster.assert_refused("watch key --values", "cluster_version 6");
        cluster.assert_refused("config set watch_keep_ms 0", "cluster_version 6");
    }
    compare(&cluster, &expected)?;

    // Restart, to verify that the data written by the first start is readable.
    cluster.kill_all().map_err(|error| error.to_string())?;
    let cluster = scenario::start(cluster).await?;
    if has_journals {
        let changes = cluster.ctl_ok(&watch("2"));
        assert_eq!(changes.matches("item/new").count(), 2, "{changes}");
    }
    compare(&cluster, &expected)
}

/// Checks the samples that only later versions have.
fn has_later_features(cluster: &Cluster, version: &Path) {
    let sample = |name: &str| Some(version.join(name)).filter(|path| path.exists());
    if let Some(path) = sample("transactional.tsv.zst") {
        let expected = archive::read(&path).expect("its content");
        assert_eq!(
            cluster.ctl_ok(&["export", "--txn"]),
            String::from_utf8_lossy(&expected)
        );
    }
    if let Some(path) = sample("users.json") {
        assert_eq!(cluster.json("user list"), users(&path));
    }
    if let Some(path) = sample("redis-commands.txt") {
        let mut connection = Connection::open(&cluster.resp()[0]).expect("a connection");
        for name in std::fs::read_to_string(path).expect("commands").lines() {
            let info = format!(
                "{:?}",
                connection
                    .call(&["command", "info", name])
                    .expect("an answer")
            );
            let unknown = format!(
                "{:?}",
                connection
                    .call(&["command", "info", "none"])
                    .expect("an answer")
            );
            assert_ne!(info, unknown, "the Redis command {name} is gone");
        }
    }
}

fn users(path: &Path) -> serde_json::Value {
    serde_json::from_slice(&std::fs::read(path).expect("users")).expect("JSON")
}

#[test]
fn a_backup_of_every_version_restores() {
    for version in versions_with("backup.tar.zst") {
        // A saved rule asks for three stores.
        let mut cluster = Cluster::new(binary(), 1, 3).expect("a plan");
        cluster.start_stores(3);
        archive::unpack(&version.join("backup.tar.zst"), cluster.log_dir()).expect("an archive");
        let backup = cluster.log_dir().join("backup").display().to_string();
        cluster.ctl_ok(&["restore", &backup]);
        if cluster.json(&format!("backup list {backup}"))[0]["with_users"] == true {
            cluster.ctl_ok(&[
                "restore",
                &backup,
                "--with-users",
                "--with-settings",
                "--yes",
            ]);
            assert_eq!(
                cluster.json("user list"),
                users(&version.join("users.json"))
            );
            assert!(cluster.ctl_ok(&["rule", "list"]).contains("item/"));
        }
        let expected = archive::read(&version.join("backup.jsonl.zst")).expect("its content");
        assert_eq!(compare(&cluster, &expected), Ok(()));
    }
}

#[tokio::test]
async fn value_files_of_every_version_open_whole() {
    for version in versions_with("values.tar.zst") {
        let dir = tempfile::tempdir().expect("a directory");
        archive::unpack(&version.join("values.tar.zst"), dir.path()).expect("an archive");
        let expected = archive::read(&version.join("values.jsonl.zst")).expect("its content");
        let (members, stores) = planned(&dir.path().join("data")).expect("the directories");
        let mut cluster = Cluster::at(binary(), dir.path(), members, stores).expect("a plan");
        // Start twice, to verify that the data written by the first start is readable.
        for start in 1..=2 {
            cluster = scenario::start(cluster).await.expect("it starts");
            assert_eq!(compare(&cluster, &expected), Ok(()), "start {start}");
            cluster.kill_all().expect("killed");
        }
    }
}

#[test]
fn an_encrypted_backup_of_every_version_restores() {
    assert_encrypted_samples_restore("restore backup");
}

#[test]
fn an_encrypted_archive_of_every_version_restores() {
    assert_encrypted_samples_restore("restore archive --at latest");
}

/// Runs `command` on an empty cluster, in a directory with the contents of `encrypted.tar.zst`.
fn assert_encrypted_samples_restore(command: &str) {
    for version in versions_with("encrypted.tar.zst") {
        let mut cluster = Cluster::new(binary(), 1, 1).expect("a plan");
        archive::unpack(&version.join("encrypted.tar.zst"), cluster.log_dir()).expect("an archive");
        // The harness gives the file of this name to `tinykv-ctl`.
        let keys = cluster.log_dir().join("keys");
        std::fs::rename(cluster.log_dir().join("sample.key"), &keys).expect("the key");
        let variable = (
            "TINYKV_BACKUP_KEY_FILE".to_owned(),
            keys.display().to_string(),
        );
        cluster.site(Node::Store(0)).environment.extend([variable]);
        cluster.start_stores(1);

        cluster.json(command);
        let expected = archive::read(&version.join("values.jsonl.zst")).expect("its content");
        assert_eq!(compare(&cluster, &expected), Ok(()));
    }
}

/// Configures one process per data directory, on a free port. Their previous addresses are
/// irrelevant.
fn planned(data: &Path) -> std::io::Result<(Vec<ProcessConfig>, Vec<ProcessConfig>)> {
    let entries = std::fs::read_dir(data)?.map(|entry| entry.map(|entry| entry.path()));
    let mut dirs = entries.collect::<Result<Vec<_>, _>>()?;
    dirs.sort();
    let ports = free_ports(2 * dirs.len())?;
    let planned = dirs
        .into_iter()
        .zip(ports.chunks(2))
        .map(|(dir, ports)| ProcessConfig {
            address: format!("127.0.0.1:{}", ports[0]),
            resp: (!is_placement(&dir)).then(|| format!("127.0.0.1:{}", ports[1])),
            site: Site {
                data_dir: Some(dir),
                ..Site::default()
            },
        });
    Ok(planned.partition(|process| process.site.data_dir.as_deref().is_some_and(is_placement)))
}

fn is_placement(dir: &Path) -> bool {
    dir.ends_with("placement-1")
}

/// Exports all records and checks that they match `expected`, in order. A later version may add
/// fields, such as the expiry time.
fn compare(cluster: &Cluster, expected: &[u8]) -> Result<(), String> {
    let file = cluster.log_dir().join("exported");
    let output = Command::new(cluster.binary())
        .args(["-u", &cluster.placements().join(",")])
        .args(["export", "--raw", "--records", "jsonl", "--yes", "--file"])
        .arg(&file)
        .output()
        .map_err(|error| error.to_string())?;
    let found = records(&std::fs::read(&file).unwrap_or_default());
    let expected = records(expected);
    let mut pairs = expected.iter().zip(&found);
    let is_told = |(expected, found): &(&Record, &Record)| {
        let mut fields = expected.iter();
        fields.all(|(name, value)| match (name.as_str(), found.get(name)) {
            // An export adds the remaining TTL to its own clock, so the seconds may vary.
            ("expires_at", Some(other)) => {
                let minute = |it: &serde_json::Value| Some(it.as_str()?.get(..16)?.to_owned());
                minute(value) == minute(other)
            }
            (_, other) => other == Some(value),
        })
    };
    let other = pairs.find(|pair| !is_told(pair));
    if other.is_none() && found.len() == expected.len() {
        return Ok(());
    }
    Err(format!(
        "{} records instead of {}; the first that differs: {other:?}; {output:?}\n{}",
        found.len(),
        expected.len(),
        cluster.logs()
    ))
}

type Record = serde_json::Map<String, serde_json::Value>;

fn records(lines: &[u8]) -> Vec<Record> {
    let records = serde_json::Deserializer::from_slice(lines).into_iter();
    let records: Result<_, _> = records.collect();
    records.expect("one JSON object a line")
}

/// Checks that some process exposes each metric in `listed`, which has one `NAME TYPE` per line.
async fn has_metrics(cluster: &Cluster, listed: &str) -> Result<(), String> {
    let mut told = String::new();
    for address in cluster.placements().iter().chain(&cluster.stores()) {
        told += &http::get(address, "/metrics").await?;
    }
    let told: BTreeSet<&str> = told
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE "))
        .collect();
    match listed.lines().find(|metric| !told.contains(metric)) {
        None => Ok(()),
        Some(metric) => Err(format!("no process tells the metric {metric} any more")),
    }
}
