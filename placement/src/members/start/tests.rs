//! Tests that a directory keeps its id and group with every list.

use tinykv_process::identity::Role;

use super::*;

/// Returns the list of the given names as `own` parses it. Each member is at `NAME:1`.
fn list(own: &str, names: &[&str]) -> InitialCluster {
    let entries: Vec<String> = names.iter().map(|it| format!("{it}={it}:1")).collect();
    InitialCluster::parse(own, &format!("{own}:1"), &entries).expect("a valid list")
}

/// Returns the identity of `c`, which founded its group with `b` and `d`.
fn founder() -> Identity {
    Identity {
        role: Role::Placement,
        cluster_id: list("c", &["b", "c", "d"]).fingerprint(),
        member_id: 2,
        incarnation: 7,
        start_number: 2,
    }
}

/// Starts a process called `name` on the directory of [`founder`].
fn resume(name: &str, listed: Option<InitialCluster>) -> Result<InitialCluster, Failure> {
    let (address, dir) = (format!("{name}:1"), Path::new("data"));
    match choose_start(listed, name, &address, Some(founder()), None, dir)? {
        StartMode::Resume(cluster) => Ok(cluster),
        other => panic!("a directory with an identity starts with {other:?}"),
    }
}

#[test]
fn a_founder_keeps_its_id_and_group_with_every_list() {
    let others = ["a", "b", "d", "e"];
    let lists = (0..1 << others.len()).map(|subset| {
        let chosen = (0..)
            .zip(others)
            .filter(|(bit, _)| subset & (1 << bit) != 0);
        let names: Vec<&str> = chosen.map(|(_, name)| name).chain(["c"]).collect();
        Some(list("c", &names))
    });
    let founders = list("c", &["b", "c", "d"]);
    for listed in lists.chain([None]) {
        let cluster = resume("c", listed.clone()).expect("it starts");
        assert_eq!(cluster.fingerprint(), founders.fingerprint(), "{listed:?}");
        // No other member gets an id from its rank in another list.
        let expected = if cluster.is_founding() {
            founders.members()
        } else {
            std::slice::from_ref(founders.own_member())
        };
        assert_eq!(cluster.members(), expected, "{listed:?}");
    }
}

#[test]
fn a_changed_list_gives_the_addresses_of_founders_only() {
    let cluster = resume("c", Some(list("c", &["c", "d", "e"]))).expect("it starts");
    assert_eq!(cluster.listed_address(PeerId(3), "d"), Some("d:1"));
    assert_eq!(cluster.listed_address(PeerId(1), "b"), None);
    assert_eq!(cluster.listed_address(PeerId(FIRST_ID), "e"), None);
}

#[test]
fn another_founders_directory_is_refused_with_its_owner() {
    let failure = resume("d", Some(list("d", &["b", "c", "d"]))).expect_err("it is refused");
    assert_eq!(failure.exit_code(), 3);
    assert_eq!(
        failure.to_string(),
        "the data directory data is refused: it belongs to c, not to d; correct --name or --data-dir"
    );
}
