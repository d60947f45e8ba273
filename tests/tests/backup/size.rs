//! Backups under load, restores into many regions, and the temporary cluster of `restore --at` (B17).

use std::process::Command;

use tinykv_harness::load::Load;
use tinykv_harness::{Cluster, Node, Tmpfs};

use super::{PATIENCE, client, cluster, fill};

/// Returns the command that compares a cluster with the newest state of its archive.
fn dry_run(cluster: &Cluster) -> Command {
    let mut command = Command::new(cluster.binary());
    command
        .args(["-u", &cluster.placements()[0]])
        .args(["restore", "a", "--at", "latest", "--dry-run"])
        .current_dir(cluster.log_dir());
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn a_backup_finishes_under_steady_writes() {
    let cluster = cluster(1).await;
    fill(&cluster, 1).await;
    cluster.json("backup create seed --wait");
    for copy in 0..15 {
        cluster.json(&format!("restore seed --to k{copy}/"));
    }
    let load = Load::start(&client(&cluster.placements()), 16, 100, false, 0);
    let warmed = load.wait_for_writes(1_000, PATIENCE).await;
    warmed.expect("the writers run");

    // With 0.5 % of a processor, these 32 MiB take minutes, and the command times out.
    let backup = cluster.json("backup create b --wait");
    assert!(
        backup["written_bytes"].as_u64() > Some(30 << 20),
        "{backup}"
    );
    load.stop().await;
}

#[tokio::test]
async fn a_restore_into_many_regions_reads_its_file_once() {
    let cluster = cluster(1).await;
    fill(&cluster, 1).await;
    cluster.json("backup create b --wait");
    let keys = Vec::from_iter((1..50).map(|it| format!("new/k{:03}", it * 10)));
    cluster.json(&format!("region split {} --wait", keys.join(" ")));
    let read_bytes = || {
        let id = cluster.process_id(Node::Store(0)).expect("running");
        let counts = std::fs::read_to_string(format!("/proc/{id}/io")).expect("counts");
        let bytes = counts.lines().find_map(|it| it.strip_prefix("rchar: "));
        bytes.and_then(|it| it.parse::<u64>().ok()).expect("rchar")
    };

    // The file has 2 MB in two blocks.
    let before = read_bytes();
    cluster.json("restore b --to new/ --dry-run");
    let read = read_bytes() - before;
    assert!(read < 20 << 20, "{read} bytes were read");

    cluster.json("restore b --to new/");
    let again = cluster.json("restore b --to new/ --dry-run");
    assert_eq!(again["equal"], 500, "{again}");
}

#[tokio::test]
async fn the_temporary_cluster_inherits_no_settings() {
    let cluster = cluster(1).await;
    cluster.json("archive start a --wait");
    // The containers of `deploy/compose.yaml` have these variables.
    let output = dry_run(&cluster)
        .env("TINYKV_NAME", "placement-2")
        .env("TINYKV_ADDR", &cluster.stores()[0])
        .env("TINYKV_ADVERTISE_ADDR", &cluster.stores()[0])
        .env("TINYKV_RESP_ADDR", &cluster.resp()[0])
        .output()
        .expect("it runs");
    assert!(output.status.success(), "{output:?}");
}

#[tokio::test]
async fn a_small_temporary_directory_is_refused_with_the_space_that_is_enough() {
    let dir = tempfile::tempdir().expect("a directory");
    let Some(disk) = Tmpfs::create(&dir.path().join("disk"), 600 << 20) else {
        return tinykv_harness::skip("a small TMPDIR", "it needs root");
    };
    let cluster = cluster(1).await;
    fill(&cluster, 1).await;
    cluster.json("archive start a --wait");
    let run_with = |mib: u64| {
        disk.leave_free(mib << 20);
        let output = dry_run(&cluster).env("TMPDIR", &disk.0).output();
        output.expect("it runs")
    };
    let refusal = String::from_utf8_lossy(&run_with(180).stderr).into_owned();
    assert!(
        refusal.contains("needs about 40") && refusal.contains("standby follow"),
        "{refusal}"
    );
    let output = run_with(410);
    assert!(output.status.success(), "{output:?}");
}
