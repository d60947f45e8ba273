//! Logs that span a raise of the cluster version.

use std::assert_matches;

use super::*;

fn raise(state: &mut State, version: u32) {
    let command = Command::RaiseClusterVersion {
        version,
        members: Vec::new(),
        stores: state.present_stores().collect(),
    };
    assert_eq!(apply(state, command), Reply::Done);
}

#[test]
fn a_command_is_refused_until_the_version_that_allowed_it() {
    let set = |name: &str| Command::ChangeSetting {
        name: name.into(),
        value: "99".into(),
    };
    let at_taken_address = StoreRecord {
        address: store(1_000).address,
        ..store(1_003)
    };
    for (command, first_version) in [
        (set("watch_region_mib_max"), 6),
        (Command::PutStore(at_taken_address), 7),
        (set("backup_cpu_percent"), 9),
    ] {
        for version in 1..=10 {
            let mut state = bootstrapped();
            raise(&mut state, version);
            if version < first_version {
                refused(&mut state, command.clone());
                raise(&mut state, 10);
            }
            assert_eq!(apply(&mut state, command.clone()), Reply::Done);
        }
    }
}

#[test]
fn ids_begin_a_revision_only_from_version_8_and_stores_from_7() {
    for version in 1..=10 {
        let mut state = bootstrapped();
        raise(&mut state, version);
        let before = state.revision();
        apply(&mut state, Command::PutStore(store(1_003)));
        assert_eq!(state.revision() - before, u64::from(version >= 7));

        let before = state.revision();
        let reply = apply(&mut state, Command::ReserveIds { count: 1 });
        assert_matches!(reply, Reply::Ids { .. });
        assert_eq!(state.revision() - before, u64::from(version >= 8));
    }
}
