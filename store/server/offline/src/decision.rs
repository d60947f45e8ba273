//! Decides whether a region needs recovery, and from which replica. Pure.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use tinykv_command::Operation;
use tinykv_command::archive::{Action, ArchiveCommand, ArchiveState, Mode};
use tinykv_machine::apply::MachineState;
use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{Entry, EntryId, Payload, PeerId, Term};
use tinykv_replica::{Command, Peer, Region, RegionEpoch, RegionState, forced_removal_entries};

/// The distance by which a recovered region's term and epoch exceed those in the directories. The lost
/// replicas may have gone further, and placement refuses a region that is behind their reports.
const LEAD: u64 = 1_000_000;

/// A replica of the region in one of the directories.
#[derive(Clone, Debug)]
pub(super) struct ReplicaView {
    pub(super) peer: Peer,
    /// The region's state after applying the whole log.
    pub(super) state: RegionState,
    /// The region's state before the membership changes that may be uncommitted.
    pub(super) settled: Region,
    /// The replica's last entry.
    pub(super) last: EntryId,
    /// The latest term that the replica knows.
    pub(super) term: Term,
    /// Whether the replica is damaged, and so inactive until it is replaced.
    pub(super) is_damaged: bool,
    /// The reason the log cannot be fully applied, if any. The region cannot be recovered from such
    /// a replica.
    pub(super) problem: Option<String>,
}

/// The recovery decision for a region.
#[derive(Debug)]
pub(super) enum Decision {
    /// The directories hold a majority of healthy replicas, so no recovery is needed.
    HasQuorum,
    /// The region cannot be recovered from any of these replicas, for the given reason.
    Blocked(String),
    /// The region can be recovered.
    Recover(RegionPlan),
}

/// The plan for recovering a region.
#[derive(Debug)]
pub(super) struct RegionPlan {
    /// Index of the view with the most up-to-date log.
    pub(super) best: usize,
    /// The peers that remain members.
    pub(super) survivors: Vec<Peer>,
    /// The peers that are permanently removed.
    pub(super) removed: Vec<Peer>,
    /// Entries to append to the best replica's log as committed.
    pub(super) entries: Vec<Entry>,
    /// The term of these entries, newer than any term that the available replicas have seen.
    pub(super) term: Term,
}

/// Decides how to recover a region, given all of its available replicas (at least one).
/// `known` holds the regions of all replicas, and `may_raise_epoch` says whether the cluster version
/// allows that.
///
/// As in an election, the replica with the highest last term, and then the longest log, has every
/// entry that any other available replica knows to be committed.
pub(super) fn decide(views: &[ReplicaView], known: &[Region], may_raise_epoch: bool) -> Decision {
    let version = |view: &ReplicaView| {
        let epoch = view.state.region.epoch;
        (epoch.version, epoch.conf_ver)
    };
    let Some(newest) = views.iter().max_by_key(|view| version(view)) else {
        return Decision::HasQuorum;
    };
    let is_member = |view: &&ReplicaView| newest.state.region.peer(view.peer.id).is_some();
    let is_healthy = |view: &&ReplicaView| !view.is_damaged && view.problem.is_none();
    let mut healthy: BTreeSet<PeerId> = views
        .iter()
        .filter(is_healthy)
        .map(|view| view.peer.id)
        .collect();
    // A change takes effect only if the voters before it commit it.
    let settled = views
        .iter()
        .map(|it| &it.settled)
        .max_by_key(|it| it.epoch.conf_ver);
    let mut regions = settled.into_iter().chain([&newest.state.region]);
    if regions.all(|it| it.configuration().has_quorum(|id| healthy.contains(&id))) {
        return Decision::HasQuorum;
    }
    healthy.retain(|id| newest.state.region.peer(*id).is_some());
    let numbered = views.iter().enumerate();
    let usable = numbered.filter(|(_, view)| is_member(view) && view.problem.is_none());
    let best = usable.max_by_key(|(number, view)| {
        let EntryId { term, index } = view.last;
        (term, index, !view.is_damaged, Reverse(*number))
    });
    let Some((best, view)) = best else {
        let problem = views.iter().find_map(|view| view.problem.clone());
        let no_member = "no replica here is a member of the region any more".to_owned();
        return Decision::Blocked(problem.unwrap_or(no_member));
    };
    if view.state.merges.freeze().is_some() {
        return Decision::Blocked("it is being merged with its neighbour".to_owned());
    }
    let region = &view.state.region;
    let is_newer = |it: &&Region| {
        it.id != region.id && it.overlaps(region) && it.epoch.version > region.epoch.version
    };
    if let Some(newer) = known.iter().find(is_newer) {
        return Decision::Blocked(format!(
            "its replicas are outdated, and region {} has some of its keys",
            newer.id
        ));
    }
    let raised = |part: fn(&RegionEpoch) -> u64| {
        known.iter().map(|it| part(&it.epoch)).fold(0, u64::max) + LEAD
    };
    let raised_epoch = may_raise_epoch.then(|| RegionEpoch {
        conf_ver: raised(|it| it.conf_ver),
        version: raised(|it| it.version),
    });
    let mut kept = healthy;
    kept.insert(view.peer.id);
    let term = views.iter().map(|view| view.term.max(view.last.term)).max();
    let term = Term(term.unwrap_or_default().0 + LEAD);
    let abandonment = abandon_series(view, term);
    let last = abandonment.as_ref().map_or(view.last, |it| it.id);
    match forced_removal_entries(region, view.peer.id, &kept, last, term, raised_epoch) {
        Err(refusal) => Decision::Blocked(format!("{refusal:?}")),
        Ok(entries) => {
            let peers = region.peers.iter().copied();
            let (survivors, given_up) = peers.partition(|peer| kept.contains(&peer.id));
            Decision::Recover(RegionPlan {
                best,
                survivors,
                removed: given_up,
                entries: abandonment.into_iter().chain(entries).collect(),
                term,
            })
        }
    }
}

/// Returns the entry that takes a region out of its series, because it may have lost entries that were
/// archived or replayed.
fn abandon_series(view: &ReplicaView, term: Term) -> Option<Entry> {
    let ArchiveState { series, mode, .. } = MachineState::decode(&view.state.machine).ok()?.archive;
    let operation = Operation::Archive(Box::new(ArchiveCommand {
        series,
        action: Action::Abandon,
    }));
    let command = Command::new(view.state.region.epoch, &operation.encode());
    (mode != Mode::Off && !planted(Mutant::SeriesSurvivesRecovery)).then(|| Entry {
        id: EntryId {
            term,
            index: view.last.index.next(),
        },
        payload: Payload::Command(command.into_encoded()),
    })
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use bytes::Bytes;
    use tinykv_raft::{GroupId, LogIndex};
    use tinykv_replica::StoreId;

    use super::*;

    fn view(id: u64, last_term: u64, last_index: u64, is_damaged: bool) -> ReplicaView {
        let peers = (1..=3).map(|id| Peer::voter(PeerId(id), StoreId(id)));
        let region = Region {
            id: GroupId(2),
            epoch: RegionEpoch::FIRST,
            peers: peers.collect(),
            ..Region::default()
        };
        ReplicaView {
            peer: Peer::voter(PeerId(id), StoreId(id)),
            settled: region.clone(),
            state: RegionState::new(region, true, Bytes::new()),
            last: EntryId {
                term: Term(last_term),
                index: LogIndex(last_index),
            },
            term: Term(last_term + id),
            is_damaged,
            problem: None,
        }
    }

    fn decide(views: &[ReplicaView]) -> Decision {
        super::decide(views, &[], false)
    }

    /// Returns the best view, the survivors and the highest term that they knew.
    fn continued(views: &[ReplicaView]) -> (usize, Vec<u64>, u64) {
        match decide(views) {
            Decision::Recover(it) => {
                let survivors = it.survivors.iter().map(|peer| peer.id.0).collect();
                assert_eq!(it.survivors.len() + it.removed.len(), 3);
                (it.best, survivors, it.term.0 - LEAD)
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn a_region_with_a_majority_is_left_alone() {
        let views = [view(1, 2, 9, false), view(3, 2, 7, false)];
        assert_matches!(decide(&views), Decision::HasQuorum);
    }

    #[test]
    fn recovery_picks_the_longest_log_of_the_newest_term() {
        assert_eq!(continued(&[view(2, 2, 9, false)]), (0, vec![2], 4));
        let views = [
            view(1, 2, 9, false),
            view(2, 3, 5, true),
            view(3, 2, 99, true),
        ];
        assert_eq!(continued(&views), (1, vec![1, 2], 5));
        let views = [
            view(1, 2, 9, true),
            view(2, 2, 9, true),
            view(3, 2, 9, false),
        ];
        assert_eq!(continued(&views), (2, vec![3], 5));
    }

    #[test]
    fn an_uncommitted_removal_gives_no_majority() {
        let mut alone = view(1, 2, 9, false);
        alone.state.region.peers.truncate(1);
        assert_matches!(decide(&[alone]), Decision::Recover(it) if it.entries.is_empty());
    }

    #[test]
    fn a_replica_that_missed_a_split_does_not_overlap_the_child() {
        let views = [view(1, 2, 9, false)];
        let mut child = views[0].settled.clone();
        (child.id, child.start) = (GroupId(8), "m".into());
        child.epoch.version += 1;
        let decision = super::decide(&views, &[child], true);
        assert_matches!(decision, Decision::Blocked(why) if why.contains("region 8"));
    }

    #[test]
    fn recovery_skips_a_replica_whose_log_cannot_be_applied() {
        let mut views = [view(1, 2, 9, false), view(2, 2, 5, true)];
        views[0].problem = Some("lost".to_owned());
        assert_eq!(continued(&views), (1, vec![2], 4));
        let blocked = decide(&views[..1]);
        assert_matches!(blocked, Decision::Blocked(why) if why == "lost");
    }
}
