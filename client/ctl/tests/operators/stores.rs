//! Tests of store draining, tombstone removal, leader eviction and settings.

use super::*;

#[tokio::test]
async fn a_drain_waits_and_shows_remaining_work_and_blockers() {
    let fake = Fake::start().await;
    let ran = fake.ctl(&["store", "drain", "9"]).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    assert_eq!(ran.out, "store 9 has left the cluster\n");
    let lines: Vec<&str> = ran.err.lines().collect();
    assert_eq!(
        lines,
        [
            "4 regions left (1 as leader, 2 being moved)",
            "2 regions left (1 as leader, 2 being moved); about 2 s remaining",
            "blocked: region 7 has no known leader",
        ]
    );
    use placement::Leaving::{Begin, Look};
    assert_eq!(fake.world().drains, [Begin, Look, Look]);
}

#[tokio::test]
async fn a_drain_is_begun_cancelled_or_refused() {
    let fake = Fake::start().await;
    let begun = fake.ctl(&["store", "drain", "9", "--no-wait"]).await;
    assert_eq!(begun.code, Some(0), "{begun:?}");
    assert!(
        begun.out.starts_with("store 9 is being drained: 4 regions"),
        "{begun:?}"
    );
    let stays = fake.ctl(&["store", "cancel-drain", "9"]).await;
    assert_eq!(stays.code, Some(0), "{stays:?}");
    assert!(
        stays
            .out
            .starts_with("store 9 stays in the cluster with 2 regions"),
        "{stays:?}"
    );
    fake.world().refusal = Some("store 9 is needed");
    let refused = fake.ctl(&["store", "drain", "9", "--wait"]).await;
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.err.contains("store 9 is needed"), "{refused:?}");
}

#[tokio::test]
async fn a_leader_eviction_is_started_cancelled_or_refused() {
    let fake = Fake::start().await;
    let ran = fake.ctl(&["store", "evict-leader", "9"]).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    let left = |count| format!("store 9 still leads {count} regions");
    assert_eq!(ran.out, "store 9 leads no regions\n");
    let lines: Vec<&str> = ran.err.lines().collect();
    let blocked = "blocked: no other store can lead region 7";
    assert_eq!(lines, [left(2).as_str(), left(1).as_str(), blocked]);
    let ends = fake.ctl(&["store", "cancel-evict-leader", "9"]).await;
    assert_eq!(
        (ends.code, ends.out.as_str()),
        (Some(0), "store 9 may lead regions again\n")
    );
    fake.world().refusal = Some("store 9 is the last that may lead");
    let refused = fake.ctl(&["store", "evict-leader", "9"]).await;
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(
        refused.err.contains("the last that may lead"),
        "{refused:?}"
    );
}

#[tokio::test]
async fn regions_are_scattered_waited_for_and_refused() {
    let fake = Fake::start().await;
    let ran = fake.ctl(&["region", "scatter", "2", "4", "--wait"]).await;
    assert_eq!(
        (ran.code, ran.out.as_str()),
        (Some(0), "the regions are spread\n")
    );
    assert_eq!(
        ran.err,
        "2 regions left to spread, 1 being moved\n1 region left to spread, 1 being moved\n"
    );
    let asked = std::mem::take(&mut fake.world().scatters);
    let begun: Vec<bool> = asked.iter().map(|asked| asked.begin).collect();
    assert_eq!(begun, [true, false, false]);
    assert!(asked.iter().all(|asked| asked.region_ids == [2, 4]));
    let all = fake.ctl(&["region", "scatter", "--all"]).await;
    assert_eq!(all.code, Some(0), "{all:?}");
    assert_eq!(fake.world().scatters[0].region_ids, [0; 0]);
    let nothing = fake.ctl(&["region", "scatter"]).await;
    assert_eq!(nothing.code, Some(1), "{nothing:?}");
    fake.world().refusal = Some("region 77 is not known; see `region list`");
    let refused = fake.ctl(&["region", "scatter", "77"]).await;
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(
        refused.err.contains("region 77 is not known"),
        "{refused:?}"
    );
}

#[tokio::test]
async fn prefixes_are_kept_listed_and_released() {
    let fake = Fake::start().await;
    let kept = fake.ctl(&["region", "keep", "user:"]).await;
    assert_eq!(kept.code, Some(1), "{kept:?}");
    assert_eq!(kept.out, " PREFIX  REGIONS\n user:   2,4\n", "{kept:?}");
    assert!(kept.err.contains("region merge 2 4"), "{kept:?}");
    let ended = fake.ctl(&["region", "keep", "user:", "--end"]).await;
    assert_eq!(ended.out, "no prefixes are kept together\n", "{ended:?}");
    let wrong = fake.ctl(&["region", "keep", "--end"]).await;
    assert_eq!(wrong.code, Some(1), "{wrong:?}");
    fake.world().refusal = Some("a prefix must have 1 to 1024 bytes");
    let refused = fake.ctl(&["region", "keep", ""]).await;
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.err.contains("1 to 1024"), "{refused:?}");
}

#[tokio::test]
async fn a_scatter_ends_when_placement_gets_a_new_leader() {
    let fake = Fake::start().await;
    fake.world().forgets_after = Some(1);
    let ran = fake.ctl(&["region", "scatter", "2", "--wait"]).await;
    assert_eq!(ran.code, Some(1), "{ran:?}");
    assert!(ran.err.contains("has a new leader"), "{ran:?}");
}

#[tokio::test]
async fn store_labels_are_set_shown_or_refused() {
    let fake = Fake::start().await;
    let set = fake.ctl(&["store", "label", "9", "zone=a,host=h1"]).await;
    assert_eq!(
        (set.code, set.out.as_str()),
        (Some(0), "store 9 has the labels zone=a,host=h1\n")
    );
    let shown = fake.ctl(&["store", "label", "9"]).await;
    assert_eq!(shown.out, "store 9 has no labels\n");
    let wrong = fake.ctl(&["store", "label", "9", "zone"]).await;
    assert_eq!(wrong.code, Some(1), "{wrong:?}");
    assert!(wrong.err.contains("expected LEVEL=VALUE"), "{wrong:?}");
    fake.world().refusal = Some("there is no level `row`: a label names one of zone,rack,host");
    let refused = fake.ctl(&["store", "label", "9", "row=7"]).await;
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.err.contains("there is no level"), "{refused:?}");
}

#[tokio::test]
async fn tombstones_are_removed_singly_or_all_at_once() {
    let fake = Fake::start().await;
    let one = fake.ctl(&["store", "remove-tombstone", "9"]).await;
    assert_eq!(
        (one.code, one.out.as_str()),
        (Some(0), "removed tombstone store 9\n")
    );
    let all = fake.ctl(&["store", "remove-tombstone"]).await;
    assert_eq!(
        all.out,
        "removed tombstone store 8\nremoved tombstone store 9\n"
    );
    fake.world().refusal = Some("store 9 is not a tombstone; drain it first");
    let refused = fake.ctl(&["store", "remove-tombstone", "9"]).await;
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.err.contains("is not a tombstone"), "{refused:?}");
    let nobody = fake.ctl(&["store", "remove-tombstone", "0"]).await;
    assert_eq!(nobody.code, Some(1), "{nobody:?}");
}

#[tokio::test]
async fn settings_are_shown_set_and_refused() {
    let fake = Fake::start().await;
    let shown = fake.ctl(&["config", "show"]).await;
    assert_eq!(shown.code, Some(0), "{shown:?}");
    assert!(shown.out.contains("transfers_max"), "{shown:?}");
    let set = fake.ctl(&["config", "set", "transfers_max", "9"]).await;
    assert_eq!(
        (set.code, set.out.as_str()),
        (Some(0), "transfers_max is 9\n")
    );
    fake.world().refusal = Some("transfers_max must be a whole number, not `x`");
    let refused = fake.ctl(&["config", "set", "transfers_max", "x"]).await;
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(
        refused.err.contains("must be a whole number"),
        "{refused:?}"
    );
}

#[tokio::test]
async fn a_member_is_added_and_waited_for() {
    let fake = Fake::start().await;
    let ran = fake.ctl(&["member", "add", "new", "new:1", "--wait"]).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    assert_eq!(ran.out, "new votes as member 3\n");
    let lines: Vec<&str> = ran.err.lines().collect();
    let start = "start it with: tinykv-placement --name new --addr new:1 --data-dir DIR --join ";
    assert!(lines[0].starts_with(start), "{lines:?}");
    assert_eq!(
        lines[1..],
        [
            "the process of new has not joined yet",
            "new is catching up"
        ]
    );
    let listed = fake.ctl(&["member", "list"]).await;
    assert!(
        listed.out.contains("new") && listed.out.contains("follower"),
        "{listed:?}"
    );
}

#[tokio::test]
async fn a_member_is_removed_by_name_or_refused() {
    let fake = Fake::start().await;
    let nobody = fake.ctl(&["member", "remove", "x"]).await;
    assert_eq!(nobody.code, Some(1), "{nobody:?}");
    assert!(nobody.err.contains("there is no member x"), "{nobody:?}");
    fake.world().refusal = Some("the group would lose its quorum");
    let refused = fake.ctl(&["member", "remove", "old"]).await;
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.err.contains("lose its quorum"), "{refused:?}");
    let fake = Fake::start().await;
    let ran = fake.ctl(&["member", "remove", "old"]).await;
    assert_eq!(ran.code, Some(0), "{ran:?}");
    assert!(ran.out.starts_with("old is removed"), "{ran:?}");
    assert_eq!(ran.err, "old is leaving\n");
}

#[tokio::test]
async fn a_wrong_placement_address_is_reported_immediately() {
    for command in [&["get", "k"][..], &["status"], &["region", "list"]] {
        let ran = super::ctl("https://localhost:2379", command).await;
        assert_eq!(ran.code, Some(2), "{ran:?}");
        assert!(ran.err.contains("such as localhost:2379"), "{ran:?}");
    }
}
