//! The invited, registered and removed members of the placement group.
//!
//! Raft determines the current voters. This state holds the desired membership (see
//! `crate::membership`) and the members' identities. A member is first invited by name and address.
//! Its process then registers with the incarnation of its data directory, which never changes
//! afterwards (D9).

use tinykv_mutants::{Mutant, planted};
use tinykv_process::identity::StartHistory;
use tinykv_raft::PeerId;

use super::records::MemberRecord;
use super::rows::RowChange;
use super::{Refusal, Reply, State};

/// Maximum number of members, excluding removed ones. More would slow down every commit without
/// adding safety.
pub const MEMBERS_MAX: usize = 9;

impl State {
    /// Returns whether the member was permanently removed.
    pub fn has_removed_member(&self, member: PeerId) -> bool {
        self.removed_members.contains_key(&member)
    }

    /// Returns the removed members. Some may not have learned of their removal yet.
    pub fn removed_members(&self) -> impl Iterator<Item = &MemberRecord> {
        self.removed_members.values()
    }

    /// Returns a member that has registered, even if it has since been removed.
    pub fn registered_member(&self, member: PeerId) -> Option<&MemberRecord> {
        let known = self.members.get(&member);
        let known = if planted(Mutant::RemovedMemberForgotten) {
            known
        } else {
            known.or_else(|| self.removed_members.get(&member))
        };
        known.filter(|record| !record.is_invited())
    }

    pub(super) fn invite_member(
        &mut self,
        member: MemberRecord,
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        let is_same = |it: &MemberRecord| {
            it.is_invited() && (&it.name, &it.url) == (&member.name, &member.url)
        };
        if self.members.values().any(is_same) {
            return Ok(Reply::Done);
        }
        let problem = if self.members.values().any(|it| it.name == member.name) {
            "a member with this name already exists: choose another name"
        } else if self.members.values().any(|it| it.url == member.url) {
            "another member has this address: choose another one"
        } else if self.members.len() >= MEMBERS_MAX {
            "the group has the maximum number of members: remove one first"
        } else {
            ""
        };
        if !problem.is_empty() {
            return Err(bad_member(member, problem));
        }
        changes.push(RowChange::put_member(&member));
        self.members.insert(member.id, member);
        Ok(Reply::Done)
    }

    pub(super) fn register_member(
        &mut self,
        mut member: MemberRecord,
        starts: &StartHistory,
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        if self.has_removed_member(member.id) {
            return Err(bad_member(
                member,
                "it was removed from the placement group; to rejoin, it needs an empty data directory",
            ));
        }
        member.process = starts.last().process;
        if let Some(known) = self.members.get(&member.id) {
            if known.incarnation == member.incarnation && !starts.follows(known.last_start()) {
                return Err(known.copy_refusal());
            }
            let problem = if known.is_invited() {
                ""
            } else if known.incarnation != member.incarnation {
                "its data directory is not the one it registered with; use that one, or an empty one"
            } else if member.start_number < known.start_number {
                "its data directory is an older copy of the one it registered with; use that one, or an empty one"
            } else {
                ""
            };
            if !problem.is_empty() {
                return Err(bad_member(member, problem));
            }
        }
        if self.members.get(&member.id) != Some(&member) {
            changes.push(RowChange::put_member(&member));
            self.members.insert(member.id, member);
        }
        Ok(Reply::Done)
    }

    pub(super) fn remove_member(
        &mut self,
        member: PeerId,
        changes: &mut Vec<RowChange>,
    ) -> Result<Reply, Refusal> {
        if self.has_removed_member(member) {
            return Ok(Reply::Done);
        }
        let Some(known) = self.members.get(&member) else {
            return Err(Refusal::UnknownMember { member });
        };
        let others = self.members.values().filter(|it| it.id != member);
        if others.filter(|it| !it.is_invited()).count() == 0 {
            return Err(Refusal::LastMember {
                name: known.name.clone(),
            });
        }
        if let Some(record) = self.members.remove(&member) {
            changes.push(RowChange::delete_member(member));
            changes.push(RowChange::put_removed_member(&record));
            self.removed_members.insert(member, record);
        }
        Ok(Reply::Done)
    }
}

fn bad_member(member: MemberRecord, what: &str) -> Refusal {
    Refusal::BadMember {
        name: member.name,
        what: what.into(),
    }
}
