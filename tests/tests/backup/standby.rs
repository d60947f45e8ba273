//! Standbys whose primary still runs, or whose archive has a gap or is lost.

use std::fs;

use super::{await_archive, await_cut, cluster, fill};

#[tokio::test]
async fn a_promotion_stops_the_primary_unless_it_is_of_a_past_time() {
    let (primary, standby, copy) = (cluster(1).await, cluster(1).await, cluster(1).await);
    let follow = format!("standby follow {}/a --wait", primary.log_dir().display());
    fill(&primary, 1).await;
    primary.json("role add readers read --prefix k");
    primary.json("archive start a --with-users --wait");
    standby.json(&follow);
    for command in ["get k001", "put k001 v", "txn put k v", "scan"] {
        standby.assert_refused(command, "is a standby");
    }
    copy.json(&format!("{follow} --until latest"));
    let before = primary.json("checksum");
    primary.json("del --prefix k1 --yes");
    await_cut(&standby, &primary);
    assert_eq!(copy.json("standby promote --yes")["has_fenced"], false);
    assert_eq!(copy.json("checksum"), before);
    copy.assert_refused(&follow, "has been used");

    let last = primary.json("checksum");
    standby.assert_refused("standby promote", "primary would stop");
    assert_eq!(
        standby.json("standby promote --with-users --yes")["has_fenced"],
        true
    );
    assert_eq!(standby.json("checksum"), last);
    assert!(standby.ctl_ok(&["role", "list"]).contains("readers"));
    await_archive(&primary, |it| {
        it["role"] == "fenced" && !primary.ctl(&["get", "k001"]).status.success()
    });
    primary.assert_refused("put k001 v", "has handed over");
    primary.assert_refused("standby promote --yes", "--force");
    primary.json("standby promote --force --yes");
    assert_eq!(primary.json("checksum"), last);
}

#[tokio::test]
async fn a_standby_stops_at_a_gap_and_outlives_its_archive() {
    let (primary, standby) = (cluster(1).await, cluster(1).await);
    let path = primary.log_dir().join("a");
    fill(&primary, 1).await;
    primary.json("archive start a --wait");
    standby.json(&format!("standby follow {} --wait", path.display()));
    primary.json("archive stop");
    primary.json("del --prefix k1 --yes");
    primary.json("archive start a --wait");
    await_archive(&standby, |it| it["error"].is_string());
    standby.assert_refused("standby promote --yes", "has a gap");
    standby.json("standby reload --yes");
    await_cut(&standby, &primary);

    fs::rename(&path, path.with_extension("lost")).expect("renamed");
    let last = primary.json("checksum");
    fill(&primary, 2).await;
    assert_eq!(
        standby.json("standby promote --force --yes")["has_fenced"],
        false
    );
    assert_eq!(standby.json("checksum"), last);
    await_archive(&primary, |it| {
        it["error"]
            .as_str()
            .is_some_and(|it| it.contains("TINYKV is missing"))
    });
}
