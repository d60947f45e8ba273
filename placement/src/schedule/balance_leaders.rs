//! Balances the number of leaders across stores.
//!
//! Leaders move one at a time from the store with the most to a store with the fewest, and only
//! while the difference exceeds `leader_difference_max` (hysteresis). Both stores must have sent
//! heartbeats without a gap for `leader_settle`. The region must have all its replicas, must not be
//! hot or have a new leader, and must have a caught-up peer on the target store.

use std::collections::BTreeSet;

use tinykv_raft::GroupId;

use super::cluster::Cluster;
use super::heat::HotThreshold;
use super::reason::{Fact, Rejection, Rule};
use super::store_loads::{StoreLoad, StoreLoads, Transfers, collect_decisions};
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
    /// Computed once.
    transfers: Transfers<'a>,
    heat: HotThreshold,
}

impl<'a> Balancer<'a> {
    fn new(cluster: Cluster<'a>, planned: &[Decision]) -> Balancer<'a> {
        let mut balancer = Balancer {
            cluster,
            loads: StoreLoads::from_leader_counts(cluster),
            busy: planned.iter().map(|decision| decision.region).collect(),
            transfers: Transfers::new(),
            heat: HotThreshold::new(cluster),
        };
        balancer.busy.extend(cluster.view.operators.regions());
        balancer.collect_candidates();
        balancer
    }

    /// Collects the candidate regions in one pass, if any stores are imbalanced.
    fn collect_candidates(&mut self) {
        if self
            .loads
            .is_imbalanced(self.cluster.settings.leader_difference_max)
        {
            let settled = self.cluster.view.window().filter(|it| self.is_settled(it));
            self.transfers = self.loads.transfers(self.cluster, settled);
        }
    }

    /// Returns the next transfer that improves the balance, if any.
    fn next(&mut self) -> Option<Decision> {
        let tolerance = self.cluster.settings.leader_difference_max;
        let (from, to, region) =
            self.loads
                .best_transfer(&self.transfers, tolerance, &self.busy)?;
        let decision = self.decide(region, from, to);
        self.busy.insert(region.region.id);
        self.loads.remove(from.store);
        self.loads.add(to.store);
        Some(decision)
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

    fn decide(&self, region: &RegionView, from: StoreLoad, to: StoreLoad) -> Decision {
        let losers = self
            .loads
            .rejected_stores(from.store, to.store, |store, leaders| {
                let why = self.cluster.why_not_lead(region, store);
                why.unwrap_or(Rejection::Score(i64::from(leaders)))
            });
        let facts = [
            ("from store", from.store.0),
            ("leaders there", u64::from(from.load)),
            ("leaders at the target", u64::from(to.load)),
            (
                "difference left alone",
                u64::from(self.cluster.settings.leader_difference_max),
            ),
        ];
        let action = Action::TransferLeader {
            from: from.store,
            to: to.store,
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
