//! After a killed process or a full disk, a backup is either complete or absent, and the next
//! attempt resumes it (B1).

use std::os::unix::fs::MetadataExt;

use tinykv_harness::{Cluster, Node, Tmpfs, scenario, skip};

use super::{cluster, files, fill};

#[tokio::test]
async fn each_process_is_killed_during_a_backup() {
    let mut cluster = cluster(3).await;
    for (node, seed) in cluster.nodes().into_iter().zip(1..) {
        fill(&cluster, seed).await;
        cluster.json("backup create b --no-wait");
        cluster.kill(node).expect("killed");
        if node == Node::Store(0) {
            // That store may have a process of a clone.
            assert_eq!(cluster.ctl(&["clone", "list"]).status.code(), Some(2));
        }
        cluster.start(node).expect("started");
        scenario::wait(&mut cluster).await.expect("whole again");
        // The command is rejected while the first backup is in progress.
        cluster.poll_until(&["backup", "create", "b", "--wait"], |_| true);
        assert_eq!(cluster.json("restore b --dry-run")["equal"], 500);
    }
    assert_all_whole(&cluster, "b");
}

pub(super) fn assert_all_whole(cluster: &Cluster, url: &str) {
    for backup in cluster
        .json(&format!("backup list {url}"))
        .as_array()
        .expect("a list")
    {
        let id = backup["id"].as_str().expect("an id");
        assert_eq!(
            cluster.json(&format!("restore {url} {id} --dry-run"))["keys"],
            500
        );
    }
}

#[tokio::test]
async fn a_full_target_gets_no_manifest_and_keeps_its_files() {
    let cluster = cluster(1).await;
    let disk = Tmpfs(cluster.log_dir().join("b"));
    std::fs::create_dir(&disk.0).expect("made");
    if !disk.mount("size=1m") {
        return skip("a full backup target", "mounting a small disk needs root");
    }
    fill(&cluster, 1).await;
    cluster.assert_refused("backup create b --wait", "No space left");
    cluster.assert_refused("restore b", "holds no complete backup");
    assert!(
        cluster.json("backup schedule")["error"]
            .to_string()
            .contains("No space left")
    );
    let inodes = || {
        files(&cluster, "b/data")
            .iter()
            .map(|it| it.metadata().expect("there").ino())
            .collect::<Vec<_>>()
    };
    let before = inodes();
    assert!(disk.mount("remount,size=8m"));
    assert_eq!(
        cluster.json("backup create b --wait")["regions_unchanged"],
        2
    );
    assert_eq!(inodes().iter().filter(|it| before.contains(it)).count(), 2);
    assert_all_whole(&cluster, "b");
}
