//! Destroys orphans: peers that were never notified of their removal.
//!
//! A peer that was offline when its region removed it usually learns this from the other peers. If
//! those have all moved too, only placement knows. A peer that has had no leader for a long time is
//! therefore checked with placement, and is destroyed if it is no longer a member. A damaged peer
//! never has a leader again and contacts no other peer, so it is checked without that delay.
//! Otherwise it would keep its slot, and no newer peer of the region could be added to this store.
//!
//! A leader is checked if placement refuses its heartbeat. Its stores may have returned after an
//! administrator recovered the region without them, or gave it up.
//!
//! After a merge, placement knows only that another region holds the source's keys, at a version
//! higher than any the source had. This is conclusive, because a region loses its first key only
//! through a merge. (The driver does not destroy a frozen peer whose merge target is on this store
//! and may still need it.)

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_proto::metapb;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::GroupStatus;

use crate::context::placement::CallError;
use crate::regions::RegionsContext;

/// Searches for orphans periodically until the store stops.
pub(crate) async fn run(context: RegionsContext) {
    let mut leaderless = BTreeMap::new();
    while !context.stop.is_requested() {
        tokio::select! {
            biased;
            () = context.stop.requested() => return,
            () = context.platform.sleep(context.intervals.orphan_search) => {}
        }
        let now = context.platform.now();
        for (group, peer) in find_leaderless_peers(&context, &mut leaderless, now) {
            destroy_if_orphan(&context, group, |status| {
                status.peer.id == peer && status.raft.leader.is_none()
            })
            .await;
        }
        for group in context.changed_regions.damaged() {
            destroy_if_orphan(&context, GroupId(group), |status| status.damaged).await;
        }
        for group in context.changed_regions.take_refused() {
            let is_merging = |it: &GroupStatus| {
                it.state
                    .as_ref()
                    .is_some_and(|it| it.merges.freeze().is_some())
            };
            destroy_if_orphan(&context, group, |it| {
                it.raft.leader == Some(it.peer.id) && !is_merging(it)
            })
            .await;
        }
    }
}

/// Returns the peers that have had no leader for a long time. `since` tracks when each was first
/// seen without one.
fn find_leaderless_peers(
    context: &RegionsContext,
    since: &mut BTreeMap<(GroupId, PeerId), Duration>,
    now: Duration,
) -> Vec<(GroupId, PeerId)> {
    let without = context
        .platform
        .directory()
        .leaderless()
        .into_iter()
        .filter_map(|entry| {
            let view = entry.view();
            view.leader.is_none().then_some((entry.group(), view.peer))
        });
    let seen: BTreeMap<_, _> = without
        .map(|peer| (peer, since.get(&peer).copied().unwrap_or(now)))
        .collect();
    *since = seen;
    let long = since
        .iter()
        .filter(|(_, first)| now >= **first + context.intervals.leaderless);
    long.map(|(peer, _)| *peer).collect()
}

/// Checks a group's local peer with placement, and destroys it if it matches `is_meant` and is an
/// orphan.
async fn destroy_if_orphan(
    context: &RegionsContext,
    group: GroupId,
    is_meant: impl Fn(&GroupStatus) -> bool,
) {
    let known = match look_up(context, group).await {
        Ok(Some(known)) => known,
        Ok(None) => return,
        Err(error) => {
            tracing::debug!(%group, "cannot ask about a region without a leader: {error}");
            return;
        }
    };
    let status = context.platform.status(group).await;
    let Some(status) = status.filter(is_meant) else {
        return;
    };
    let peer = status.peer.id;
    let directory = context.platform.directory();
    // A peer that has no region state yet counts as being behind.
    let version_here = |other| {
        let view = directory.group(other)?.view();
        let state = view.state.as_ref();
        Some(state.map_or(0, |state| state.region.epoch.version))
    };
    if is_orphan(group, &status, &known, version_here) {
        tracing::info!(%group, %peer, "destroying a peer that its region no longer has");
        context.platform.destroy(group, peer);
    }
}

/// Looks up a region at placement, or, if it is unknown, the region that holds its first key.
async fn look_up(
    context: &RegionsContext,
    group: GroupId,
) -> Result<Option<metapb::Region>, CallError> {
    let known = context.platform.region(group).await?;
    if known.is_some() {
        return Ok(known);
    }
    match context.platform.status(group).await {
        Some(status) => context.platform.region_at(&status.start).await,
        None => Ok(None),
    }
}

/// Returns whether a peer follows no leader because it was removed or its region was replaced. `known` is
/// placement's view of its region or, if that is unknown, of the region that holds its first key.
/// If the latter has a peer on this store that has not yet reached that version, it may still need
/// this peer and is responsible for removing it.
pub fn is_orphan(
    group: GroupId,
    status: &GroupStatus,
    known: &metapb::Region,
    version_here: impl Fn(GroupId) -> Option<u64>,
) -> bool {
    let successor = GroupId(known.id);
    status.raft.leader.is_none_or(|it| it == status.peer.id)
        && if successor == group {
            was_removed(status.peer.id, status.epoch.conf_ver, known)
        } else {
            was_merged(status.epoch.version, known, version_here(successor))
        }
}

/// Returns whether a region last seen at version `seen` was merged away: `known`, which holds its
/// first key, has a higher version. A local peer of `known`, at version `here`, must also have
/// reached that version.
fn was_merged(seen: u64, known: &metapb::Region, here: Option<u64>) -> bool {
    let version = known.region_epoch.map_or(0, |epoch| epoch.version);
    version > seen && here.is_none_or(|here| here >= version)
}

/// Returns whether placement shows that the peer was removed by a membership change after `seen`, a
/// configuration version at which it was certainly a member. The version matters because
/// placement's view may predate the peer's addition.
fn was_removed(peer: PeerId, seen: u64, known: &metapb::Region) -> bool {
    let newer = known
        .region_epoch
        .is_some_and(|epoch| epoch.conf_ver > seen);
    let is_member = known.peers.iter().any(|member| member.id == peer.0);
    newer && !is_member
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(conf_ver: u64, peers: &[u64]) -> metapb::Region {
        metapb::Region {
            region_epoch: Some(metapb::RegionEpoch {
                conf_ver,
                version: 1,
            }),
            peers: peers
                .iter()
                .map(|id| metapb::Peer {
                    id: *id,
                    ..metapb::Peer::default()
                })
                .collect(),
            ..metapb::Region::default()
        }
    }

    #[test]
    fn a_peer_is_an_orphan_only_if_a_later_membership_excludes_it() {
        let went_on = |known| was_removed(PeerId(1), 5, &known);
        assert!(went_on(known(6, &[2, 3])));
        assert!(!went_on(known(6, &[1, 2, 3])), "a member");
        assert!(!went_on(known(5, &[2, 3])), "nothing newer");
        assert!(!went_on(known(4, &[2, 3])), "placement is behind");
    }

    #[test]
    fn only_a_higher_region_version_indicates_a_merge() {
        let at = |version| {
            let mut region = known(1, &[7, 8]);
            if let Some(epoch) = &mut region.region_epoch {
                epoch.version = version;
            }
            region
        };
        assert!(was_merged(5, &at(6), None));
        assert!(!was_merged(5, &at(5), None), "a sibling of a split");
        assert!(!was_merged(5, &at(4), None), "placement is behind");
        assert!(!was_merged(5, &at(7), Some(6)), "it may need the peer");
        assert!(was_merged(5, &at(7), Some(7)));
    }
}
