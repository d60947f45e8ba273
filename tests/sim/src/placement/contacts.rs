//! A caller's view of the placement group's members and leader.

use tinykv_proto::pdpb;
use tinykv_replica::StoreId;

/// The members that a store or client knows. The caller refreshes the list, because the membership
/// changes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contacts {
    known: Vec<StoreId>,
    presumed_leader: usize,
}

impl Contacts {
    pub(crate) fn new(known: Vec<StoreId>) -> Contacts {
        Contacts {
            known,
            presumed_leader: 0,
        }
    }

    /// Returns whether no member is known, which means that the cluster has no placement group.
    pub(crate) fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// Returns the presumed leader, which receives the next request.
    pub(crate) fn presumed_leader(&self) -> Option<StoreId> {
        self.known.get(self.presumed_leader).copied()
    }

    /// Switches to `leader`, or to the next member if `leader` is `None` or unknown.
    pub(crate) fn switch_to(&mut self, leader: Option<StoreId>) {
        let named = self.known.iter().position(|id| Some(*id) == leader);
        self.presumed_leader =
            named.unwrap_or((self.presumed_leader + 1) % self.known.len().max(1));
    }

    /// Replaces the member list, unless the new one is empty.
    pub(crate) fn set_members(&mut self, known: Vec<StoreId>) {
        if !known.is_empty() {
            let before = self.presumed_leader();
            let same = known.iter().position(|id| Some(*id) == before);
            *self = Contacts {
                known,
                presumed_leader: same.unwrap_or(0),
            };
        }
    }

    /// Updates the members and the leader from a member's response.
    pub(crate) fn on_response(&mut self, response: &pdpb::GetMembersResponse) {
        let members = response.members.iter();
        self.set_members(members.map(|it| StoreId(it.member_id)).collect());
        if let Some(leader) = &response.leader {
            self.switch_to(Some(StoreId(leader.member_id)));
        }
    }
}
