//! The link's view of the placement driver's members.

use std::time::Duration;

use tinykv_proto::pdpb;

use super::CallError;
use crate::address::{self, ADDRESSES_MAX, Address, AddressError};

/// Interval at which the leader and the member list are refreshed even without a failure. Members
/// are added and removed, and a link that knows only removed members cannot find placement.
const LEADER_AGE_MAX: Duration = Duration::from_secs(5);

/// The known placement members and their leader.
#[derive(Clone, Debug)]
pub(super) struct Members {
    /// The members' addresses: first the given ones, then the discovered ones.
    addresses: Vec<Address>,
    /// Number of given addresses.
    given: usize,
    /// The error of a given address that cannot be used; `addresses` does not hold it.
    refusal: Option<AddressError>,
    /// Addresses whose server is not a placement member.
    non_members: Vec<Address>,
    /// The index of the member to query first in the next search for the leader.
    next: usize,
    /// The leader, if known.
    leader: Option<Address>,
    /// The start time of the last refresh of the leader.
    refreshed_at: Duration,
    /// The cluster ID; 0 until a member has responded.
    cluster_id: u64,
    /// The newest known generation of placement. Members of older ones are ignored.
    generation: u64,
}

impl Members {
    /// Creates the list from `host:port` addresses, each optionally prefixed with `http://`.
    pub(super) fn new<A: AsRef<str>>(given: &[A]) -> Members {
        let mut addresses: Vec<Address> = Vec::with_capacity(given.len());
        let mut refusal = None;
        for address in given {
            match address.as_ref().parse() {
                Ok(address) if addresses.contains(&address) => {}
                Ok(address) => addresses.push(address),
                Err(error) => refusal = refusal.or(Some(error)),
            }
        }
        Members {
            given: addresses.len(),
            addresses,
            refusal,
            non_members: Vec::new(),
            next: 0,
            leader: None,
            refreshed_at: Duration::ZERO,
            cluster_id: 0,
            generation: 0,
        }
    }

    /// Returns the given addresses, separated by commas.
    pub(super) fn given_addresses(&self) -> String {
        let given = self.addresses.iter().take(self.given);
        let given: Vec<&str> = given.map(Address::as_str).collect();
        given.join(",")
    }

    /// Returns the cluster ID; 0 until a member has responded.
    pub(super) fn cluster_id(&self) -> u64 {
        self.cluster_id
    }

    /// Sets the cluster ID that members must report.
    pub(super) fn set_cluster_id(&mut self, cluster_id: u64) {
        self.cluster_id = cluster_id;
    }

    /// Sets the cluster ID, unless it is already known.
    pub(super) fn adopt_cluster_id(&mut self, cluster_id: u64) {
        if self.cluster_id == 0 {
            self.cluster_id = cluster_id;
        }
    }

    /// Returns the newest known generation of placement.
    pub(super) fn generation(&self) -> u64 {
        self.generation
    }

    /// Ignores members of generations before this one.
    pub(super) fn follow_generation(&mut self, generation: u64) {
        self.generation = self.generation.max(generation);
    }

    /// Returns the cached leader. Once the cache is stale, one caller gets `None` and must query
    /// the members.
    pub(super) fn leader(&mut self, now: Duration) -> Option<Address> {
        let is_old = now.saturating_sub(self.refreshed_at) >= LEADER_AGE_MAX;
        if is_old {
            self.refreshed_at = now;
        }
        self.leader.clone().filter(|_| !is_old)
    }

    /// Records that the server at `address` is not a placement member. Has no effect once a member
    /// has been found, because another process may later reuse a member's address.
    pub(super) fn add_non_member(&mut self, address: &Address) {
        if self.cluster_id == 0 && !self.non_members.contains(address) {
            self.non_members.push(address.clone());
        }
    }

    /// Returns an error message if none of the given addresses can belong to a placement member,
    /// which makes retrying useless.
    pub(super) fn address_error(&self) -> Option<String> {
        let is_non_member = |address| self.non_members.contains(address);
        if self.cluster_id != 0 || !self.addresses.iter().all(is_non_member) {
            return None;
        }
        let refusal = self.refusal.as_ref().map(AddressError::to_string);
        refusal.or_else(|| self.non_members.first().map(address::not_placement_message))
    }

    /// Returns the addresses of all known members.
    pub(super) fn all_addresses(&self) -> impl Iterator<Item = String> {
        self.addresses.iter().map(Address::to_string)
    }

    /// Returns all members in query order. Each call starts with a different member.
    pub(super) fn in_query_order(&mut self) -> Vec<Address> {
        let mut members = self.addresses.clone();
        let count = members.len();
        if count > 0 {
            members.rotate_left(self.next % count);
            self.next = (self.next + 1) % count;
        }
        members
    }

    /// Records the leader that a member reported.
    pub(super) fn set_leader(&mut self, address: Address) {
        self.leader = Some(address);
    }

    /// Clears the cached leader if it is `address`, which is unresponsive or has lost the
    /// leadership.
    pub(super) fn forget_leader(&mut self, address: &Address) {
        self.leader.take_if(|leader| leader == address);
    }

    /// Clears the cached leader.
    pub(super) fn forget_any_leader(&mut self) {
        self.leader = None;
    }

    /// Updates the member list from a member's response, and returns the leader's address.
    pub(super) fn update(
        &mut self,
        member: &Address,
        response: &pdpb::GetMembersResponse,
    ) -> Result<Address, CallError> {
        let header = response.header.as_ref();
        let theirs = header.map_or(0, |header| header.cluster_id);
        self.adopt_cluster_id(theirs);
        if theirs != 0 && theirs != self.cluster_id {
            return Err(CallError::OtherCluster {
                address: member.to_string(),
                theirs,
                ours: self.cluster_id,
            });
        }
        if response.generation < self.generation {
            let message = format!("{member}: placement was rebuilt without this member");
            return Err(CallError::NoLeader { message });
        }
        self.generation = response.generation;
        // Removed members are forgotten.
        self.addresses.truncate(self.given);
        for address in listed_addresses(response) {
            if !self.addresses.contains(&address) && self.addresses.len() < ADDRESSES_MAX {
                self.addresses.push(address);
            }
        }
        let leader = response.leader.as_ref();
        let url = leader.and_then(|leader| leader.client_urls.first());
        url.and_then(|url| url.parse().ok())
            .ok_or_else(|| CallError::NoLeader {
                message: format!("{member}: no member leads now"),
            })
    }
}

/// Returns the valid addresses of the members in a response.
pub(super) fn listed_addresses(
    response: &pdpb::GetMembersResponse,
) -> impl Iterator<Item = Address> {
    let urls = response.members.iter().flat_map(|it| &it.client_urls);
    urls.filter_map(|url| url.parse().ok())
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn address(text: &str) -> Address {
        text.parse().expect("an address")
    }

    #[test]
    fn only_one_caller_refreshes_an_old_cached_leader() {
        let mut members = Members::new(&["a:1"]);
        let now = Duration::from_secs(100);
        assert_eq!(members.leader(now), None);
        members.set_leader(address("a:1"));
        assert_eq!(members.leader(now), Some(address("a:1")));
        let later = now + LEADER_AGE_MAX;
        assert_eq!(members.leader(later), None, "this one has to ask");
        assert_eq!(members.leader(later), Some(address("a:1")));
    }

    #[test]
    fn a_member_of_an_older_generation_is_ignored() {
        let mut members = Members::new(&["a:1"]);
        for (generation, is_followed) in [(0, true), (2, true), (1, false), (2, true)] {
            let response = pdpb::GetMembersResponse {
                leader: Some(pdpb::Member {
                    client_urls: vec!["http://a:1".to_owned()],
                    ..pdpb::Member::default()
                }),
                generation,
                ..pdpb::GetMembersResponse::default()
            };
            assert_eq!(
                members.update(&address("a:1"), &response).is_ok(),
                is_followed
            );
        }
    }

    #[test]
    fn a_member_of_another_cluster_is_rejected() {
        let mut members = Members::new(&["a:1", "a:1", "http://b:2/"]);
        assert_eq!(members.given_addresses(), "a:1,b:2");
        members.set_cluster_id(7);
        let mut told = pdpb::GetMembersResponse {
            header: Some(pdpb::ResponseHeader {
                cluster_id: 8,
                error: None,
            }),
            members: vec![pdpb::Member {
                client_urls: vec!["http://c:3".to_owned()],
                ..pdpb::Member::default()
            }],
            ..pdpb::GetMembersResponse::default()
        };
        let member = address("b:2");
        let error = members.update(&member, &told).expect_err("another cluster");
        assert_matches!(error, CallError::OtherCluster { theirs: 8, .. });
        assert_eq!(members.in_query_order().len(), 2);
        told.header = None;
        let error = members.update(&member, &told).expect_err("no leader");
        assert_matches!(error, CallError::NoLeader { .. });
        assert_eq!(members.in_query_order().len(), 3);
    }
}
