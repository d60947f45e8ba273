//! Old and empty members beside a newer state or another cluster (D9, M12, M14, M16).

use tinykv_harness::ProcessConfig;

use super::*;

const MEMBERS: [Node; 3] = [Node::Placement(0), Node::Placement(1), Node::Placement(2)];
const STORE: Node = Node::Store(0);

/// Splits at a key, and returns the id of its new region.
fn split(site: &mut Deployment, key: &str) -> Value {
    let find = format!("region find {key}");
    site.until("a split", |it| {
        it.output(&format!("region split {key} --wait"));
        it.output(&find)["start_key"] == key
    });
    site.0.json(&find)["id"].clone()
}

#[test]
fn an_older_copy_of_placement_exits_and_a_rebuild_loses_nothing() {
    let (mut site, member) = (Deployment::running(1, 1), MEMBERS[0]);
    site.run("put e value");
    site.snapshot(member, "old");
    site.start(&[member]);
    let first = split(&mut site, "d");
    site.run_until_copied("region keep newer/", "newer/", STORE);

    site.mount(member, "old");
    site.start(&[member]);
    site.until_refused(member, "member rebuild");

    // The copy starts before the store, and passes the revision that the store knows.
    site.kill(&[STORE]);
    site.mount(member, "old");
    site.start(&[member]);
    for limit in 10..30 {
        site.run(&format!("config set hot_limit {limit}"));
    }
    site.start(&[STORE]);
    site.until_refused(member, "member rebuild");

    site.unmount(member, "old");
    site.rebuild(STORE, None);
    assert_ne!(split(&mut site, "b"), first);
    assert!(site.0.json("region keep").to_string().contains("newer/"));
    assert_eq!(site.get("e"), "value");
}

#[test]
fn an_old_group_exits_although_one_store_still_follows_it() {
    let (mut site, member) = (Deployment::running(1, 3), MEMBERS[0]);
    let (fenced, absent) = ([STORE, Node::Store(1)], Node::Store(2));
    site.run_until_copied("region keep kept/", "kept/", STORE);
    site.kill(&[absent]);
    site.unmount(member, "old");
    site.rebuild(STORE, Some(absent));
    site.kill(&fenced);

    site.mount(member, "old");
    site.start(&[member, absent]);
    site.until("the old group gets heartbeats", |it| {
        it.output("store list")
            .to_string()
            .contains(r#""state":"up""#)
    });
    // This store calls the new group at another address, so the old one must ask it.
    let elsewhere = Deployment::planned(1, 0).0.placements();
    site.0.remove_flag(STORE, "--placement");
    site.0.add_arguments(STORE, &["--placement", &elsewhere[0]]);
    site.start(&[STORE]);
    site.until_refused(member, "rebuilt without this member");
}

#[test]
fn the_first_member_rejoins_the_members_that_were_added_later() {
    // Without a store, only the other members can prevent the founding.
    let (mut site, first) = (Deployment::planned(3, 0), MEMBERS[0]);
    let addresses = site.0.placements();
    for (index, member) in MEMBERS.into_iter().enumerate() {
        site.0.remove_flag(member, "--initial-cluster");
        if member != first {
            site.run(&format!(
                "member add placement-{} {}",
                index + 1,
                addresses[index]
            ));
            site.0.add_arguments(member, &["--join", &addresses[0]]);
        }
        site.start(&[member]);
        site.until_readiness(member, 200, "");
    }
    site.run("region keep kept/");

    site.unmount(first, "lost");
    site.0.add_arguments(first, &["--founding-delay-ms=60000"]);
    site.start(&[first]);
    site.until_readiness(first, 200, "");
    site.kill(&[MEMBERS[1]]);
    site.run("region keep second/");
    assert!(site.0.json("region keep").to_string().contains("kept/"));
}

#[test]
fn two_appended_members_join_during_each_others_founding_delay() {
    let (mut site, [first, appended @ ..]) = (Deployment::planned(3, 0), MEMBERS);
    site.0.remove_flag(first, "--initial-cluster");
    for member in appended {
        site.0
            .add_arguments(member, &["--founding-delay-ms=600000"]);
    }
    site.start(&MEMBERS);
    for member in MEMBERS {
        site.until_readiness(member, 200, "");
    }
    assert_eq!(site.0.json("member list").as_array().map(Vec::len), Some(3));
}

#[test]
fn an_empty_member_does_not_join_another_cluster_at_a_listed_address() {
    let (mut site, [displaced, _, empty]) = (Deployment::running(3, 1), MEMBERS);
    site.until_readiness(empty, 200, "");
    site.kill(&[displaced]);
    let config = ProcessConfig {
        address: site.0.address(displaced).to_owned(),
        ..ProcessConfig::default()
    };
    let mut other = Deployment(
        Cluster::at(binary(), site.0.log_dir(), vec![config], Vec::new()).expect("a plan"),
    );
    other.start(&[displaced]);
    other.run("member list");

    site.unmount(empty, "lost");
    site.start(&[empty]);
    site.until_readiness(empty, 503, "may be another one");
    assert_eq!(
        other.0.json("member list").as_array().map(Vec::len),
        Some(1)
    );

    drop(other);
    site.start(&[displaced]);
    site.until_readiness(empty, 200, "");
}
