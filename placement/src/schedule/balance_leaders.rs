//! Balances the number of leaders across stores.
//!
//! Leaders move one at a time from the store with the most to a store with the fewest, and only
//! while the difference exceeds `leader_difference_max` (hysteresis). Both stores must have sent
//! heartbeats without a gap for `leader_settle`. The region must have all its replicas, must not be
//! hot or have a new leader, and must have a caught-up peer on the target store.

use std::collections::{BTreeMap, BTreeSet};

use tinykv_raft::GroupId;
use tinykv_replica::StoreId;

use super::cluster::Cluster;
use super::heat::HotThreshold;
use super::reason::{Fact, Rejection, Rule};
use super::store_loads::{StoreLoad, StoreLoads, collect_decisions};
use super::{Action, Decision};
use crate::view::RegionView;

/// Plans at most `room` leader transfers, skipping the regions in `planned`.
pub(super) fn balance(cluster: Cluster<'_>, planned: &[Decision], room: usize) -> Vec<Decision> {
    let mut balancer = Balancer::new(cluster, planned);
    let max = cluster.settings.transfers_max as usize;
    collect_decisions(cluster, Rule::BalanceLeaders, max, room, || balancer.next())
}

struct Balancer<'a> {
    cluster: Cluster<'a>,
    /// Number of leaders per store.
    loads: StoreLoads,
    /// Regions with a running operator or a planned decision.
    busy: BTreeSet<GroupId>,
    /// The regions whose leader may be transferred, by the leader's store. Computed once.
    settled: BTreeMap<StoreId, Vec<&'a RegionView>>,
    heat: HotThreshold,
}

impl<'a> Balancer<'a> {
    fn new(cluster: Cluster<'a>, planned: &[Decision]) -> Balancer<'a> {
        let mut balancer = Balancer {
            cluster,
            loads: StoreLoads::from_leader_counts(cluster),
            busy: planned.iter().map(|decision| decision.region).collect(),
            settled: BTreeMap::new(),
            heat: HotThreshold::new(cluster),
        };
        balancer.busy.extend(cluster.view.operators.regions());
        balancer.collect_candidates();
        balancer
    }

    /// Collects the candidate regions in one pass, if any stores are imbalanced.
    fn collect_candidates(&mut self) {
        if self.store_pairs().is_empty() {
            return;
        }
        for region in self.cluster.view.window() {
            if let Some(leader) = region.leader.filter(|_| self.is_settled(region)) {
                self.settled.entry(leader.store).or_default().push(region);
            }
        }
    }

    /// Returns the next transfer that improves the balance, if any.
    fn next(&mut self) -> Option<Decision> {
        let (from, to, region) = self.store_pairs().into_iter().find_map(|(from, to)| {
            let mut settled = self.settled.get(&from.0)?.iter();
            let region = settled.find(|region| self.can_transfer(region, to.0))?;
            Some((from, to, *region))
        })?;
        let decision = self.decide(region, from, to);
        self.busy.insert(region.region.id);
        self.loads.remove(from.0);
        self.loads.add(to.0);
        Some(decision)
    }

    fn store_pairs(&self) -> Vec<(StoreLoad, StoreLoad)> {
        self.loads
            .imbalanced_pairs(self.cluster.settings.leader_difference_max)
    }

    fn is_settled(&self, region: &RegionView) -> bool {
        let led = self.cluster.now.saturating_sub(region.leader_since);
        led >= self.cluster.settings.leader_settle()
            && region.voters().count() >= self.cluster.view.voters_wanted(region) as usize
            && region.learners().next().is_none()
            && !region.is_joint()
            && !self.heat.is_hot(region)
            && !self.busy.contains(&region.region.id)
            && !self.cluster.is_in_cooldown(region)
    }

    fn can_transfer(&self, region: &RegionView, to: StoreId) -> bool {
        !self.busy.contains(&region.region.id)
            && self.cluster.may_lead(region, to)
            && self.cluster.rule_allows_leader(region, to)
    }

    fn decide(&self, region: &RegionView, from: StoreLoad, to: StoreLoad) -> Decision {
        let losers = self.loads.rejected_stores(from.0, to.0, |store, leaders| {
            match self.cluster.may_lead(region, store) {
                true if !self.cluster.rule_allows_leader(region, store) => Rejection::PlacementRule,
                true => Rejection::Score(i64::from(leaders)),
                false => Rejection::NotCaughtUp,
            }
        });
        let facts = [
            ("from store", from.0.0),
            ("leaders there", u64::from(from.1)),
            ("leaders at the target", u64::from(to.1)),
            (
                "difference left alone",
                u64::from(self.cluster.settings.leader_difference_max),
            ),
        ];
        let action = Action::TransferLeader {
            from: from.0,
            to: to.0,
        };
        Decision::new(
            region,
            action,
            Rule::BalanceLeaders,
            Fact::list(facts),
            to,
            losers,
        )
    }
}
