//! Decides whether a node is ready: it reaches its peers and has caught up.
//!
//! After its start, a node is ready once every local voter has a leader and has applied all that it
//! missed. Another process can then be stopped without stalling a region. A ready node stays ready
//! until it is cut off, so neither load nor the loss of one other process makes all nodes unready.
//! Placement plays no part.

use std::fmt;

use tinykv_replica::{CatchUpCounts, PeerRole, Region, StoreId};

/// Whether a node is ready, or else why not. `Display` gives a phrase for operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Readiness {
    /// The node has not been ready since it started.
    Starting(CatchUpCounts),
    /// The node cannot reach these processes, and so no majority of most of its regions.
    CutOff(Vec<StoreId>),
    /// The node was cut off, and this many replicas have yet to catch up.
    Returning(usize),
    /// The node is ready.
    Ready,
}

impl Readiness {
    /// Returns the next state of a node that is not cut off.
    ///
    /// Two counts in a row must find nothing: the regions that split off in the node's absence appear
    /// only after their parent has caught up, with their leaders' next heartbeats.
    pub(crate) fn next_state(&self, counts: CatchUpCounts) -> Readiness {
        match self {
            Readiness::Starting(last) if [*last, counts] == [CatchUpCounts::default(); 2] => {
                Readiness::Ready
            }
            Readiness::Starting(_) => Readiness::Starting(counts),
            // A region that has lost its majority does not keep a node from serving the others again.
            Readiness::Returning(0) if counts.behind == 0 => Readiness::Ready,
            Readiness::CutOff(_) | Readiness::Returning(_) => Readiness::Returning(counts.behind),
            Readiness::Ready => Readiness::Ready,
        }
    }
}

/// Returns whether most of `regions` have no majority without the `unreachable` stores.
pub(crate) fn is_cut_off<'a>(
    regions: impl ExactSizeIterator<Item = &'a Region>,
    unreachable: &[StoreId],
) -> bool {
    let total = regions.len();
    let lost = regions.filter(|region| {
        let voters = || {
            region
                .peers
                .iter()
                .filter(|it| it.role != PeerRole::Learner)
        };
        2 * voters()
            .filter(|it| unreachable.contains(&it.store))
            .count()
            >= voters().count()
    });
    2 * lost.count() > total
}

impl fmt::Display for Readiness {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Readiness::Starting(CatchUpCounts { behind, leaderless }) => {
                write!(
                    f,
                    "catching up after its start (replicas behind: {behind}, without a leader: {leaderless})"
                )
            }
            Readiness::CutOff(stores) => {
                let stores: Vec<String> = stores.iter().map(StoreId::to_string).collect();
                write!(f, "cut off from its peers {}", stores.join(", "))
            }
            Readiness::Returning(behind) => write!(
                f,
                "catching up after it was cut off (replicas behind: {behind})"
            ),
            Readiness::Ready => f.write_str("ready"),
        }
    }
}

#[cfg(test)]
mod tests {
    use tinykv_raft::PeerId;
    use tinykv_replica::Peer;

    use super::*;

    fn is_ready_after(first: Readiness, counts: &[(usize, usize)]) -> bool {
        let counts = counts
            .iter()
            .map(|&(behind, leaderless)| CatchUpCounts { behind, leaderless });
        counts.fold(first, |state, counts| state.next_state(counts)) == Readiness::Ready
    }

    #[test]
    fn a_starting_node_waits_for_every_replica() {
        let starting = || {
            Readiness::Starting(CatchUpCounts {
                behind: 0,
                leaderless: 6,
            })
        };
        assert!(!is_ready_after(starting(), &[(0, 1), (0, 1)]));
        assert!(!is_ready_after(starting(), &[(0, 0), (1, 0), (0, 0)]));
        assert!(is_ready_after(starting(), &[(1, 0), (0, 0), (0, 0)]));
    }

    #[test]
    fn lag_matters_only_after_a_node_was_cut_off() {
        assert!(is_ready_after(Readiness::Ready, &[(9, 9), (9, 9)]));
        assert!(!is_ready_after(
            Readiness::CutOff(Vec::new()),
            &[(1, 0), (1, 0)]
        ));
        assert!(is_ready_after(
            Readiness::CutOff(Vec::new()),
            &[(0, 1), (0, 1)]
        ));
    }

    #[test]
    fn a_node_is_cut_off_when_most_regions_lack_a_majority() {
        let regions = [[1, 2, 3], [1, 2, 4], [1, 4, 5]].map(|stores| Region {
            peers: stores.map(|id| Peer::voter(PeerId(id), StoreId(id))).into(),
            ..Region::default()
        });
        assert!(!is_cut_off(regions.iter(), &[2, 3].map(StoreId)));
        assert!(is_cut_off(regions.iter(), &[2, 3, 4].map(StoreId)));
    }
}
