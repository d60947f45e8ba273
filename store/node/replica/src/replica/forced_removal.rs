//! Recovers a region that has permanently lost a majority of its voters.
//!
//! Such a group cannot commit a membership change, so an operator forces one. The entries that a
//! leader would have proposed are written to one peer's log as committed. The peer applies them
//! like any others, which increases the epoch and removes the lost peers.

use std::collections::BTreeSet;

use bytes::Bytes;
use tinykv_raft::{Entry, EntryId, MembershipChange, Payload, PeerId, Term};

use super::membership::{peers_after, resolve_joint_roles};
use crate::command::{MembershipContext, PeerChange};
use crate::outcome::MembershipRefusal;
use crate::region::{Region, RegionEpoch};

/// Returns the entries to append after `last` so that only `survivors` remain in the region. The
/// result is empty if no change is needed. `term` must be newer than any term that a survivor has
/// seen. `own` is the peer whose log gets the entries. It is promoted if it is a learner, because it must
/// lead. `raised_epoch` must be higher than the region's epoch after the change.
///
/// # Errors
/// Fails if no survivor is a member of the region.
pub fn forced_removal_entries(
    region: &Region,
    own: PeerId,
    survivors: &BTreeSet<PeerId>,
    last: EntryId,
    term: Term,
    raised_epoch: Option<RegionEpoch>,
) -> Result<Vec<Entry>, MembershipRefusal> {
    let mut region = region.clone();
    let mut changes = Vec::new();
    if region.is_joint() {
        changes.push(leave_joint(&mut region));
    }
    let steps = region.peers.iter().filter_map(|peer| {
        if survivors.contains(&peer.id) {
            (peer.id == own && !peer.role.votes()).then_some(PeerChange::Promote(own))
        } else {
            Some(PeerChange::Remove(peer.id))
        }
    });
    let steps: Vec<PeerChange> = steps.collect();
    if !steps.is_empty() {
        region.peers = peers_after(&region, &steps)?;
        let context = MembershipContext {
            epoch: region.epoch,
            changes: steps,
            raised_epoch,
        };
        changes.push(MembershipChange {
            steps: context.changes.iter().map(PeerChange::step).collect(),
            context: context.encode(),
        });
        if region.is_joint() {
            changes.push(leave_joint(&mut region));
        }
    }
    let mut index = last.index;
    let entries = changes.into_iter().map(|change| {
        index = index.next();
        Entry {
            id: EntryId { term, index },
            payload: Payload::Membership(change),
        }
    });
    Ok(entries.collect())
}

fn leave_joint(region: &mut Region) -> MembershipChange {
    region.epoch.conf_ver += resolve_joint_roles(&mut region.peers);
    MembershipChange {
        steps: Vec::new(),
        context: Bytes::new(),
    }
}

#[cfg(test)]
mod tests {
    use tinykv_raft::LogIndex;

    use super::*;
    use crate::region::{Peer, PeerRole, StoreId};

    fn region(roles: &[PeerRole]) -> Region {
        let peers = (1..).zip(roles).map(|(id, role)| Peer {
            id: PeerId(id),
            store: StoreId(id),
            role: *role,
        });
        Region {
            epoch: RegionEpoch::FIRST,
            peers: peers.collect(),
            ..Region::default()
        }
    }

    fn steps(roles: &[PeerRole], survivors: &[u64]) -> Result<Vec<usize>, MembershipRefusal> {
        let own = PeerId(survivors[0]);
        let survivors = survivors.iter().map(|id| PeerId(*id)).collect();
        let last = EntryId {
            term: Term(3),
            index: LogIndex(7),
        };
        let entries = forced_removal_entries(&region(roles), own, &survivors, last, Term(9), None)?;
        let steps = entries.iter().zip(8..).map(|(entry, index)| {
            assert_eq!(
                entry.id,
                EntryId {
                    term: Term(9),
                    index: LogIndex(index)
                }
            );
            match &entry.payload {
                Payload::Membership(change) => change.steps.len(),
                other => panic!("{other:?}"),
            }
        });
        Ok(steps.collect())
    }

    #[test]
    fn forced_removal_never_ends_in_a_joint_membership() {
        use PeerRole::{IncomingVoter, Learner, LeavingVoter, Voter};
        assert_eq!(steps(&[Voter, Voter, Voter], &[1]), Ok(vec![2, 0]));
        assert_eq!(steps(&[Voter, Voter], &[2]), Ok(vec![1]));
        assert_eq!(steps(&[Voter, Voter, Learner], &[1, 2]), Ok(vec![1]));
        assert_eq!(steps(&[Voter], &[1]), Ok(vec![]));
        assert_eq!(steps(&[Voter, Voter, Learner], &[3]), Ok(vec![3, 0]));
        assert_eq!(steps(&[Voter, Voter, Learner], &[3, 1]), Ok(vec![2, 0]));
        let joint = [Voter, LeavingVoter, IncomingVoter];
        assert_eq!(steps(&joint, &[3]), Ok(vec![0, 1]));
        assert_eq!(steps(&joint, &[1, 3]), Ok(vec![0]));
        assert_eq!(steps(&[Voter], &[5]), Err(MembershipRefusal::LastVoter));
    }
}
