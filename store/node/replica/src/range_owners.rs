//! Tracks which group owns which keys on a store, across all its shards.
//!
//! Two groups must never hold the same keys on one store, because dropping or overwriting one would
//! affect the other. A group holds keys from the creation of its peer, starting with the range in
//! the leader's message, until its data is durably deleted. The held range follows the region. A
//! split reassigns all its parts under one lock, so a child's keys are never unowned.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tinykv_raft::{GroupId, PeerId};

use crate::region::RoutingRange;

/// The key range held by each group. All shards of a store share one instance.
#[derive(Debug, Default)]
pub struct RangeOwners {
    holdings: Mutex<BTreeMap<GroupId, RoutingRange>>,
    /// The newest destroyed peer of each group that has a tombstone. A group can be created on
    /// another shard than the one with its tombstone.
    destroyed: Mutex<BTreeMap<GroupId, PeerId>>,
}

impl RangeOwners {
    /// Claims the range of a newly created peer. Fails if the range overlaps another group's, or if
    /// the group already holds keys on any shard.
    pub(crate) fn claim_first(&self, group: GroupId, range: &RoutingRange) -> Result<(), GroupId> {
        let mut holdings = self.lock();
        let holder = holdings.iter().find(|(_, held)| held.overlaps(range));
        if let Some((other, _)) = holder {
            return Err(*other);
        }
        if holdings.contains_key(&group) {
            return Err(group);
        }
        holdings.insert(group, range.clone());
        Ok(())
    }

    /// Replaces the group's range with `range`, unless another group holds some of its keys.
    pub(crate) fn claim(&self, group: GroupId, range: &RoutingRange) -> Result<(), GroupId> {
        self.claim_replacing(group, range, &BTreeSet::new())
    }

    /// Like `claim`, but allows overlap with the `dying` groups, which the installation destroys.
    pub(crate) fn claim_replacing(
        &self,
        group: GroupId,
        range: &RoutingRange,
        dying: &BTreeSet<GroupId>,
    ) -> Result<(), GroupId> {
        let mut holdings = self.lock();
        let is_other = |other: &GroupId| *other != group && !dying.contains(other);
        let mut others = holdings.iter().filter(|(other, _)| is_other(other));
        if let Some((other, _)) = others.find(|(_, held)| held.overlaps(range)) {
            return Err(*other);
        }
        holdings.insert(group, range.clone());
        Ok(())
    }

    /// Atomically records the ranges that groups hold according to their applied state.
    pub(crate) fn set_ranges(&self, regions: impl IntoIterator<Item = (GroupId, RoutingRange)>) {
        let mut regions = regions.into_iter().peekable();
        if regions.peek().is_some() {
            self.lock().extend(regions);
        }
    }

    /// Records the range of a damaged peer's leftover data, unless the group already holds a range,
    /// which covers at least these keys.
    pub(crate) fn reserve_leftover(&self, group: GroupId, range: RoutingRange) {
        self.lock().entry(group).or_insert(range);
    }

    /// Returns those of `groups` that hold any keys.
    pub(crate) fn holders(&self, groups: impl Iterator<Item = GroupId>) -> BTreeSet<GroupId> {
        let holdings = self.lock();
        groups.filter(|it| holdings.contains_key(it)).collect()
    }

    /// Returns whether a region older than the merge target, other than the source, holds `key`.
    /// The target may have been split from that region, and is then created on this store when the
    /// split is applied. Ids increase, so an older region has a lower id.
    pub(crate) fn is_held_by_older_region(
        &self,
        key: &[u8],
        merge_target: GroupId,
        source: GroupId,
    ) -> bool {
        let holdings = self.lock();
        let mut older = holdings
            .range(..merge_target)
            .filter(|(it, _)| **it != source);
        older.any(|(_, held)| held.contains(key))
    }

    /// Releases the group's range.
    pub(crate) fn release(&self, group: GroupId) {
        self.lock().remove(&group);
    }

    /// Records that a peer and all older ones of its group must not be created again.
    pub(crate) fn on_destroyed(&self, group: GroupId, peer: PeerId) {
        let mut destroyed = lock(&self.destroyed);
        let newest = destroyed.entry(group).or_insert(peer);
        *newest = peer.max(*newest);
    }

    /// Returns whether a shard has a tombstone for this peer or a newer one.
    pub(crate) fn is_destroyed(&self, group: GroupId, peer: PeerId) -> bool {
        lock(&self.destroyed).get(&group) >= Some(&peer)
    }

    pub(crate) fn forget_destroyed(&self, group: GroupId) {
        lock(&self.destroyed).remove(&group);
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<GroupId, RoutingRange>> {
        lock(&self.holdings)
    }
}

/// Locks a map. Poisoning is ignored, because a panic cannot leave the map inconsistent.
fn lock<T>(map: &Mutex<T>) -> MutexGuard<'_, T> {
    map.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(start: &'static str, end: &'static str) -> RoutingRange {
        RoutingRange {
            start: start.into(),
            end: end.into(),
        }
    }

    #[test]
    fn keys_are_claimed_once_and_free_again_when_released() {
        let range_owners = RangeOwners::default();
        let (one, two) = (GroupId(1), GroupId(2));
        range_owners.set_ranges([(one, range("b", "m"))]);
        assert_eq!(range_owners.claim(two, &range("a", "c")), Err(one));
        assert_eq!(range_owners.claim(two, &range("c", "")), Err(one));
        assert_eq!(range_owners.claim(two, &range("m", "")), Ok(()));
        assert_eq!(range_owners.claim(one, &range("b", "z")), Err(two));
        // A rejected claim changes nothing, and a group does not conflict with its own range.
        assert_eq!(range_owners.claim(two, &range("l", "z")), Err(one));
        assert_eq!(range_owners.claim(two, &range("n", "z")), Ok(()));
        assert_eq!(range_owners.claim_first(two, &range("y", "z")), Err(two));
        assert_eq!(
            range_owners.claim_first(GroupId(3), &range("n", "o")),
            Err(two)
        );
        range_owners.release(two);
        assert_eq!(range_owners.claim_first(two, &range("y", "z")), Ok(()));
        range_owners.release(two);
        assert_eq!(range_owners.claim(one, &range("b", "z")), Ok(()));
    }
}
