//! The normal life cycle of backups.

use std::assert_matches;
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use serde_json::json;
use tinykv_client::Expiry;
use tinykv_harness::http;
use tinykv_harness::operator::split;

use super::{PATIENCE, client, cluster, files, fill};

#[tokio::test]
async fn another_cluster_gets_keys_expiry_and_transactions() {
    let (source, target) = (cluster(1).await, cluster(3).await);
    fill(&source, 1).await;
    let largest = vec![7; tinykv_keys::VALUE_BYTES_MAX];
    client(&source.placements())
        .put("largest", largest)
        .await
        .expect("written");
    source.json("put --ttl 5000 session alive");
    source.json(&format!("txn put k05 short k35 {}", "long".repeat(2_000)));
    let made = source.json("backup create b");
    assert_eq!(made["keys"], 504);
    let listed = source.json("backup list b")[0].take();
    assert_eq!(listed["id"], made["id"]);
    for default in ["is_one_moment", "with_users", "with_settings"] {
        assert_eq!(listed[default], true, "{default}");
    }
    let restore = format!("restore {}", made["url"].as_str().expect("a URL"));

    split(&target.placements(), &["k25"], PATIENCE)
        .await
        .expect("it splits");
    target.json("put k100 other");
    target.json("txn put k05 other");
    let before = &target.json("txn gc --hold reader --for 1h")["at"];
    target.assert_refused(&restore, "this would overwrite 2 keys");
    assert_eq!(target.json("count --raw")["count"], 1);
    assert_eq!(target.json(&format!("{restore} --yes"))["new"], 502);
    for question in ["checksum --raw", "checksum --txn", "txn scan"] {
        assert_eq!(target.json(question), source.json(question));
    }
    assert_eq!(
        target.json(&format!("txn get k05 --at {before}"))[0]["value"],
        "other"
    );
    let left = client(&target.placements())
        .expiry("session")
        .await
        .expect("read");
    assert_matches!(left, Expiry::In(left) if left.abs_diff(Duration::from_secs(4_900)).as_secs() < 102);

    assert_eq!(
        target.json(&format!("{restore} --prefix k12 --to old/"))["new"],
        10
    );
    assert_eq!(
        client(&target.placements()).get("old/3").await.ok(),
        client(&source.placements()).get("k123").await.ok()
    );
    assert_eq!(target.json("count --prefix old/")["count"], 10);
}

#[tokio::test]
async fn later_backups_write_only_changes_and_removals_keep_the_rest() {
    let cluster = cluster(1).await;
    cluster.json("config set replica_count 1");
    fill(&cluster, 1).await;
    let first = cluster.json("backup create b --wait");
    cluster.json("put k200 changed");
    let second = cluster.json("backup create b --wait");
    assert_eq!(
        (&second["regions"], &second["regions_unchanged"]),
        (&10.into(), &9.into())
    );
    assert_eq!(files(&cluster, "b/data").len(), 6);
    cluster.assert_refused("backup keep b --last 1", "would remove 1 backup and 1 file");
    assert_eq!(
        cluster.json("backup keep b --last 1 --yes")["backups"][0],
        first["id"]
    );
    assert_eq!(files(&cluster, "b/data").len(), 5);

    assert!(cluster.json("backup schedule")["verified_age_ms"].is_null());
    assert_eq!(cluster.json("backup verify b")["keys"], 500);
    cluster.poll_until(&["status"], |status| {
        !status.contains(r#""verified_age_ms": null"#)
    });
    assert_eq!(cluster.json("backup list b")[0]["is_verified"], true);
    let metrics = http::get(&cluster.placements()[0], "/metrics")
        .await
        .expect("a page");
    assert!(metrics.contains("tinykv_backup_verified_timestamp_seconds 1"));

    let schedule = |flags: &str| {
        let mut schedule = cluster.json(&format!("backup schedule {flags}"))["schedule"].take();
        let options = [
            "every_ms",
            "keep",
            "is_one_moment",
            "with_users",
            "with_settings",
        ];
        json!(options.map(|it| schedule[it].take()))
    };
    let removal = "would remove 1 existing backup";
    cluster.assert_refused("backup schedule --keep 9", "there is no schedule yet");
    cluster.assert_refused("backup schedule b --every 1s --keep 1", removal);
    assert_eq!(
        schedule("empty --every 1h --keep 1"),
        json!([3_600_000, 1, true, true, true])
    );
    assert_eq!(
        schedule("--per-region --without-users"),
        json!([3_600_000, 1, false, false, true])
    );
    assert_eq!(
        schedule("empty --every 2h"),
        json!([7_200_000, 1, false, false, true])
    );
    assert_eq!(
        schedule("--keep all --one-moment"),
        json!([7_200_000, null, true, false, true])
    );
    cluster.assert_refused("backup schedule b --keep 1", removal);
    cluster.json("backup schedule b --every 1s --keep 1 --yes");
    cluster.poll_until(&["backup", "list", "b"], |list| {
        !list.contains(&second["id"].to_string())
    });
    assert!(cluster.json("backup schedule --off")["schedule"].is_null());
    assert_eq!(files(&cluster, "b/data").len(), 5);
}

#[tokio::test]
async fn a_new_directory_is_closed_and_a_prepared_one_keeps_its_mode() {
    let cluster = cluster(1).await;
    let path = |name: &str| cluster.log_dir().join(name);
    fs::create_dir(path("prepared")).expect("made");
    fs::set_permissions(path("prepared"), PermissionsExt::from_mode(0o755)).expect("set");
    cluster.json("backup create prepared");
    cluster.json("backup create deep/backups");
    cluster.json("archive start archive");
    let mode = |name| {
        fs::metadata(path(name))
            .expect("there")
            .permissions()
            .mode()
    };
    let for_others = ["prepared", "deep/backups", "archive"].map(|it| mode(it) & 0o007);
    assert_eq!(for_others, [0o005, 0, 0]);
}

/// `tests/compat/backups` has a sample of each format. The samples are never regenerated.
#[tokio::test]
async fn the_sample_of_format_1_restores() {
    let cluster = cluster(1).await;
    cluster.ctl_ok(&[
        "restore",
        concat!(env!("CARGO_MANIFEST_DIR"), "/compat/backups/1"),
    ]);
    let pairs = |line| {
        let pair =
            |it: &serde_json::Value| format!("{}={}", it["key"], it["value"]).replace('"', "");
        cluster
            .json(line)
            .as_array()
            .expect("pairs")
            .iter()
            .map(pair)
            .collect::<Vec<_>>()
    };
    assert_eq!(pairs("scan"), ["empty=", "grüße=hello", "session=alive"]);
    assert_eq!(
        pairs("txn scan"),
        [
            "account=42".to_owned(),
            format!("long={}", "x".repeat(5_000))
        ]
    );
    assert_matches!(
        client(&cluster.placements()).expiry("session").await,
        Ok(Expiry::In(_))
    );
}
