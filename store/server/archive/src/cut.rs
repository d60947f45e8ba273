//! Decides whether the stores' surveys form a cut. Pure.
//!
//! All participating stores are paused at one instant, and report their commit indexes afterwards. The
//! cut thus has every write that was visible before that instant, and none that began after it (B5, B6).
//!
//! A leader counts only if a majority of its voters report no higher term. That is Raft's ReadIndex with
//! the surveys as acknowledgements, so it needs no clock and wakes no region.

use std::collections::{BTreeMap, BTreeSet};

use tinykv_command::archive::Mode;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::archive::{ArchiveResponse, Leadership, Position, Replica, Watermarks};

use crate::ranges::Positions;

/// The replicas of one store, as of its last survey.
#[derive(Debug, Default)]
pub(crate) struct StoreView {
    /// The token of that survey.
    pub(crate) token: u64,
    replicas: BTreeMap<u64, Replica>,
    /// The regions whose leadership changed during the pause, which may have writes of unpaused stores.
    disturbed: BTreeSet<u64>,
}

/// The positions of all regions at one instant.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Capture {
    pub(crate) positions: Positions,
    pub(crate) watermarks: Watermarks,
    pub(crate) is_sealed: bool,
}

/// The reason that surveys form no cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NoCut {
    /// Some keys have no confirmed leader, or several.
    Uncovered,
    /// This region does not record the series.
    Abandoned(u64),
}

impl StoreView {
    /// Applies the survey before a pause.
    pub(crate) fn on_ready(&mut self, survey: ArchiveResponse) {
        self.disturbed.clear();
        if !survey.is_delta {
            self.replicas.clear();
        }
        for region in &survey.removed_regions {
            self.replicas.remove(region);
        }
        self.replicas
            .extend(survey.replicas.into_iter().map(|it| (it.region, it)));
        self.token = survey.token;
    }

    /// Applies the survey that has ended a pause.
    pub(crate) fn on_captured(&mut self, survey: ArchiveResponse) {
        let is_steady = |after: &Replica| match self.replicas.get(&after.region) {
            Some(before) if (before.peer, before.term) == (after.peer, after.term) => {
                before.leadership.as_ref().map(shape) == after.leadership.as_ref().map(shape)
                    || planted(Mutant::CutIgnoresEpoch)
            }
            _ => planted(Mutant::CutCountsNewLeader),
        };
        let disturbed = survey
            .replicas
            .iter()
            .filter(|it| !is_steady(it))
            .map(|it| it.region)
            .collect();
        self.on_ready(survey);
        self.disturbed = disturbed;
    }
}

/// Returns the fields that must not change during a round. A store reads them after the commit index, and
/// a later safe point would let a standby drop the outcomes of transactions that are open in the cut.
fn shape(leadership: &Leadership) -> impl PartialEq {
    let Leadership {
        position,
        conf_ver,
        series,
        mode,
        watermarks,
        ..
    } = leadership;
    (
        position.as_ref().map(|it| it.version),
        conf_ver,
        series,
        mode,
        watermarks.map(|it| it.safe_point),
    )
}

/// Returns the cut that the views of one round's stores form.
pub(crate) fn decide(series: u64, views: &[&StoreView]) -> Result<Capture, NoCut> {
    // Collect the terms of all replicas first, because a leader's voters are on other stores.
    let replicas = views.iter().flat_map(|it| it.replicas.values());
    let terms = BTreeMap::from_iter(replicas.map(|it| (it.peer, it.term)));

    // Take the position of each leader that was steady throughout the pause.
    let mut positions = Vec::<&Position>::new();
    let mut highest = Watermarks::default();
    let mut is_sealed = true;
    let steady = views.iter().flat_map(|view| {
        view.replicas
            .values()
            .filter(|it| !view.disturbed.contains(&it.region))
    });
    for (replica, leadership) in steady.filter_map(|it| Some((it, it.leadership.as_ref()?))) {
        // A deposed leader may lack committed writes (B5). A successor needs a majority in a later
        // term, so a majority without one rules it out. A joint configuration needs that of both
        // halves.
        let confirm = |voters: &[u64]| {
            let agreeing = voters
                .iter()
                .filter(|it| terms.get(it).is_some_and(|term| *term <= replica.term));
            voters.is_empty()
                || 2 * agreeing.count() > voters.len()
                || planted(Mutant::CutWithoutMajority)
        };
        if !confirm(&leadership.voters) || !confirm(&leadership.outgoing) {
            continue;
        }

        // Check the series only after the leader is confirmed. This error ends the series, which the
        // stale state of a deposed leader must not do.
        let mode = Mode::from_number(leadership.mode.into()).unwrap_or_default();
        if leadership.series != series || !mode.has_records() {
            return Err(NoCut::Abandoned(replica.region));
        }

        // Combine the regions' states. The cut is sealed only if every region is, because an unsealed
        // one may still accept writes (B10).
        let own = leadership.watermarks.unwrap_or_default();
        highest = Watermarks {
            time_ms: highest.time_ms.max(own.time_ms),
            safe_point: highest.safe_point.max(own.safe_point),
            locked: highest.locked.max(own.locked),
        };
        is_sealed &= mode == Mode::Sealed || planted(Mutant::SwitchOverMissesRegion);
        positions.extend(&leadership.position);
    }

    // The ranges must cover all keys exactly once. A leader that was left out above shows as a gap. An
    // overlap means that the views are from both sides of a split or a merge.
    positions.sort_unstable_by_key(|it| &it.start);
    let is_covered = positions.first().is_some_and(|it| it.start.is_empty())
        && positions.is_sorted_by(|one, next| !one.end.is_empty() && one.end == next.start)
        && positions.last().is_some_and(|it| it.end.is_empty());
    if !is_covered {
        return Err(NoCut::Uncovered);
    }
    Ok(Capture {
        positions: positions.into_iter().cloned().collect(),
        watermarks: highest,
        is_sealed,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the replicas of one region over all keys. The first leads.
    fn replicas() -> Vec<Replica> {
        let leadership = Leadership {
            position: Some(Position::default()),
            voters: vec![1, 2, 3],
            series: 7,
            mode: Mode::Recording as u32,
            ..Leadership::default()
        };
        (1..=3)
            .map(|peer| Replica {
                region: 9,
                peer,
                term: 5,
                leadership: (peer == 1).then(|| leadership.clone()),
            })
            .collect()
    }

    fn leadership(replicas: &mut [Replica]) -> &mut Leadership {
        replicas[0].leadership.as_mut().expect("it leads")
    }

    fn round(change_in_pause: fn(&mut Vec<Replica>)) -> Option<NoCut> {
        let survey = |replica| ArchiveResponse {
            replicas: vec![replica],
            ..ArchiveResponse::default()
        };
        let mut after = replicas();
        change_in_pause(&mut after);
        let views = Vec::from_iter(replicas().into_iter().zip(after).map(|(before, after)| {
            let mut view = StoreView::default();
            view.on_ready(survey(before));
            view.on_captured(survey(after));
            view
        }));
        decide(7, &Vec::from_iter(&views)).err()
    }

    #[test]
    fn a_leader_needs_a_majority_of_each_half() {
        assert_eq!(round(|it| it.truncate(2)), None);
        assert_eq!(round(|it| it[2].term = 6), None);
        assert_eq!(round(|it| it.truncate(1)), Some(NoCut::Uncovered));
        assert_eq!(
            round(|it| (it[1].term, it[2].term) = (6, 6)),
            Some(NoCut::Uncovered)
        );
        assert_eq!(
            round(|it| leadership(it).outgoing = vec![1, 4, 5]),
            Some(NoCut::Uncovered)
        );
    }

    #[test]
    fn only_the_commit_index_may_change_in_a_pause() {
        assert_eq!(
            round(|it| leadership(it).position.get_or_insert_default().index += 1),
            None
        );
        let changes: [fn(&mut Vec<Replica>); 4] = [
            |it| it[0].term += 1,
            |it| leadership(it).position.get_or_insert_default().version += 1,
            |it| leadership(it).conf_ver += 1,
            |it| leadership(it).watermarks.get_or_insert_default().safe_point += 1,
        ];
        assert_eq!(changes.map(round), [Some(NoCut::Uncovered); 4]);
    }
}
