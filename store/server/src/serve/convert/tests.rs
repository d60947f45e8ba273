//! Each error carries the details that its client needs, in that client's view of the keys.

use std::time::Duration;

use bytes::Bytes;
use tinykv_proto::metapb;
use tinykv_replica::Peer;
use tinykv_replica::RegionEpoch;

use super::*;

fn region(start: Vec<u8>, end: Vec<u8>) -> Arc<Region> {
    Arc::new(Region {
        id: GroupId(7),
        start: Bytes::from(start),
        end: Bytes::from(end),
        epoch: RegionEpoch {
            conf_ver: 2,
            version: 3,
        },
        peers: vec![
            Peer::voter(PeerId(1), StoreId(1)),
            Peer::learner(PeerId(2), StoreId(2)),
        ],
    })
}

/// Every field of the error but its message, set or not.
fn fields(error: &errorpb::Error) -> Vec<&'static str> {
    let set = [
        ("not_leader", error.not_leader.is_some()),
        ("region_not_found", error.region_not_found.is_some()),
        ("key_not_in_region", error.key_not_in_region.is_some()),
        ("epoch_not_match", error.epoch_not_match.is_some()),
        ("server_is_busy", error.server_is_busy.is_some()),
        ("stale_command", error.stale_command.is_some()),
        ("store_not_match", error.store_not_match.is_some()),
        (
            "region_not_initialized",
            error.region_not_initialized.is_some(),
        ),
        ("disk_full", error.disk_full.is_some()),
        ("mismatch_peer_id", error.mismatch_peer_id.is_some()),
        ("undetermined_result", error.undetermined_result.is_some()),
    ];
    set.iter()
        .filter(|(_, set)| *set)
        .map(|(name, _)| *name)
        .collect()
}

#[test]
fn each_region_error_sets_its_own_field_and_a_message() {
    let group = GroupId(7);
    let leader = Some(Peer::voter(PeerId(1), StoreId(1)));
    let all = region(Vec::new(), Vec::new());
    let (one, two) = (StoreId(1), StoreId(2));
    let wait = Duration::from_millis(30);
    let rows: Vec<(RegionError, &[&str])> = vec![
        (
            RegionError::StoreNotMatch {
                asked: one,
                here: two,
            },
            &["store_not_match"],
        ),
        (
            RegionError::RegionNotFound { region: group },
            &["region_not_found"],
        ),
        (
            RegionError::PeerMismatch {
                asked: PeerId(1),
                here: PeerId(2),
            },
            &["mismatch_peer_id"],
        ),
        (RegionError::StaleCommand, &["stale_command"]),
        (
            RegionError::NotLeader {
                region: group,
                leader,
            },
            &["not_leader"],
        ),
        (
            RegionError::EpochNotMatch {
                regions: vec![all.clone()],
            },
            &["epoch_not_match"],
        ),
        (
            RegionError::KeyNotInRegion {
                key: Bytes::from_static(b"k"),
                region: all,
            },
            &["key_not_in_region"],
        ),
        (
            RegionError::NotOpen { region: group },
            &["region_not_initialized"],
        ),
        (
            RegionError::Busy {
                reason: "too much",
                wait,
            },
            &["server_is_busy"],
        ),
        (RegionError::DiskFull { store: one }, &["disk_full"]),
        (RegionError::Refused { reason: "no" }, &[]),
        (
            RegionError::Undetermined { reason: "gone" },
            &["undetermined_result"],
        ),
    ];
    for (error, expected) in rows {
        let told = error_to_proto(&error, KeyView::Raw);
        assert_eq!(fields(&told), expected, "{error:?}");
        assert!(!told.message.is_empty(), "{error:?}");
    }
}

#[test]
fn a_busy_error_includes_a_retry_delay() {
    let error = RegionError::Busy {
        reason: "too much",
        wait: Duration::from_millis(30),
    };
    let busy = error_to_proto(&error, KeyView::Raw)
        .server_is_busy
        .expect("busy");
    assert_eq!((busy.reason.as_str(), busy.backoff_ms), ("too much", 30));
}

#[test]
fn region_bounds_use_the_clients_key_encoding() {
    let encoded = tinykv_keys::RoutingKey::of_encoded(b"r\0\0\0").into_bytes();
    let split = region(encoded.clone(), b"z".to_vec());
    let shown = |key_view| {
        let error = RegionError::EpochNotMatch {
            regions: vec![Arc::clone(&split)],
        };
        let told = error_to_proto(&error, key_view)
            .epoch_not_match
            .expect("set");
        told.current_regions.into_iter().next().expect("one region")
    };
    let raw = shown(KeyView::Raw);
    assert_eq!(raw.start_key, [encoded.as_slice(), &[0]].concat());
    assert_eq!(raw.end_key, "z");
    assert_eq!(raw.region_epoch.expect("present").version, 3);
    assert_eq!(raw.peers[1].role(), metapb::PeerRole::Learner);
    let decoding = shown(KeyView::Encoded);
    assert_eq!(decoding.start_key, encoded);
    assert!(tinykv_keys::memcomparable::is_encoding(&decoding.end_key));
}

#[test]
fn a_missing_context_gives_the_default_target_and_key_space() {
    assert_eq!(request_target(None), Target::default());
    assert_eq!(request_space(None), Ok(Space::Plain));
}

#[test]
fn api_versions_choose_the_key_space() {
    let of = |api_version| {
        request_space(Some(&kvrpcpb::Context {
            api_version,
            ..kvrpcpb::Context::default()
        }))
    };
    assert_eq!(of(0), Ok(Space::Plain));
    assert_eq!(of(1), Ok(Space::Plain));
    assert_eq!(of(2), Ok(Space::Keyspace));
    assert_eq!(of(9), Err(RequestError::ApiVersion(9)));
}
