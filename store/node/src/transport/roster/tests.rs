//! Tests of which hellos are admitted and which are rejected.

use std::assert_matches;

use tinykv_process::identity::Role;

use super::*;

const HERE: Identity = Identity {
    role: Role::Store,
    cluster_id: 7,
    member_id: 1,
    incarnation: 0xa,
    start_number: 1,
};

fn hello() -> Hello {
    Hello {
        version: WIRE_VERSION,
        version_max: WIRE_VERSION,
        cluster_id: 7,
        from: 2,
        from_incarnation: 0xb,
        from_start_number: 5,
        to: 1,
        to_incarnation: 0xa,
        from_address: String::new(),
        from_starts: Vec::new(),
    }
}

fn registered(incarnation: u64, start_number: u64) -> Destination {
    Destination {
        address: "127.0.0.1:1".to_owned(),
        incarnation: Some(incarnation),
        start_number: Some(start_number),
        process: 0,
    }
}

#[test]
fn only_the_right_store_of_the_right_cluster_is_admitted() {
    let wrong = [
        Hello {
            version: WIRE_VERSION + 1,
            ..hello()
        },
        Hello {
            cluster_id: 8,
            ..hello()
        },
        Hello { to: 3, ..hello() },
        Hello {
            to_incarnation: 0xc,
            ..hello()
        },
        Hello { from: 1, ..hello() },
    ];
    for hello in wrong {
        let refused = StoreRegistry::default().admit(&HERE, &hello, None);
        assert!(refused.is_err(), "{hello:?} was let in");
    }
    let admitted = StoreRegistry::default().admit(&HERE, &hello(), Some(&registered(0xb, 5)));
    assert_matches!(admitted, Ok(HelloOutcome::Known(_)));
}

#[test]
fn another_incarnation_or_an_older_start_than_registered_is_refused() {
    for registered in [registered(0xc, 5), registered(0xb, 6)] {
        let refused = StoreRegistry::default().admit(&HERE, &hello(), Some(&registered));
        assert!(refused.is_err(), "{registered:?}");
    }
}

#[test]
fn a_restart_supersedes_the_streams_of_the_previous_process() {
    let roster = StoreRegistry::default();
    let Ok(HelloOutcome::Known(old)) = roster.admit(&HERE, &hello(), None) else {
        panic!("the first is let in");
    };
    assert!(old.is_current());
    let newer = Hello {
        from_start_number: 6,
        ..hello()
    };
    let Ok(HelloOutcome::Restarted(new)) = roster.admit(&HERE, &newer, None) else {
        panic!("a restart is let in and noticed");
    };
    assert!(new.is_current());
    assert!(!old.is_current());
    assert!(roster.admit(&HERE, &hello(), None).is_err());
    let other = Hello {
        from_incarnation: 0xc,
        ..newer
    };
    assert!(roster.admit(&HERE, &other, None).is_err());
}

#[test]
fn an_announced_address_is_used_unless_already_known() {
    let said = Hello {
        from_address: "127.0.0.1:9".to_owned(),
        ..hello()
    };
    let mut known = registered(0xb, 5);
    assert_eq!(
        destination_of(&said, Some(&known)),
        destination_of(&said, None),
        "it has moved"
    );
    known.address.clone_from(&said.from_address);
    assert_eq!(destination_of(&said, Some(&known)), None);
    assert_eq!(destination_of(&hello(), None), None, "it said nothing");
    let found = destination_of(&said, None).expect("a destination");
    assert_eq!(
        (
            found.address.as_str(),
            found.incarnation,
            found.start_number
        ),
        ("127.0.0.1:9", Some(0xb), Some(5))
    );
}

/// A hello of the start with this number, whose directory has seen these starts, as (number, process).
fn hello_of(starts: &[(u64, u64)]) -> Hello {
    let starts = starts.iter();
    let starts = starts.map(|&(number, process)| Start { number, process });
    let starts: StartHistory = starts.collect();
    Hello {
        from_start_number: starts.last().number,
        from_starts: starts.to_proto(),
        ..hello()
    }
}

fn known(start_number: u64, process: u64) -> Destination {
    Destination {
        process,
        ..registered(0xb, start_number)
    }
}

#[test]
fn a_copy_of_the_registered_directory_is_refused() {
    let (roster, known) = (StoreRegistry::default(), known(6, 60));
    let admit = |starts: &[(u64, u64)]| roster.admit(&HERE, &hello_of(starts), Some(&known));
    assert_matches!(admit(&[(5, 50), (6, 60)]), Ok(HelloOutcome::Known(_)));
    for copy in [&[(5, 50), (6, 61)][..], &[(5, 50), (6, 61), (7, 71)]] {
        assert!(admit(copy).is_err(), "{copy:?}");
    }
    let next = admit(&[(6, 60), (7, 70)]);
    assert_matches!(next, Ok(HelloOutcome::Restarted(_)));
}

#[test]
fn the_registered_store_supersedes_a_copy_admitted_earlier() {
    let roster = StoreRegistry::default();
    let copy = hello_of(&[(5, 50), (6, 61), (7, 71), (8, 81)]);
    let Ok(HelloOutcome::Known(copied)) = roster.admit(&HERE, &copy, None) else {
        panic!("nobody could tell while placement was away");
    };
    let rightful = hello_of(&[(5, 50), (6, 60)]);
    let later = hello_of(&[(5, 50), (6, 60), (7, 70), (8, 80), (9, 90)]);
    for refused in [&rightful, &later] {
        assert!(roster.admit(&HERE, refused, None).is_err(), "{refused:?}");
    }
    let admitted = roster.admit(&HERE, &rightful, Some(&known(6, 60)));
    assert_matches!(admitted, Ok(HelloOutcome::Restarted(_)));
    assert!(!copied.is_current());
}

#[test]
fn saved_registrations_end_the_streams_of_a_removed_store_or_an_old_copy() {
    let start = |number, process| Start { number, process };
    let hello = Hello {
        from_starts: StartHistory::from_iter([start(4, 40), start(5, 50)]).to_proto(),
        ..hello()
    };
    for (departed, registered, is_admitted) in [
        (None, start(4, 40), true),
        (None, start(5, 50), true),
        (None, start(5, 51), false),
        (None, start(6, 60), false),
        (Some(2), start(5, 50), false),
    ] {
        let registry = StoreRegistry::default();
        let Ok(HelloOutcome::Known(guest)) = registry.admit(&HERE, &hello, None) else {
            panic!("nothing is known against it yet");
        };
        registry.set_registrations(Arc::new(Registrations {
            departed: departed.into_iter().collect(),
            starts: [(2, registered)].into(),
        }));
        assert_eq!(guest.is_current(), is_admitted, "{registered:?}");
        let refusal = registry.admit(&HERE, &hello, None).err();
        assert_eq!(
            refusal.map(|it| it.is_final()),
            (!is_admitted).then_some(true)
        );
    }
}
