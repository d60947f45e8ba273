//! Adds and removes members of the placement group without downtime.
//!
//! The desired membership is stored in the replicated state:
//! [`Command::InviteMember`](crate::state::Command) and
//! [`Command::RemoveMember`](crate::state::Command) each take effect with a single entry. The
//! leader moves the Raft membership toward it one step at a time. If the leader fails, the next one
//! continues; no intermediate step is stored.
//!
//! * *Adding*: a member is added by name and address, and gets an unused id. Its process, started
//!   with `--join`, requests the group from any member, binds its data directory to the group, and
//!   registers the directory's incarnation. Only then does it become a learner. A process that
//!   never starts thus does not affect the group, and no member contacts one whose directory is
//!   unknown (D9). The leader creates the new peer and sends it a snapshot. Once it has caught up,
//!   it becomes a voter.
//! * *Removing*: the member's record is deleted and its id is permanently rejected. A leader first
//!   transfers leadership. The process keeps running while it has a peer, because it participates
//!   in its own removal and may even be elected again. It exits when its peer is removed, or when
//!   it tries to register after that.
//! * *Replacing*: a process with an empty directory asks to join under the name and address of a
//!   silent member. The leader removes that member and adds a new one, which has a new id and so
//!   inherits no vote (D9). See [`admission`].
//!
//! A member that joined learns the others from the join response (stored in its file `MEMBERS`),
//! and later from the replicated state.

use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_proto::placement::JoinRequest;
use tinykv_raft::PeerId;
use tinykv_replica::{Peer, PeerChange, PeerRole, Region, StoreId};

use crate::state::{MemberRecord, State};

/// A voter that is silent for longer than this counts as unavailable when another is to be removed.
const SILENCE_MAX: Duration = Duration::from_secs(3);

/// The leader's next step in a membership change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Changes the membership.
    Change(PeerChange),
    /// Transfers leadership, because the leader is being removed.
    HandOver,
}

/// Returns the next step toward the membership that `state` specifies, if one is needed. `region`
/// is the group's applied membership, and `own` is the leader.
pub fn next_step(
    state: &State,
    region: &Region,
    own: PeerId,
    is_caught_up: impl Fn(PeerId) -> bool,
) -> Option<Step> {
    if region.is_joint() {
        return None;
    }
    let leaves = |peer: &&Peer| state.has_removed_member(peer.id);
    let mut leaving = region.peers.iter().filter(leaves);
    if let Some(peer) = leaving.find(|peer| peer.id != own) {
        return Some(Step::Change(PeerChange::Remove(peer.id)));
    }
    let registered = state.members().values().filter(|it| !it.is_invited());
    let mut registered = registered.map(|member| (member.id, region.peer(member.id)));
    let joining = registered.find_map(|(id, peer)| match peer.map(|peer| peer.role) {
        None => {
            let learner = Peer::learner(id, StoreId(id.0));
            Some(PeerChange::AddLearner(learner))
        }
        Some(PeerRole::Learner) if is_caught_up(id) => Some(PeerChange::Promote(id)),
        Some(_) => None,
    });
    // The leader is removed last, because it may have no successor until the joining members are
    // voters.
    let hands_over = state.has_removed_member(own).then_some(Step::HandOver);
    let joining = joining.map(Step::Change);
    if planted(Mutant::LeftWithoutSuccessor) {
        hands_over.or(joining)
    } else {
        joining.or(hands_over)
    }
}

/// Returns an error message for the administrator if the group would lose its quorum without
/// `member`. `silent` lists the members that do not respond to the leader, with the duration.
/// `behind` lists those that have not acknowledged the leader's log; after an election, that
/// includes every member that has not responded yet.
pub fn removal_blocker(
    region: &Region,
    member: PeerId,
    silent: &[(PeerId, Duration)],
    behind: &[PeerId],
) -> Option<String> {
    region.peer(member)?;
    let voters = region.peers.iter().filter(|it| it.role == PeerRole::Voter);
    let staying: Vec<PeerId> = voters.map(|it| it.id).filter(|it| *it != member).collect();
    let is_silent = |id: &PeerId| silent.iter().any(|it| it.0 == *id && it.1 > SILENCE_MAX);
    let away = staying
        .iter()
        .filter(|id| is_silent(id) || behind.contains(id));
    let away = away.count();
    let is_enough = staying.len() - away > staying.len() / 2;
    (!is_enough && !staying.is_empty()).then(|| {
        format!(
            "of the {} members that would remain, {away} do not answer or lack entries, so the \
             group would lose its quorum: bring them back, or add others first",
            staying.len()
        )
    })
}

/// The leader's next step for a process that asks to join with an empty directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Admission {
    /// The process joins under this id.
    Accept(PeerId),
    /// The process must be added first.
    Invite,
    /// This member has lost its directory, and must be removed first.
    Remove(PeerId),
    /// The process should ask again, for the given reason.
    RetryLater(String),
    /// The process may not join. Holds the message for the administrator.
    Refuse(String),
}

/// Decides a request to join. `silent` and `behind` are as in [`removal_blocker`].
pub fn admission(
    state: &State,
    region: &Region,
    request: &JoinRequest,
    silent: &[(PeerId, Duration)],
    behind: &[PeerId],
) -> Admission {
    let JoinRequest {
        name,
        url,
        listed_urls,
    } = request;
    let members = || state.members().values();
    let Some(member) = members().find(|it| it.name == *name) else {
        if listed_urls.is_empty() {
            return Admission::Refuse(format!(
                "no member {name} was added to the placement group: run `tinykv-ctl member add \
                 {name} {}`",
                url.trim_start_matches("http://")
            ));
        }
        // An outdated IP address may have led the process to another cluster.
        return if members().any(|it| listed_urls.contains(&it.url)) {
            Admission::Invite
        } else {
            Admission::RetryLater("--initial-cluster lists none of its members".to_owned())
        };
    };
    if member.url != *url {
        return Admission::Refuse(format!(
            "member {name} was added with the address {}, but is reached at {url} (--advertise-addr)",
            member.url
        ));
    }
    if member.is_invited() && region.peer(member.id).is_none() {
        return Admission::Accept(member.id);
    }
    if let Some(refusal) = irreplaceable_voter(state, region, name) {
        return Admission::Refuse(refusal);
    }
    if !silent
        .iter()
        .any(|it| it.0 == member.id && it.1 > SILENCE_MAX)
    {
        return Admission::RetryLater(format!(
            "member {name} has just answered from another data directory"
        ));
    }
    if region
        .peers
        .iter()
        .any(|it| state.has_removed_member(it.id))
    {
        return Admission::RetryLater("another member is being removed".to_owned());
    }
    removal_blocker(region, member.id, silent, behind)
        .map_or(Admission::Remove(member.id), Admission::RetryLater)
}

/// Returns the refusal for an empty process called `name`, if that is one of only two voters. The
/// group then has no leader, so the other voter decides this alone.
pub(crate) fn irreplaceable_voter(state: &State, region: &Region, name: &str) -> Option<String> {
    let member = state.members().values().find(|it| it.name == name)?;
    let voters = || region.peers.iter().filter(|it| it.role == PeerRole::Voter);
    (voters().count() == 2 && voters().any(|it| it.id == member.id)).then(|| {
        format!(
            "member {name} has joined already, with another data directory, and the group has no \
             majority without it: restore that directory"
        )
    })
}

/// The reason why a member's registration is rejected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RegistrationError {
    /// The member should retry later, for the given reason.
    RetryLater(&'static str),
    /// The member's identity does not match, so it may not participate. Holds the message for it.
    IdentityMismatch(String),
}

/// Checks, on the contacted member, whether a registration may be proposed. `known` is the
/// incarnation that the contacted member has recorded for the registering one. `state` is the
/// replicated state, and `region` is the group's membership.
///
/// A removed member is not rejected permanently while it still has a peer. A rejected member exits,
/// and its vote may be needed for its own removal.
///
/// # Errors
/// See [`RegistrationError`].
pub fn check_registration(
    state: &State,
    region: &Region,
    known: Option<u64>,
    record: &MemberRecord,
) -> Result<(), RegistrationError> {
    let is_removed = state.has_removed_member(record.id);
    let is_listed = state.members().contains_key(&record.id) || is_removed;
    match known {
        None if !is_listed => Err(RegistrationError::RetryLater(
            "this member has not met all the others yet",
        )),
        Some(known) if known != record.incarnation => {
            Err(RegistrationError::IdentityMismatch(format!(
                "member {} is not the one that founded the placement group: it has a different data \
                 directory; use its own, or an empty one",
                record.name
            )))
        }
        _ if is_removed
            && region.peer(record.id).is_some()
            && !planted(Mutant::LeavingMemberRefused) =>
        {
            Err(RegistrationError::RetryLater(
                "it is being removed from the placement group",
            ))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests;
