//! The effect of pins on the scheduler, and of manual requests on pins.
//!
//! A pin stops only the rules that serve balance: merges, scatters, and moves by count or load. All
//! other rules win over it, and merely take an unpinned replica first. A pinned leader returns once it
//! can lead. A replica that has left does not, because that would undo the rule that moved it.

use bytes::Bytes;
use tinykv_raft::GroupId;
use tinykv_replica::StoreId;

use super::cluster::Cluster;
use super::evict::must_evict_leaders;
use super::reason::{Fact, Reason, Rule};
use super::store_loads::{StoreLoads, collect_decisions};
use super::{Action, ClusterModel, Decision, ManualRequest};
use crate::state::{Pin, PinChanges};
use crate::view::{RegionView, StoreState};

/// Plans at most `room` transfers to pinned leaders, skipping the regions in `planned`.
pub(super) fn return_leaders(
    cluster: Cluster<'_>,
    planned: &[Decision],
    room: usize,
) -> Vec<Decision> {
    if cluster.view.pins.is_empty() {
        return Vec::new();
    }
    let steady = StoreLoads::from_leader_counts(cluster);
    let mut decisions = cluster.view.window().filter_map(|region| {
        let (id, from) = (region.region.id, region.leader?.store);
        let to = cluster.pinned_leader(region).filter(|it| *it != from)?;
        let led_for = cluster.now.saturating_sub(region.leader_since);
        let is_ready = steady.get(to).is_some()
            && led_for >= cluster.settings.leader_settle()
            && !region.is_joint()
            && !cluster.view.operators.contains_key(&id)
            && planned.iter().all(|it| it.region != id);
        is_ready.then(|| Decision {
            region: id,
            epoch: region.region.epoch,
            action: Action::TransferLeader { from, to },
            reason: Reason::new(
                Rule::PinnedLeader,
                Fact::list([("from store", from.0), ("pinned store", to.0)]),
            ),
        })
    });
    let max = cluster.settings.transfers_max as usize;
    collect_decisions(cluster, Rule::PinnedLeader, max, room, || decisions.next())
}

impl<'a> Cluster<'a> {
    /// Returns the pin at the region's start.
    pub(super) fn pin_of(self, region: &RegionView) -> Option<&'a Pin> {
        self.view.pins.get(&region.region.start)
    }

    /// Returns whether the region's replica on this store is pinned.
    pub(super) fn is_pinned(self, region: &RegionView, store: StoreId) -> bool {
        self.pin_of(region).is_some_and(|it| it.names(store))
    }

    /// Returns whether any replica of the region is pinned.
    pub(super) fn has_pinned_replica(self, region: &RegionView) -> bool {
        region.voters().any(|it| self.is_pinned(region, it.store))
    }

    /// Returns the store of the pinned leader, if it can lead and nothing wins over the pin.
    pub(super) fn pinned_leader(self, region: &RegionView) -> Option<StoreId> {
        self.pin_of(region)?.leader.filter(|store| {
            self.state(*store) == StoreState::Up
                && self.may_lead(region, *store)
                && !must_evict_leaders(self.view, *store)
                && !self.is_avoided(region.region.id, *store)
                && self.is_allowed(region, *store)
                && self.rule_allows_leader(region, *store)
        })
    }
}

/// Returns a clause on how the region that begins at a pin's bound differs from the pin, if it does.
pub(crate) fn pin_difference(
    cluster: Cluster<'_>,
    pin: &Pin,
    region: Option<&RegionView>,
) -> Option<String> {
    let Some(region) = region else {
        return Some("no region begins here".to_owned());
    };
    for store in pin.stores.iter().chain(&pin.leader) {
        match cluster.state(*store) {
            StoreState::Tombstone | StoreState::Unknown => {
                return Some(format!(
                    "store {store} was removed; release the pin with `region unpin`"
                ));
            }
            _ if region.voters().all(|peer| peer.store != *store) => {
                return Some(format!("store {store} has no replica"));
            }
            state @ (StoreState::Disconnected | StoreState::Down) => {
                return Some(format!("store {store} is {state}"));
            }
            StoreState::Joined | StoreState::Up | StoreState::Offline => {}
        }
    }
    let pinned = pin.leader?;
    match region.leader {
        Some(leader) if leader.store == pinned => None,
        Some(leader) => Some(format!("store {} leads", leader.store)),
        None => Some("the region has no known leader".to_owned()),
    }
}

impl ManualRequest {
    /// Returns whether the request names a goal that a pin can keep.
    pub(crate) fn can_be_pinned(&self) -> bool {
        match self {
            ManualRequest::Split { keys } => !keys.is_empty(),
            ManualRequest::TransferLeader { .. } => true,
            ManualRequest::MovePeer { to, .. } => to.is_some(),
            ManualRequest::AddPeer { .. }
            | ManualRequest::RemovePeer { .. }
            | ManualRequest::Merge { .. } => false,
        }
    }
}

impl ClusterModel {
    /// Returns the changes that release the pins which a request contradicts, and that pin its goal if
    /// `pins_goal` holds. `action` is that of its operator, if it has one.
    pub(crate) fn pin_changes(
        &self,
        id: GroupId,
        request: &ManualRequest,
        action: Option<&Action>,
        pins_goal: bool,
    ) -> PinChanges {
        let mut changes = match request {
            ManualRequest::Split { keys } if pins_goal => return self.pins.missing(keys),
            _ => PinChanges::new(),
        };
        let Some(region) = self.regions.get(&id).map(|it| &it.region) else {
            return changes;
        };
        let old = self.pins.get(&region.start);
        let mut pin = old.cloned().unwrap_or_default();
        let mut release = |store: StoreId| {
            pin.stores.retain(|it| *it != store);
            pin.leader = pin.leader.filter(|it| *it != store);
        };
        match (request, action) {
            (_, Some(Action::ReplaceReplica { from, .. }))
            | (
                ManualRequest::RemovePeer { from }
                | ManualRequest::MovePeer {
                    from: Some(from), ..
                },
                _,
            ) => release(*from),
            _ => {}
        }
        match request {
            ManualRequest::TransferLeader { to } if pins_goal => pin.leader = Some(*to),
            ManualRequest::TransferLeader { to } => pin.leader = pin.leader.filter(|it| it == to),
            ManualRequest::MovePeer { to: Some(to), .. } if pins_goal => {
                // The new goal replaces those that a repair has overruled.
                pin.stores
                    .retain(|it| it != to && region.peer_on(*it).is_some());
                pin.stores.push(*to);
                pin.stores.sort_unstable();
            }
            ManualRequest::Merge { target } => {
                // The region takes its target's stores, and the bound between them goes.
                pin = Pin::default();
                let starts = self.regions.get(target).map(|it| &it.region.start);
                let bound = starts.map_or(&region.start, |it| it.max(&region.start));
                if self.pins.contains_key(bound) {
                    changes.insert(bound.clone(), None);
                }
            }
            _ => {}
        }
        if old.map_or(pins_goal, |it| *it != pin) {
            changes.entry(region.start.clone()).or_insert(Some(pin));
        }
        changes
    }

    /// Returns the source of a running merge that would remove one of these bounds.
    pub(crate) fn merge_across(&self, bounds: &[Bytes]) -> Option<GroupId> {
        let crosses = |source: GroupId, target: GroupId| {
            let [source, target] = [source, target].map(|id| self.regions.get(&id));
            let bound = (&source?.region.start).max(&target?.region.start);
            Some(bounds.contains(bound))
        };
        let mut operators = self.operators.values();
        let merge = operators.find(|operator| {
            let target = operator.action.target();
            target.and_then(|it| crosses(operator.region, it)) == Some(true)
        });
        merge.map(|it| it.region)
    }
}
