//! `status` counts only backups that still exist.

use tinykv_harness::Node;

use super::cluster;

#[tokio::test]
async fn status_forgets_removed_backups() {
    let mut cluster = cluster(1).await;
    cluster.json("config set replica_count 1");
    let wait_for = |completed: bool, verified: bool| {
        cluster.poll_until(&["status"], |status| {
            let has = |field| !status.contains(&format!(r#""{field}_age_ms": null"#));
            (has("completed"), has("verified")) == (completed, verified)
        });
    };
    let backup = cluster.json("backup create b --wait");
    wait_for(true, false);
    cluster.ctl_ok(&[
        "backup",
        "delete",
        "b",
        backup["id"].as_str().expect("an id"),
        "--yes",
    ]);
    wait_for(false, false);

    cluster.json("backup create b --wait");
    cluster.json("backup verify b");
    wait_for(true, true);
    cluster.json("backup schedule b --every 1h --keep 1 --yes");
    wait_for(true, false);

    // A schedule does not replace a target that has vanished.
    cluster.json("backup schedule --every 1s");
    cluster.kill(Node::Store(0)).expect("killed");
    let [target, moved] = ["b", "moved"].map(|it| cluster.log_dir().join(it));
    std::fs::rename(&target, moved).expect("moved");
    std::fs::create_dir(&target).expect("an empty mount point");
    cluster.start(Node::Store(0)).expect("started");
    cluster.poll_until(&["backup", "schedule"], |it| {
        it.contains("check the volume")
    });
    assert_eq!(target.read_dir().expect("a directory").count(), 0);
}
