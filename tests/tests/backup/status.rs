//! `status` counts only backups that still exist.

use super::cluster;

#[tokio::test]
async fn status_forgets_removed_backups() {
    let cluster = cluster(1).await;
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
}
