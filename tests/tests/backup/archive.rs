//! Archives: past states, retention, and storage that fails.

use std::assert_matches;
use std::fs;

use tinykv_client::{Credentials, LeaderCalls, TransactionClient, TransactionOptions};
use tinykv_command::locking::Decision;
use tinykv_harness::abandon::{self, PRIMARY, SECONDARY};
use tinykv_harness::resp::{Answer, Connection};
use tinykv_harness::{Cluster, Node, ProcessConfig, Site, Tmpfs, free_ports, scenario};

use super::{PATIENCE, archived_time, await_archive, await_cut, cluster, files, fill};

#[tokio::test]
async fn an_exact_restore_undoes_writes_of_every_kind() {
    let cluster = cluster(1).await;
    fill(&cluster, 1).await;
    cluster.json("archive start a --with-users --wait");
    let mut redis = Connection::open(&cluster.resp()[0]).expect("it listens");
    let mut call = |line: &str| {
        redis
            .call(&Vec::from_iter(line.split(' ')))
            .expect("a reply")
    };
    call(&format!("RPUSH k2-list{}", " element".repeat(2_000)));
    call(&format!(
        "MSET{}",
        String::from_iter((0..1_500).map(|it| format!(" k3-{it} v")))
    ));
    call("SET k3-session v EX 3600");
    cluster.json("txn put k1-a 1 k4-b 2");
    cluster.json("role add readers read --prefix k");
    let (before, time) = (cluster.json("txn scan"), archived_time(&cluster));

    cluster.json("del --prefix k2 --raw --yes");
    cluster.json("txn put k1-a 3 k2-new 4");
    call(&format!(
        "MSET{}",
        String::from_iter((0..600).map(|it| format!(" k3-{it}+ v")))
    ));
    call("HSET z-new field value");
    await_cut(&cluster, &cluster);
    cluster.assert_refused("restore a", "holds an archive");
    cluster.assert_refused("backup create a", "holds an archive");
    cluster.assert_refused("restore a --at 1h-ago --yes", "cannot restore that time");
    cluster.assert_refused(
        &format!("restore a --at {time} --prefix k3 --exact"),
        "would remove 600 keys",
    );
    let done = cluster.json(&format!("restore a --at {time} --exact --with-users --yes"));
    assert_eq!(
        ["new", "overwritten", "removed"].map(|it| &done[it]),
        [101, 1, 602]
    );
    assert_eq!(cluster.json("txn scan"), before);
    assert_eq!(
        ["DBSIZE", "LLEN k2-list"].map(&mut call),
        [2_002, 2_000].map(Answer::Integer)
    );
    assert_matches!(call("TTL k3-session"), Answer::Integer(3_000..=3_600));
    assert!(files(&cluster, "a/restores").is_empty());
}

#[tokio::test]
async fn a_prefix_is_restored_with_the_outcomes_of_its_locks() {
    let cluster = cluster(1).await;
    cluster.json("archive start a --wait");
    let client = TransactionClient::connect(&cluster.placements(), TransactionOptions::default())
        .await
        .expect("connected");
    let start = client.now().await.expect("a timestamp");
    for key in [PRIMARY, SECONDARY] {
        abandon::lock(&cluster, start, key, PATIENCE / 60).await;
    }
    abandon::commit(
        &cluster,
        start,
        client.now().await.expect("a timestamp"),
        PRIMARY,
    )
    .await;
    let leaders = LeaderCalls::new(&cluster.placements(), &Credentials::default());
    abandon::decide_raw(&leaders, &["k001".into(), "k101".into()], Decision::Commit).await;
    // The last cut precedes the sweep of the raw locks.
    cluster.json("archive switch-over --yes");
    cluster.assert_refused("get k101", "is a standby");
    cluster.assert_refused("standby promote --archive a --yes", "give a new directory");
    assert_eq!(cluster.json("standby promote --yes")["is_complete"], true);
    assert_eq!(
        cluster.json("restore a --at latest --prefix k1 --to old/")["new"],
        2
    );
    assert!(cluster.ctl_ok(&["txn", "get", "old/50"]).contains("theirs"));
    assert!(cluster.ctl_ok(&["get", "old/01"]).contains("new"));
}

#[tokio::test]
async fn damage_leaves_a_gap_until_a_new_base() {
    let cluster = cluster(1).await;
    cluster.json("archive start a --wait");
    fill(&cluster, 1).await;
    let time = archived_time(&cluster);
    let file = files(&cluster, "a/changes").remove(0);
    let whole = fs::read(&file).expect("read");
    fs::write(&file, &whole[1..]).expect("written");
    fill(&cluster, 2).await;
    let (restore, before) = (
        format!("restore a --at {time} --yes"),
        cluster.json("checksum"),
    );
    cluster.assert_refused(&restore, "is damaged or missing");
    cluster.assert_refused(&restore, "cannot restore that time");
    assert_eq!(cluster.json("checksum"), before);
    cluster.assert_refused("archive verify a", "found 1 damaged file");
    await_archive(&cluster, |it| {
        it["gaps"] == 1 && it["restorable_from_ms"].is_u64()
    });

    fs::write(&file, whole).expect("written");
    assert_eq!(cluster.json("archive verify a")["keys"], 500);
    assert_eq!(cluster.json(&restore)["overwritten"], 500);
}

#[tokio::test]
async fn files_older_than_the_retention_are_removed() {
    let cluster = cluster(1).await;
    fill(&cluster, 1).await;
    let first = cluster.json("archive start a --keep 10s --wait")["restorable_from_ms"].as_u64();
    cluster.json("put k000 new");
    await_cut(&cluster, &cluster);
    let (data, changes) = (files(&cluster, "a/data"), files(&cluster, "a/changes"));
    await_archive(&cluster, |it| {
        cluster.ctl(&["del", "nothing"]);
        it["restorable_from_ms"].as_u64() > first && !changes[0].exists()
    });
    assert_eq!(
        data.iter().filter(|it| !it.exists()).count(),
        1,
        "unchanged regions share files"
    );
    assert_eq!(
        cluster.json("restore a --at latest --dry-run")["equal"],
        500
    );
}

#[tokio::test]
async fn a_full_archive_fails_no_write_and_fills_no_store() {
    let dir = tempfile::tempdir().expect("a directory");
    let mount = |name, bytes| Tmpfs::create(&dir.path().join(name), bytes);
    let Some((target, disk)) = mount("target", 1 << 20).zip(mount("disk", 700 << 20)) else {
        return tinykv_harness::skip("a full archive", "it needs root");
    };
    let process = |data_dir| {
        vec![ProcessConfig {
            address: format!("127.0.0.1:{}", free_ports(1).expect("a port")[0]),
            resp: None,
            site: Site {
                data_dir,
                ..Site::default()
            },
        }]
    };
    let cluster = Cluster::at(
        crate::binary(),
        dir.path(),
        process(None),
        process(Some(disk.0.join("store"))),
    );
    let cluster = scenario::start(cluster.expect("a plan"))
        .await
        .expect("it starts");
    cluster.json("config set replica_count 1");
    cluster.json("archive start ../target --wait");
    fill(&cluster, 0).await;
    await_archive(&cluster, |it| {
        it["error"]
            .as_str()
            .is_some_and(|it| it.contains("No space left"))
    });
    assert!(!cluster.ctl(&["status"]).status.success());
    cluster.assert_refused("archive switch-over --yes", "needs a working archive");
    target.leave_free(3 << 20);
    await_cut(&cluster, &cluster);
    assert_eq!(cluster.json("archive status")["gaps"], 0);

    for seed in 1..45 {
        fill(&cluster, seed).await;
    }
    await_archive(&cluster, |it| {
        it["restorable_from_ms"].is_null() || it["gaps"] == 1
    });
    target.leave_free(100 << 20);
    await_archive(&cluster, |it| {
        it["gaps"] == 1 && it["restorable_from_ms"].is_u64()
    });
    await_cut(&cluster, &cluster);
    assert_eq!(
        cluster.json("restore ../target --at latest --dry-run")["equal"],
        500
    );
}

#[tokio::test]
async fn a_recovery_begins_a_new_series() {
    let mut cluster = cluster(3).await;
    cluster.json("archive start a --wait");
    cluster.kill(Node::Store(0)).expect("killed");
    fill(&cluster, 1).await;
    await_cut(&cluster, &cluster);
    for store in [1, 2] {
        cluster.kill(Node::Store(store)).expect("killed");
    }
    cluster.poll_until(&["recover", "--data-dir", "store-1", "--yes"], |_| true);
    cluster.start(Node::Store(0)).expect("started");
    await_archive(&cluster, |it| {
        it["gaps"] == 1 && it["restorable_from_ms"].is_u64()
    });
    assert_eq!(cluster.json("archive verify a")["keys"], 0);
}
