//! Runs this program on the data directories of a sample, and compares what it serves.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde::Deserialize;
use tempfile::TempDir;
use tinykv_harness::fixtures::within_limit;
use tinykv_harness::{Cluster, Node, ProcessConfig, Site, free_ports, health, network, scenario};
use tinykv_process::version::CLUSTER_VERSION_MAX;
use tokio::time::{interval, timeout};

use super::{archive, binary};

/// Timeout for a cluster to reach an expected state.
pub(super) const PATIENCE: Duration = Duration::from_mins(1);

/// An unpacked sample.
pub(super) struct Sample {
    /// The records that the release exported.
    expected: Vec<u8>,
    /// The contents of the archive.
    dir: TempDir,
}

/// The file `IDENTITY` of a data directory.
#[derive(Deserialize)]
pub(super) struct IdentityFile {
    /// The cluster version that a program must support to start on the directory.
    pub(super) format: u32,
    pub(super) identity: Identity,
}

/// The numbers with which a process introduces itself.
#[derive(Deserialize)]
pub(super) struct Identity {
    pub(super) cluster_id: u64,
    pub(super) member_id: u64,
    pub(super) incarnation: u64,
    pub(super) start_number: u64,
}

impl Sample {
    /// Unpacks `NAME.tar.zst` of a release's directory, and reads `NAME.jsonl.zst`.
    pub(super) fn unpack(release: &Path, name: &str) -> Sample {
        let path = |extension| release.join(format!("{name}.{extension}.zst"));
        println!("{}", path("tar").display());
        let dir = tempfile::tempdir().expect("a directory");
        archive::unpack(&path("tar"), dir.path()).expect("an archive");
        let expected = archive::read(&path("jsonl")).expect("its content");
        Sample { expected, dir }
    }

    /// Returns the path of an entry of the archive.
    pub(super) fn path(&self, entry: &str) -> PathBuf {
        self.dir.path().join(entry)
    }

    /// Configures a process for each data directory in the entry `site`, on free ports.
    pub(super) fn cluster(&self, site: &str) -> Cluster {
        let entries = std::fs::read_dir(self.path(site)).expect("the data directories");
        let mut dirs: Vec<PathBuf> = entries.map(|it| it.expect("an entry").path()).collect();
        dirs.sort();
        let ports = free_ports(2 * dirs.len()).expect("free ports");
        let mut members = Vec::new();
        let mut stores = Vec::new();
        for (dir, ports) in dirs.into_iter().zip(ports.chunks(2)) {
            let name = dir.file_name().expect("a name").to_string_lossy();
            let is_store = name.starts_with("store-");
            let process = ProcessConfig {
                address: format!("127.0.0.1:{}", ports[0]),
                resp: is_store.then(|| format!("127.0.0.1:{}", ports[1])),
                site: Site {
                    data_dir: Some(dir),
                    ..Site::default()
                },
            };
            if is_store {
                stores.push(process);
            } else {
                members.push(process);
            }
        }
        Cluster::at(binary(), self.dir.path(), members, stores).expect("a plan")
    }

    /// Asserts that the cluster has exactly the sample's raw keys.
    #[track_caller]
    pub(super) fn assert_equal(&self, cluster: &Cluster) {
        self.assert_export_equals(cluster, &[]);
    }

    /// Asserts that an export with these options has exactly the sample's raw keys.
    #[track_caller]
    pub(super) fn assert_export_equals(&self, cluster: &Cluster, options: &[&str]) {
        if let Err(difference) = compare(cluster, options, &self.expected) {
            panic!("{difference}");
        }
    }
}

impl IdentityFile {
    /// Reads the file of a process.
    pub(super) fn of(cluster: &Cluster, node: Node) -> IdentityFile {
        let bytes = std::fs::read(cluster.data_dir(node).join("IDENTITY")).expect("IDENTITY");
        // A line with the checksum follows the object.
        let mut object = serde_json::Deserializer::from_slice(&bytes);
        IdentityFile::deserialize(&mut object).expect("JSON")
    }
}

/// Runs `work` with a loopback of its own, if this machine allows that. A store is called at its stored
/// address until it registers again, and another program may have that port.
pub(super) fn isolated(work: impl FnOnce() + Send) {
    network::within_if_possible(|_| work());
}

/// Starts the processes that do not run, and waits until all regions are replicated at `version`.
pub(super) fn start_at(cluster: &mut Cluster, version: u32) {
    cluster.start_all().expect("started");
    await_version(cluster, version);
    within_limit(scenario::wait(cluster));
}

/// Waits until placement reports this cluster version.
pub(super) fn await_version(cluster: &Cluster, version: u32) {
    let placements = cluster.placements();
    await_condition(cluster, Duration::from_millis(50), async || {
        let overview = health::overview(&placements).await;
        overview.is_some_and(|it| it.cluster_version == version)
    });
}

/// Starts a cluster that raises its version by itself, and kills all its processes twice: when the first
/// member has marked its directory, which precedes the raise, and when the first store has, which follows it.
pub(super) fn kill_during_raise(cluster: &mut Cluster) {
    let members = (0..cluster.placements().len()).map(Node::Placement);
    let stores = (0..cluster.stores().len()).map(Node::Store);
    for nodes in [Vec::from_iter(members), Vec::from_iter(stores)] {
        cluster.start_all().expect("started");
        let is_marked =
            |node: &Node| IdentityFile::of(cluster, *node).format == CLUSTER_VERSION_MAX;
        // The steps of a raise follow each other within milliseconds.
        await_condition(cluster, Duration::from_millis(2), async || {
            nodes.iter().any(is_marked)
        });
        cluster.kill_all().expect("killed");
    }
}

/// Evaluates `holds` once in each `period`, until it is true.
pub(super) fn await_condition(cluster: &Cluster, period: Duration, holds: impl AsyncFn() -> bool) {
    within_limit(async {
        let mut polls = interval(period);
        let polling = async {
            while !holds().await {
                polls.tick().await;
            }
        };
        let held = timeout(PATIENCE, polling).await;
        held.map_err(|_| format!("the expected state was not reached\n{}", cluster.logs()))
    });
}

/// Exports all records and checks that they match `expected`, in order. A later version may add
/// fields, such as the expiry time.
pub(super) fn compare(cluster: &Cluster, options: &[&str], expected: &[u8]) -> Result<(), String> {
    let file = cluster.log_dir().join("exported");
    let output = Command::new(cluster.binary())
        .args(["-u", &cluster.placements().join(","), "--timeout", "60"])
        .args(["export", "--raw", "--records", "jsonl", "--yes", "--file"])
        .arg(&file)
        .args(options)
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
