//! Quorum calculations for simple and joint configurations (Raft §4.3).

use std::collections::{BTreeMap, BTreeSet};

use tinykv_mutants::{Mutant, planted};

use crate::types::{Configuration, PeerId};

/// The state of an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum VoteResult {
    Won,
    Lost,
    Open,
}

impl Configuration {
    /// Returns whether `peer` is an incoming or outgoing voter.
    pub fn is_voter(&self, peer: PeerId) -> bool {
        self.voters.contains(&peer) || self.voters_outgoing.contains(&peer)
    }

    /// Returns whether `peer` is the only voter.
    pub(crate) fn is_only_voter(&self, peer: PeerId) -> bool {
        let mut voters = self.voters.iter().chain(&self.voters_outgoing);
        self.voters.len() <= 1 && self.is_voter(peer) && voters.all(|voter| *voter == peer)
    }

    /// Returns whether `peer` belongs to the group.
    pub fn contains(&self, peer: PeerId) -> bool {
        self.is_voter(peer) || self.learners.contains(&peer)
    }

    /// Returns the incoming and outgoing voters.
    pub(crate) fn all_voters(&self) -> BTreeSet<PeerId> {
        self.voters.union(&self.voters_outgoing).copied().collect()
    }

    /// Returns all voters and learners.
    pub(crate) fn peers(&self) -> BTreeSet<PeerId> {
        self.all_voters().union(&self.learners).copied().collect()
    }

    /// Returns the largest value reached by a majority of both the incoming and the outgoing
    /// voters, or `None` if there are no voters.
    pub(crate) fn quorum_value<T: Ord + Copy>(&self, value: impl Fn(PeerId) -> T) -> Option<T> {
        let mut incoming = majority_value(&self.voters, &value)?;
        if planted(Mutant::LearnerCounted) {
            let best = |peers: &BTreeSet<PeerId>| peers.iter().map(|peer| value(*peer)).max();
            incoming = best(&self.learners)
                .min(best(&self.voters))
                .map_or(incoming, |learnt| incoming.max(learnt));
        }
        match majority_value(&self.voters_outgoing, &value) {
            Some(outgoing) if !planted(Mutant::JointHalfCounted) => Some(incoming.min(outgoing)),
            Some(_) | None => Some(incoming),
        }
    }

    /// Returns whether a majority of both the incoming and the outgoing voters satisfies
    /// `predicate`.
    pub fn has_quorum(&self, predicate: impl Fn(PeerId) -> bool) -> bool {
        self.quorum_value(predicate).unwrap_or(false)
    }

    /// Returns the state of an election with these votes. Votes from non-voters are ignored.
    pub(crate) fn vote_result(&self, votes: &BTreeMap<PeerId, bool>) -> VoteResult {
        if self.has_quorum(|peer| votes.get(&peer) == Some(&true)) {
            VoteResult::Won
        } else if self.has_quorum(|peer| votes.get(&peer) != Some(&false)) {
            VoteResult::Open
        } else {
            VoteResult::Lost
        }
    }
}

/// Returns the largest value that a majority has reached.
fn majority_value<T: Ord + Copy>(
    voters: &BTreeSet<PeerId>,
    value: impl Fn(PeerId) -> T,
) -> Option<T> {
    /// The number of values that are sorted without an allocation.
    const INLINE_VALUES: usize = 7;
    if voters.is_empty() {
        return None;
    }
    let majority = if planted(Mutant::HalfIsEnough) {
        voters.len().div_ceil(2)
    } else {
        voters.len() / 2 + 1
    };
    let select = |values: &mut [T]| {
        values.sort_unstable();
        values[values.len() - majority]
    };
    let mut values = voters.iter().map(|peer| value(*peer));
    if voters.len() > INLINE_VALUES {
        return Some(select(&mut Vec::from_iter(values)));
    }
    let mut inline = [values.next()?; INLINE_VALUES];
    for (slot, value) in inline[1..].iter_mut().zip(values) {
        *slot = value;
    }
    Some(select(&mut inline[..voters.len()]))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peers(ids: &[u64]) -> BTreeSet<PeerId> {
        ids.iter().copied().map(PeerId).collect()
    }

    fn configuration(voters: &[u64], outgoing: &[u64]) -> Configuration {
        Configuration {
            voters: peers(voters),
            voters_outgoing: peers(outgoing),
            ..Configuration::default()
        }
    }

    #[test]
    fn a_joint_quorum_needs_a_majority_of_each_half() {
        let value = |peer: PeerId| peer.0 * 10;
        assert_eq!(configuration(&[], &[]).quorum_value(value), None);
        assert_eq!(configuration(&[7], &[]).quorum_value(value), Some(70));
        assert_eq!(configuration(&[1, 2], &[]).quorum_value(value), Some(10));
        let nine = [1, 2, 3, 4, 5, 6, 7, 8, 9];
        assert_eq!(configuration(&nine, &[]).quorum_value(value), Some(50));
        assert_eq!(configuration(&[1, 2, 3], &[]).quorum_value(value), Some(20));
        assert_eq!(
            configuration(&[1, 2, 3, 4], &[]).quorum_value(value),
            Some(20)
        );
        assert_eq!(
            configuration(&[3, 4, 5], &[1, 2, 3]).quorum_value(value),
            Some(20)
        );
        assert_eq!(
            configuration(&[1, 2, 3], &[3, 4, 5]).quorum_value(value),
            Some(20)
        );
    }

    #[test]
    fn votes_of_non_voters_do_not_count() {
        let votes =
            |list: &[(u64, bool)]| list.iter().map(|(id, yes)| (PeerId(*id), *yes)).collect();
        let three = configuration(&[1, 2, 3], &[]);
        assert_eq!(three.vote_result(&votes(&[(1, true)])), VoteResult::Open);
        assert_eq!(
            three.vote_result(&votes(&[(1, true), (8, true), (9, true)])),
            VoteResult::Open
        );
        assert_eq!(
            three.vote_result(&votes(&[(1, true), (2, true)])),
            VoteResult::Won
        );
        assert_eq!(
            three.vote_result(&votes(&[(1, true), (2, false)])),
            VoteResult::Open
        );
        assert_eq!(
            three.vote_result(&votes(&[(1, true), (2, false), (3, false)])),
            VoteResult::Lost
        );
        let joint = configuration(&[1, 2, 3], &[1, 4, 5]);
        assert_eq!(
            joint.vote_result(&votes(&[(1, true), (2, true)])),
            VoteResult::Open
        );
        assert_eq!(
            joint.vote_result(&votes(&[(1, true), (2, true), (4, true)])),
            VoteResult::Won
        );
        assert_eq!(
            joint.vote_result(&votes(&[(2, true), (4, false), (5, false)])),
            VoteResult::Lost
        );
        assert_eq!(
            configuration(&[], &[]).vote_result(&votes(&[(1, true)])),
            VoteResult::Lost
        );
    }
}
