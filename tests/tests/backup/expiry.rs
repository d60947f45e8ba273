//! No copy of a key expires early, also if its cluster's time lagged behind the wall clock.

use tinykv_harness::resp::{Answer, Connection};
use tinykv_harness::{Cluster, FakeClock, Node, scenario};

use super::{await_archive, await_cut, cluster, cluster_with_clock};

/// Starts a cluster that archives to `a`, whose time is an hour behind, with three expiries in half an hour.
async fn paused_cluster() -> Option<(FakeClock, Cluster)> {
    let (clock, source) = cluster_with_clock(-3_600).await?;
    source.json("archive start a");
    clock.set(0).expect("written");
    source.json("config set replica_count 1");
    // A process sees the step up to a second later.
    source.poll_until(&["status"], |status| {
        let status: serde_json::Value = serde_json::from_str(status).expect("JSON");
        status["clock_ahead_ms"].as_i64() > Some(3_000_000)
    });
    let mut redis = Connection::open(&source.resp()[0]).expect("a connection");
    for line in [
        "SET string v EX 1800",
        "RPUSH list v",
        "EXPIRE list 1800",
        "HSET hash field v other v",
        "HEXPIRE hash 1800 FIELDS 1 field",
    ] {
        redis
            .call(&Vec::from_iter(line.split(' ')))
            .expect("a reply");
    }
    Some((clock, source))
}

/// Checks that the three expiries are half an hour away, and deletes their keys.
fn assert_time_left(target: &Cluster, from: &str) {
    let mut redis = Connection::open(&target.resp()[0]).expect("a connection");
    for line in ["TTL string", "TTL list", "HTTL hash FIELDS 1 field"] {
        let left = redis.call(&Vec::from_iter(line.split(' ')));
        let left = match left.expect("a reply") {
            Answer::Array(mut fields) => fields.remove(0),
            left => left,
        };
        assert!(
            matches!(left, Answer::Integer(1_500..=1_810)),
            "{from}: {line} is {left:?}"
        );
    }
    redis
        .call(&["DEL", "string", "list", "hash"])
        .expect("a reply");
}

#[tokio::test]
async fn no_key_expires_early_after_a_pause_of_the_source() {
    let (source, target) = tokio::join!(paused_cluster(), cluster(1));
    let Some((_clock, mut source)) = source else {
        return;
    };
    source.json("backup create b");
    await_cut(&source, &source);
    assert_eq!(source.json("restore b --dry-run")["equal"], 3);

    for from in ["b", "a --at latest"] {
        let restore = format!("restore {}/{from} --exact", source.log_dir().display());
        assert_eq!(target.json(&restore)["new"], 3, "{from}");
        assert_time_left(&target, from);
    }

    let store = Node::Store(0);
    scenario::stop(&mut source, store).await.expect("stopped");
    let (dir, file) = (source.data_dir(store), source.log_dir().join("keys.jsonl"));
    let (dir, file) = (dir.to_string_lossy(), file.to_string_lossy());
    source.ctl_ok(&["export", "--data-dir", &dir, "--file", &file]);
    target.ctl_ok(&["import", &file]);
    assert_time_left(&target, "the stopped store");
}

#[tokio::test]
async fn a_standby_whose_primary_lags_is_promoted_only_by_force() {
    let (primary, standby) = tokio::join!(paused_cluster(), cluster(1));
    let Some((_clock, primary)) = primary else {
        return;
    };
    await_cut(&primary, &primary);
    let follow = format!("standby follow {}/a", primary.log_dir().display());
    // It fails too if it has already reached a cut after the pause.
    standby.ctl(&Vec::from_iter(follow.split(' ')));
    await_archive(&standby, |it| it["error"].is_string());
    for command in ["standby status", "standby promote --yes"] {
        standby.assert_refused(command, "keys would expire that much early");
    }
    primary.json("put k001 v");
    standby.json("standby promote --force --yes");
}
