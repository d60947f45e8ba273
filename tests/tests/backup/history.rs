//! An archive is one history, has the requested second, and loses none of it unasked (B8, B12, B15).

use std::fs;
use std::process::Command;
use std::time::Duration;

use tinykv_backup::manifest::format_ms;
use tinykv_env::OsEnv;
use tinykv_harness::resp::{Answer, Connection};
use tinykv_harness::{Cluster, Node, scenario};
use tokio::time::sleep;

use super::{
    archived_time, await_archive, await_cut, cluster, cluster_with_clock, files, fill,
    primary_and_standby, wait_until,
};

/// Returns the argument of `--at` for the wall clock's time.
fn now() -> String {
    format_ms(OsEnv::shared().wall_clock().as_millis() as u64)
}

/// Returns the value that `k001` had at a time.
fn value_at(cluster: &Cluster, time: &str) -> serde_json::Value {
    cluster.json(&format!(
        "restore a --at {time} --prefix k001 --to past --yes"
    ));
    cluster.json("get past")[0]["value"].take()
}

#[tokio::test]
async fn options_that_are_not_given_keep_their_values() {
    let cluster = cluster(1).await;
    let options = |line| {
        let mut status = cluster.json(line);
        serde_json::json!(["keep_ms", "with_users", "with_settings"].map(|it| status[it].take()))
    };
    let month_ms = 30 * 24 * 3_600_000_u64;
    cluster.json("archive start a --keep 30d --without-users --without-settings --wait");
    let expected = serde_json::json!([month_ms, true, false]);
    assert_eq!(options("archive start a --with-users"), expected);
    cluster.assert_refused("archive start a --keep 7d", "would shorten the history");

    cluster.json("archive stop");
    cluster.assert_refused("archive start a --keep 7d", "would shorten the history");
    assert_eq!(options("archive start a"), expected);
    assert_eq!(
        options("archive start a --keep 1h --yes"),
        serde_json::json!([3_600_000, true, false])
    );
}

#[tokio::test]
async fn a_stop_archives_the_last_writes_or_is_refused() {
    let cluster = cluster(1).await;
    cluster.json("archive start a --wait");
    fill(&cluster, 1).await;
    assert_eq!(cluster.json("archive stop")["is_complete"], true);
    assert_eq!(cluster.json("archive verify a")["keys"], 500);

    cluster.json("archive start b --wait");
    let [archive, lost] = ["b", "lost"].map(|it| cluster.log_dir().join(it));
    fs::rename(&archive, &lost).expect("renamed");
    cluster.json("put late v");
    cluster.assert_refused("archive stop", "give them up with --force");
    fs::rename(&lost, &archive).expect("renamed");
    await_archive(&cluster, |it| it["error"].is_null());
    await_cut(&cluster, &cluster);
    let plan = cluster.json("restore b --at latest --prefix late --dry-run");
    assert_eq!(plan["equal"], 1);

    fs::rename(archive, lost).expect("renamed");
    cluster.json("put k001 v");
    assert_eq!(cluster.json("archive stop --force")["is_complete"], false);
}

#[tokio::test]
async fn volumes_that_return_to_a_snapshot_begin_a_new_series() {
    let (mut primary, standby) = primary_and_standby().await;
    let volumes = Vec::from_iter(primary.nodes().into_iter().map(|node| {
        let dir = primary.data_dir(node).to_owned();
        (dir.with_extension("snapshot"), dir)
    }));
    primary.kill_all().expect("killed");
    for (snapshot, dir) in &volumes {
        let copied = Command::new("cp").arg("-a").args([dir, snapshot]).status();
        assert!(copied.expect("it runs").success());
    }
    let mut primary = scenario::start(primary).await.expect("it starts");
    fill(&primary, 1).await;
    await_cut(&standby, &primary);

    primary.kill_all().expect("killed");
    for (snapshot, dir) in &volumes {
        fs::remove_dir_all(dir).expect("removed");
        fs::rename(snapshot, dir).expect("renamed");
    }
    let primary = scenario::start(primary).await.expect("it starts");
    primary.json("put k002 v");
    await_archive(&standby, |it| {
        let error = it["error"].as_str();
        error.is_some_and(|it| it.contains("gone back in time"))
    });
    await_archive(&primary, |it| {
        it["gaps"] == 1 && it["restorable_from_ms"].is_u64()
    });
    await_cut(&primary, &primary);
    let verified = primary.json("archive verify a");
    assert_eq!([&verified["keys"], &verified["gaps"]], [2, 1]);
}

#[tokio::test]
async fn a_time_without_a_cut_is_listed_and_refused() {
    let mut cluster = cluster(1).await;
    cluster.json("archive start a --wait");
    let mut redis = Connection::open(&cluster.resp()[0]).expect("it listens");
    let mut set = |value| {
        let reply = redis.call(&["SET", "k001", value]);
        assert_eq!(reply.expect("a reply"), Answer::ok());
    };
    set("before");
    let before = archived_time(&cluster);

    // Cuts need placement, and these writes do not.
    cluster.kill(Node::Placement(0)).expect("killed");
    set("during");
    sleep(Duration::from_secs(7)).await;
    let during = now();
    cluster.start(Node::Placement(0)).expect("started");
    let after = archived_time(&cluster);

    let restore = format!("restore a --at {during} --exact --yes");
    cluster.assert_refused(&restore, "the nearest times are");
    let status = cluster.json("archive status a");
    let mut outages = status["periods_without_cuts"]
        .as_array()
        .into_iter()
        .flatten();
    let during = Some(during.as_str());
    assert!(
        outages.any(|it| it["from"].as_str() < during && during < it["to"].as_str()),
        "{status}"
    );
    assert_eq!(value_at(&cluster, &before), "before");
    assert_eq!(value_at(&cluster, &after), "during");
}

#[tokio::test]
async fn times_follow_a_step_of_the_wall_clock() {
    let Some((clock, cluster)) = cluster_with_clock(-60).await else {
        return;
    };
    cluster.json("archive start a --wait");
    clock.set(0).expect("written");
    cluster.json("put k001 paid");
    // Cuts have the new time, though the cluster's own needs twenty minutes to catch up.
    await_cut(&cluster, &cluster);
    let before = now();
    cluster.json("put k001 mistake");
    await_cut(&cluster, &cluster);
    assert_eq!(value_at(&cluster, &before), "paid");
}

#[tokio::test]
async fn no_file_stays_long_enough_for_a_lifecycle_rule() {
    let cluster = cluster(1).await;
    fill(&cluster, 1).await;
    cluster.json("archive start a --keep 10s --wait");
    let marker = cluster.log_dir().join("a/TINYKV");
    let modified = |file| fs::metadata(file).and_then(|it| it.modified()).ok();
    let first = files(&cluster, "a/data")
        .into_iter()
        .chain([marker.clone()]);
    let first = Vec::from_iter(first.map(|it| (modified(it.clone()), it)));
    wait_until("every file is rewritten or removed", || {
        cluster.ctl(&["del", "nothing"]);
        first
            .iter()
            .all(|(time, file)| modified(file.clone()) != *time)
    });

    fs::remove_file(&marker).expect("removed");
    wait_until("the marker is repaired", || {
        cluster.ctl(&["del", "nothing"]);
        marker.exists()
    });
    let plan = cluster.json("restore a --at latest --dry-run");
    assert_eq!(plan["equal"], 500);
}
