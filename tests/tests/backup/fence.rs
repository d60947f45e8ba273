//! Promotions whose old primary, archive or clock is not well (B11, B13).

use std::fs;
use std::os::unix::fs::symlink;
use std::process::Command;

use tinykv_harness::{Cluster, Node};

use super::{
    await_archive, await_cut, cluster, cluster_with_clock, files, is_read_only,
    primary_and_standby, wait_until,
};

/// Orders a promotion, and stops waiting for it.
fn abandon_promotion(standby: &Cluster) {
    let promotion = Command::new(standby.binary())
        .args(["-u", &standby.placements()[0]])
        .args(["standby", "promote", "--yes", "--timeout", "2"])
        .output();
    assert!(!promotion.expect("it runs").status.success());
}

#[tokio::test]
async fn an_old_primary_without_placement_stops_and_stays_stopped() {
    let (mut primary, standby) = primary_and_standby().await;
    primary.kill(Node::Placement(0)).expect("killed");
    assert_eq!(standby.json("standby promote --yes")["has_fenced"], false);
    wait_until("the store stops", || is_read_only(&primary));

    // Only the store's own disk can say so now.
    let archive = primary.log_dir().join("a");
    fs::rename(&archive, archive.with_extension("lost")).expect("renamed");
    primary.kill(Node::Store(0)).expect("killed");
    primary.start_all().expect("started");
    await_archive(&primary, |it| it["role"] == "fenced");
    primary.assert_refused("put k001 v", "has handed over");
    primary.json("standby promote --force --yes");
    primary.json("put k001 v");
}

#[tokio::test]
async fn a_promotion_warns_of_a_primary_that_has_left_the_archive() {
    let (primary, standby) = primary_and_standby().await;
    primary.json("archive stop");
    primary.json("archive start b --wait");
    await_archive(&standby, |it| {
        it["error"] == "the primary has stopped writing this archive"
    });
    standby.assert_refused("standby promote", "may still accept writes");
    assert_eq!(standby.json("standby promote --yes")["has_fenced"], false);

    // The fence is of another history, even in the primary's current archive.
    let [old, new] = ["a", "b"].map(|it| primary.log_dir().join(it).join("fences"));
    fs::rename(old, new).expect("the promotion has written a fence");
    await_cut(&primary, &primary);
    await_cut(&primary, &primary);
    primary.json("put k001 v");
}

#[tokio::test]
async fn a_pending_promotion_is_shown_and_can_be_cancelled() {
    let (primary, standby) = tokio::join!(cluster(1), cluster(1));
    primary.json("archive start a --wait");
    let (archive, mount) = (primary.log_dir().join("a"), standby.log_dir().join("mount"));
    symlink(&archive, &mount).expect("linked");
    standby.json("standby follow mount --wait");
    fs::remove_file(&mount).expect("removed");
    abandon_promotion(&standby);
    await_archive(&standby, |it| it["is_promoting"] == true);
    assert_eq!(standby.json("standby cancel")["may_have_fenced"], false);

    symlink(&archive, &mount).expect("linked");
    await_cut(&standby, &primary);
    primary.json("put k001 v");
    standby.assert_refused("get k001", "is a standby");
}

#[tokio::test]
async fn a_promotion_that_has_raised_its_fence_cannot_be_cancelled() {
    let (mut primary, standby) = primary_and_standby().await;
    primary.kill_all().expect("killed");
    abandon_promotion(&standby);
    wait_until("the fence", || !files(&primary, "a/fences").is_empty());
    assert!(!standby.ctl(&["standby", "cancel"]).status.success());
    standby.poll_until(&["get", "k001"], |_| true);
}

#[tokio::test]
async fn a_forced_promotion_needs_no_answer_from_the_archive() {
    let (mut primary, standby) = primary_and_standby().await;
    primary.kill_all().expect("killed");
    // Opening a named pipe never returns, like a file on a lost NFS server.
    let [pipe, marker] = ["pipe", "a/TINYKV"].map(|it| primary.log_dir().join(it));
    let made = Command::new("mkfifo").arg(&pipe).status();
    assert!(made.expect("it runs").success());
    fs::rename(pipe, marker).expect("renamed");
    await_archive(&standby, |it| it["error"].is_string());

    let outcome = standby.json("standby promote --force --yes");
    assert_eq!(outcome["has_fenced"], false);
    standby.json("get k001");
    await_archive(&standby, |it| it["pending_fence"].is_string());
}

#[tokio::test]
async fn a_standby_has_the_users_and_settings_of_a_lost_archive() {
    let (mut primary, standby) = primary_and_standby().await;
    standby.json("role add own read --prefix k");
    primary.json("role add readers read --prefix k");
    primary.json("config set hot_limit 9");
    primary.json("rule set --prefix k1 --replicas 1");
    let settings = primary.json("config show");
    await_cut(&standby, &primary);
    primary.kill_all().expect("killed");
    fs::remove_dir_all(primary.log_dir().join("a")).expect("removed");

    standby.json("standby promote --force --with-users --yes");
    let roles = standby.ctl_ok(&["role", "list"]);
    assert!(
        roles.contains("readers") && !roles.contains("own"),
        "{roles}"
    );
    assert!(standby.ctl_ok(&["rule", "list"]).contains("k1"));
    assert_eq!(standby.json("config show"), settings);
}

#[tokio::test]
async fn a_clock_that_is_a_day_ahead_is_named_before_the_primary_stops() {
    let Some((_clock, primary)) = cluster_with_clock(2 * 24 * 3_600).await else {
        return;
    };
    let standby = cluster(1).await;
    primary.json("put k001 v");
    primary.json("archive start a --wait");
    let follow = format!("standby follow {}/a --wait", primary.log_dir().display());
    for command in [&follow, "standby status", "standby promote --yes"] {
        standby.assert_refused(command, "ahead of this cluster's clock");
    }
    primary.json("put k001 v");

    standby.json("standby promote --force --yes");
    standby.json("txn put k002 v");
    wait_until("the primary stops", || is_read_only(&primary));
}

#[tokio::test]
async fn a_second_standby_is_not_promoted_after_a_forced_first() {
    let ((primary, first), second) = tokio::join!(primary_and_standby(), cluster(1));
    let [archive, lost] = ["a", "lost"].map(|it| primary.log_dir().join(it));
    second.json(&format!("standby follow {} --wait", archive.display()));
    fs::rename(&archive, &lost).expect("renamed");
    first.json("standby promote --force --yes");
    fs::rename(&lost, &archive).expect("renamed");
    await_archive(&first, |it| it.is_null());

    wait_until("the second standby notices the fence", || {
        let promotion = second.ctl(&["standby", "promote", "--yes"]);
        assert!(!promotion.status.success());
        String::from_utf8_lossy(&promotion.stderr).contains("another cluster was promoted")
    });
    await_archive(&second, |it| it["is_promoting"] == false);
}
