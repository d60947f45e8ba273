//! Tests of merge results and of the merge history.

use bytes::Bytes;
use tinykv_raft::{LogIndex, PeerId, Term};

use super::*;
use crate::region::Peer;
use crate::testing::MapMachine;

fn state(id: u64, start: &'static str, end: &'static str, version: u64) -> RegionState {
    let peer = |store| Peer::voter(PeerId(10 * id + store), StoreId(store));
    let region = Region {
        id: GroupId(id),
        start: start.into(),
        end: end.into(),
        epoch: RegionEpoch {
            conf_ver: 3,
            version,
        },
        peers: [1, 2, 3].map(peer).to_vec(),
    };
    RegionState::new(region, true, Bytes::from(version.to_string()))
}

fn freeze(source: &RegionState, target: &RegionState) -> RegionState {
    let prepared = EntryId {
        term: Term(2),
        index: LogIndex(7),
    };
    frozen_state(source, &target.region, prepared)
}

fn absorb(target: &RegionState, source: &RegionState) -> RegionState {
    merged_state::<MapMachine>(target, &freeze(source, target))
}

#[test]
fn a_merged_region_has_a_newer_epoch_and_the_joined_machine_state() {
    let (left, right) = (state(1, "", "m", 4), state(2, "m", "", 8));
    for (source, target) in [(&left, &right), (&right, &left)] {
        let frozen = freeze(source, target);
        assert_eq!(frozen.region.epoch.version, source.region.epoch.version + 1);
        assert_eq!(frozen.region.epoch.conf_ver, 4);
        let merged = merged_state::<MapMachine>(target, &frozen);
        assert_eq!(
            (&merged.region.start[..], &merged.region.end[..]),
            (&b""[..], &b""[..])
        );
        assert_eq!(merged.region.peers, target.region.peers);
        assert_eq!(merged.region.epoch.conf_ver, 3);
        let larger = target.region.epoch.version.max(frozen.region.epoch.version);
        assert_eq!(merged.region.epoch.version, larger + 1);
        assert_eq!(merged.machine, Bytes::from_static(b"8"));
        assert_eq!(final_source_state(&frozen).region, frozen.region);
    }
}

#[test]
fn incompatible_regions_are_refused_with_a_reason() {
    let (left, right) = (state(1, "", "m", 4), state(2, "m", "", 8));
    let check = |source: &RegionState, target: &RegionState| {
        super::check::<MapMachine>(&source.region, &target.region)
    };
    assert_eq!(check(&left, &right), Ok(()));
    assert_eq!(check(&right, &left), Ok(()));
    assert_eq!(check(&left, &left), Err(MergeRefusal::SameRegion));
    let far = state(3, "n", "", 1);
    assert_eq!(check(&left, &far), Err(MergeRefusal::NotNeighbours));
    // The key space does not wrap around.
    let (first, last) = (state(4, "", "a", 1), state(5, "z", "", 1));
    assert_eq!(check(&first, &last), Err(MergeRefusal::NotNeighbours));
    let (one, other) = (state(6, "", "stays", 1), state(7, "stays", "", 1));
    let key = Bytes::from_static(b"stays");
    assert_eq!(check(&one, &other), Err(MergeRefusal::BorderStays { key }));
    let mut moving = right.clone();
    moving.region.peers[0].role = PeerRole::IncomingVoter;
    assert_eq!(
        check(&left, &moving),
        Err(MergeRefusal::MembershipUnsettled)
    );
    assert_eq!(
        check(&moving, &left),
        Err(MergeRefusal::MembershipUnsettled)
    );
    let mut elsewhere = right.clone();
    elsewhere.region.peers[0].store = StoreId(4);
    assert_eq!(check(&left, &elsewhere), Err(MergeRefusal::OtherStores));
}

#[test]
fn a_target_past_the_named_epoch_reports_merged_or_declined() {
    let (left, right) = (state(1, "", "m", 4), state(2, "m", "", 8));
    let named = right.region.epoch;
    let status = |it: &RegionState| super::status(it, GroupId(1), named);
    assert_eq!(status(&right), MergeStatus::Open);
    let mut older = right.clone();
    older.region.epoch.version = 7;
    assert_eq!(
        status(&older),
        MergeStatus::Open,
        "it has yet to come there"
    );
    assert_eq!(status(&absorb(&right, &left)), MergeStatus::Merged);
    let mut other = right.clone();
    other.region.epoch.conf_ver += 1;
    assert_eq!(status(&other), MergeStatus::Declined);
    other.region.epoch.version += 3;
    assert_eq!(status(&other), MergeStatus::Declined);
    // A target that is behind in one component has not reached the epoch, whatever the other is.
    other.region.epoch.conf_ver = 2;
    assert_eq!(status(&other), MergeStatus::Open);
}

#[test]
fn a_region_reports_the_merge_status_for_absorbed_targets() {
    let (left, right) = (state(1, "", "m", 4), state(2, "m", "t", 8));
    let merge_target = state(3, "t", "", 2);
    let with_both = absorb(&merge_target, &absorb(&right, &left));
    assert_eq!(
        status_by_absorber(&with_both, GroupId(1), GroupId(2)),
        MergeStatus::Merged
    );
    assert_eq!(
        status_by_absorber(&with_both, GroupId(9), GroupId(2)),
        MergeStatus::Declined
    );
    assert_eq!(
        status_by_absorber(&with_both, GroupId(9), GroupId(8)),
        MergeStatus::Open
    );
    assert_eq!(
        status_by_absorber(&absorb(&merge_target, &right), GroupId(1), GroupId(2)),
        MergeStatus::Declined
    );
}

/// A forgotten merge is never reported with a definite status.
#[test]
fn merge_history_is_bounded_and_never_gives_a_wrong_status() {
    let mut target = state(1, "", "b", 10);
    let mut versions = Vec::new();
    for id in 100..100 + 2 * ABSORBED_MAX as u64 {
        versions.push((id, target.region.epoch));
        let mut source = state(id, "b", "c", 1);
        // The source brings one group that only it absorbed, and one that all sources list.
        source.merges.record_absorbed(AbsorbedGroup {
            group: GroupId(1_000 + id),
            version: 1,
            is_inherited: false,
        });
        source.merges.record_absorbed(AbsorbedGroup {
            group: GroupId(7),
            version: 1,
            is_inherited: true,
        });
        target = absorb(&target, &source);
        target.region.end = Bytes::from_static(b"b");
        assert!(target.merges.absorbed.len() <= ABSORBED_MAX);
        let known = target.merges.absorbed.iter();
        let mut groups: Vec<GroupId> = known.map(|it| it.group).collect();
        groups.sort_unstable();
        groups.dedup();
        assert_eq!(groups.len(), target.merges.absorbed.len(), "each once");
    }
    for (id, epoch) in versions {
        // An absorbed group is never reported as declined. Other groups are, while that is certain.
        assert_ne!(
            status(&target, GroupId(id), epoch),
            MergeStatus::Declined,
            "{id}"
        );
        let stranger = status(&target, GroupId(5), epoch);
        let is_certain = epoch.version >= target.merges.forgotten;
        assert_eq!(stranger == MergeStatus::Declined, is_certain, "{id}");
        let inherited = status_by_absorber(&target, GroupId(1_000 + id), GroupId(id));
        assert_ne!(inherited, MergeStatus::Declined, "{id}");
    }
    let last = GroupId(99 + 2 * ABSORBED_MAX as u64);
    assert!(target.merges.has_absorbed(last));
    let encoded = target.encode();
    assert_eq!(RegionState::decode(&encoded), Ok(target));
}
