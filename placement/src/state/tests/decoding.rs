//! Bytes from the log are read without trust.

use proptest::prelude::*;

use super::*;

fn samples() -> Vec<Command> {
    vec![
        Command::InitCluster {
            cluster_id: 3,
            version: 1,
        },
        Command::RegisterMember(MemberRecord {
            id: PeerId(1),
            name: "a".into(),
            url: "http://a".into(),
            incarnation: 2,
            start_number: 3,
            process: 0,
        }),
        Command::ReserveIds { count: 7 },
        Command::RaiseTimestampBound { bound_ms: 8 },
        Command::BeginLeadership {
            number: 7,
            bound_ms: 9,
        },
        Command::RecordClockLag {
            lag_ms: 7,
            time_ms: 9,
        },
        Command::Bootstrap {
            store: store(1_000),
            regions: vec![region(1_001, "", "", &[1_000])],
        },
        Command::PutStore(store(1_002)),
        Command::StartStore {
            store: store(1_002),
            starts: starts(&[(5, 6), (6, 7)]),
        },
        Command::StartMember {
            member: MemberRecord {
                id: PeerId(1),
                name: "a".into(),
                url: "http://a".into(),
                incarnation: 2,
                start_number: 3,
                process: 0,
            },
            starts: starts(&[(3, 4)]),
        },
        Command::SetStoreLife {
            store: StoreId(4),
            life: StoreLifecycle::Leaving,
        },
        Command::ForgetStore { store: StoreId(4) },
        Command::EvictLeaders { store: StoreId(4) },
        Command::AdmitLeaders { store: StoreId(4) },
        Command::SetLabels {
            store: StoreId(4),
            labels: BTreeMap::from([("zone".into(), "a".into()), ("host".into(), "".into())]),
        },
        Command::UpdateRegions {
            regions: vec![region(1_001, "a", "b", &[1, 2, 3])],
        },
        Command::SetRule(PlacementRule::parse("p", 5, "zone=a", "zone=a,zone=b")),
        Command::RemoveRule { prefix: "p".into() },
        Command::ChangePins(PinChanges::from([
            ("a".into(), None),
            (
                "b".into(),
                Some(Pin {
                    stores: vec![StoreId(4)],
                    leader: Some(StoreId(5)),
                }),
            ),
        ])),
        Command::KeepPrefix {
            prefix: "user:".into(),
        },
        Command::ReleasePrefix {
            prefix: "user:".into(),
        },
        Command::ChangeSettings(Settings::default()),
        Command::ChangeSetting {
            name: "joint_changes".into(),
            value: "true".into(),
        },
    ]
}

#[test]
fn every_command_round_trips() {
    for command in samples() {
        assert_eq!(Command::decode(&command.encode()), Ok(command));
    }
}

#[test]
fn truncated_commands_and_trailing_bytes_are_refused() {
    for command in samples() {
        let bytes = command.encode();
        for length in 0..bytes.len() {
            Command::decode(&bytes[..length]).expect_err("cut off");
        }
        let mut longer = bytes.to_vec();
        longer.push(0);
        let error = Command::decode(&longer).expect_err("one byte is left");
        assert!(error.to_string().ends_with("bytes left over"), "{error}");
    }
}

#[test]
fn a_later_format_is_refused() {
    let mut bytes = Command::InitCluster {
        cluster_id: 3,
        version: 1,
    }
    .encode()
    .to_vec();
    bytes[0] = 2;
    let error = Command::decode(&bytes).expect_err("unknown version");
    assert_eq!(
        error.to_string(),
        "malformed command at byte 1: unknown format"
    );
}

#[test]
fn an_oversized_length_is_refused_without_allocating() {
    let mut bytes = Command::UpdateRegions { regions: vec![] }.encode().to_vec();
    bytes[2..6].copy_from_slice(&u32::MAX.to_le_bytes());
    Command::decode(&bytes).expect_err("four billion regions are not there");
}

proptest! {
    #[test]
    fn any_bytes_give_a_command_or_an_error(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        // Either outcome is fine; only a panic is not.
        let _ = Command::decode(&bytes);
        let mut headed = vec![1, bytes.len() as u8 % 23];
        headed.extend_from_slice(&bytes);
        let _ = Command::decode(&headed);
    }
}
