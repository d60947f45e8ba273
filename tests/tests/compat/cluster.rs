//! Starts this version on the data of a released version's cluster that was killed with `kill -9`.

use std::collections::BTreeSet;
use std::path::Path;

use tinykv_harness::fixtures::within_limit;
use tinykv_harness::resp::Connection;
use tinykv_harness::{Cluster, Node, http};
use tinykv_process::version::{CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN};

use super::sample::{IdentityFile, Sample, isolated, kill_during_raise, start_at};
use super::{LAST_RELEASE, archive, release, users, versions_with};

#[test]
fn a_cluster_of_every_older_release_opens_whole_despite_kills_during_its_raise() {
    let mut older = versions_with("cluster.tar.zst");
    older.retain(|it| !it.ends_with(LAST_RELEASE));
    isolated(|| {
        for release in older {
            let sample = Sample::unpack(&release, "cluster");
            let mut cluster = sample.cluster("data");
            kill_during_raise(&mut cluster);
            start_at(&mut cluster, CLUSTER_VERSION_MAX);
            assert_transactions_and_users(&cluster, &release);
            sample.assert_equal(&cluster);
            assert_whole_after_kill(&mut cluster, &sample);
        }
    });
}

#[test]
fn a_cluster_of_the_last_release_keeps_its_version_until_it_is_raised() {
    isolated(|| {
        let release = release(LAST_RELEASE);
        let sample = Sample::unpack(&release, "cluster");
        let mut cluster = sample.cluster("data");
        start_at(&mut cluster, CLUSTER_VERSION_MIN);
        assert_transactions_and_users(&cluster, &release);
        // This comes first, because the metrics of Redis commands appear with the first command.
        assert_redis_commands(&cluster);
        within_limit(has_metrics(
            &cluster,
            include_str!("../../compat/metrics.txt"),
        ));
        sample.assert_equal(&cluster);

        // The last release can still start on every directory, also after a refused raise.
        let raise = format!("config set cluster_version {CLUSTER_VERSION_MAX}");
        cluster.kill(Node::Store(0)).expect("killed");
        cluster.assert_refused(&raise, "does not answer");
        start_at(&mut cluster, CLUSTER_VERSION_MIN);
        for node in cluster.nodes() {
            let format = IdentityFile::of(&cluster, node).format;
            assert_eq!(format, CLUSTER_VERSION_MIN, "{node:?}");
        }

        cluster.poll_until(&Vec::from_iter(raise.split(' ')), |_| true);
        assert_whole_after_kill(&mut cluster, &sample);
    });
}

#[test]
fn value_files_of_every_version_open_whole() {
    isolated(|| {
        for release in versions_with("values.tar.zst") {
            let sample = Sample::unpack(&release, "values");
            let mut cluster = sample.cluster("data");
            let version = match IdentityFile::of(&cluster, Node::Store(0)).format {
                CLUSTER_VERSION_MIN => CLUSTER_VERSION_MIN,
                _ => CLUSTER_VERSION_MAX,
            };
            // Start twice, to verify that the data written by the first start is readable.
            for _ in 0..2 {
                start_at(&mut cluster, version);
                sample.assert_equal(&cluster);
                cluster.kill_all().expect("killed");
            }
        }
    });
}

/// The sample's logs have steps that nothing proposes any more, open locks, and changes of settings that
/// were refused at its cluster version.
#[test]
fn old_logs_replay_with_their_old_results() {
    isolated(|| {
        let sample = Sample::unpack(&release(LAST_RELEASE), "unraised");
        let mut cluster = sample.cluster("data");
        kill_during_raise(&mut cluster);
        start_at(&mut cluster, CLUSTER_VERSION_MAX);
        sample.assert_equal(&cluster);

        let settings = cluster.json("config show");
        let settings = settings.as_array().expect("a list");
        for (name, refused) in [("watch_keep_ms", "0"), ("move_kib_per_s", "7777")] {
            let setting = settings.iter().find(|it| it["name"] == name).expect(name);
            assert_ne!(setting["value"], refused, "{name}");
        }

        // A lock that remained would block the write.
        for pair in 0..16 {
            for side in ["a", "z"] {
                cluster.json(&format!("put lock/{side}/{pair:02} free"));
            }
        }
    });
}

/// Checks that a raised cluster keeps its data and the journal of a new feed across a kill.
fn assert_whole_after_kill(cluster: &mut Cluster, sample: &Sample) {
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
    cluster.ctl_ok(&watch("0"));
    cluster.ctl_ok(&["put", "item/new", "value"]);
    cluster.ctl_ok(&["delete", "item/new"]);

    cluster.kill_all().expect("killed");
    start_at(cluster, CLUSTER_VERSION_MAX);
    let changes = cluster.ctl_ok(&watch("2"));
    assert_eq!(changes.matches("item/new").count(), 2, "{changes}");
    sample.assert_equal(cluster);
}

/// Checks the data that the first release lacks.
fn assert_transactions_and_users(cluster: &Cluster, release: &Path) {
    let sample = |name: &str| Some(release.join(name)).filter(|path| path.exists());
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
}

/// Checks that every released Redis command is known.
fn assert_redis_commands(cluster: &Cluster) {
    let mut connection = Connection::open(&cluster.resp()[0]).expect("a connection");
    let mut info = |name| {
        connection
            .call(&["command", "info", name])
            .expect("an answer")
    };
    let unknown = info("none");
    for name in include_str!("../../compat/redis-commands.txt").lines() {
        assert_ne!(info(name), unknown, "the Redis command {name} is gone");
    }
}

/// Checks that some process exposes each metric in `listed`, which has one `NAME TYPE` per line.
async fn has_metrics(cluster: &Cluster, listed: &str) -> Result<(), String> {
    let mut exposed = String::new();
    for address in cluster.placements().iter().chain(&cluster.stores()) {
        exposed += &http::get(address, "/metrics").await?;
    }
    let exposed: BTreeSet<&str> = exposed
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE "))
        .collect();
    match listed.lines().find(|metric| !exposed.contains(metric)) {
        None => Ok(()),
        Some(metric) => Err(format!("no process exposes the metric {metric} any more")),
    }
}
