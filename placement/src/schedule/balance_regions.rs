//! Balances the number of peers across stores, and then their [bytes](super::store_bytes).
//!
//! Peers move one at a time from the store with the most to a store with the fewest, and only while
//! the difference exceeds a tolerance: two, or a twentieth of the average per store. A move changes
//! the difference by two, so it is never reversed (hysteresis). A move also requires that:
//!
//! - both stores have sent heartbeats without a gap for `leader_settle`;
//! - the region has exactly its configured replicas, all healthy, so that the move never reduces
//!   the voters that M10 relies on;
//! - the peer is not hot, is not pinned, and the placement rule allows the move;
//! - the target keeps ample room, so a small disk takes only what it can hold;
//! - the peer does not end up closer to the other replicas;
//! - no repair is in progress anywhere, because repairs take priority.

use std::collections::{BTreeMap, BTreeSet};

use tinykv_raft::GroupId;
use tinykv_replica::{Peer, StoreId};

use super::additions::PendingAdditions;
use super::cluster::Cluster;
use super::heat::HotThreshold;
use super::locations::Locations;
use super::reason::{Fact, Rejection, Rule};
use super::store_bytes::StoreBytes;
use super::store_loads::{StoreLoad, StoreLoads, collect_decisions};
use super::{Action, Decision};
use crate::view::{Purpose, RegionView};

/// Minimum tolerated difference between the region counts of two stores.
const DIFFERENCE_MAX: u32 = 2;
/// The tolerance is also at least the average region count divided by this.
const TOLERANCE_DIVISOR: u32 = 20;
/// Maximum number of concurrent balancing moves for each 16 stores.
const MOVES_MAX: usize = 4;

/// Plans at most `room` moves, skipping the regions in `planned`.
pub(super) fn balance(cluster: Cluster<'_>, planned: &[Decision], room: usize) -> Vec<Decision> {
    let repairs = planned.iter().map(|decision| decision.reason.rule);
    let in_progress = cluster
        .view
        .operators
        .values()
        .map(|operator| operator.reason.rule);
    if repairs.chain(in_progress).any(Rule::is_repair) {
        return Vec::new();
    }
    let mut balancer = Balancer::new(cluster, planned);
    collect_decisions(cluster, Rule::BalanceRegions, MOVES_MAX, room, || {
        balancer
            .next(Measure::Regions)
            .or_else(|| balancer.next(Measure::Bytes))
    })
}

/// The quantity that a move evens out.
#[derive(Clone, Copy)]
enum Measure {
    Regions,
    Bytes,
}

struct Balancer<'a> {
    cluster: Cluster<'a>,
    /// Number of regions per store.
    loads: StoreLoads,
    bytes: StoreBytes,
    /// The peers being added to each store.
    additions: PendingAdditions<'a>,
    locations: Locations<'a>,
    /// Regions with a running operator or a planned decision.
    busy: BTreeSet<GroupId>,
    /// The movable peers of each store, followers first and then by region id. Computed once.
    movable: BTreeMap<StoreId, Vec<(&'a RegionView, Peer)>>,
    /// The tolerated difference between two stores.
    tolerance: u32,
}

impl<'a> Balancer<'a> {
    fn new(cluster: Cluster<'a>, planned: &[Decision]) -> Balancer<'a> {
        let scales = StoreLoads::new(cluster, |held| held.regions);
        let mut balancer = Balancer {
            cluster,
            tolerance: DIFFERENCE_MAX.max(scales.average() / TOLERANCE_DIVISOR),
            bytes: StoreBytes::new(cluster, &scales),
            loads: scales,
            additions: PendingAdditions::new(cluster, planned, Purpose::Balance),
            locations: Locations::new(cluster),
            busy: planned.iter().map(|decision| decision.region).collect(),
            movable: BTreeMap::new(),
        };
        balancer.busy.extend(cluster.view.operators.regions());
        for (id, operator) in cluster.view.operators.iter() {
            balancer
                .loads
                .apply_peer_steps(cluster.view, *id, operator.remaining_steps());
        }
        balancer.collect_candidates();
        balancer
    }

    /// Collects the candidate peers in one pass, if any stores are imbalanced.
    fn collect_candidates(&mut self) {
        let (mib, tolerance_mib) = self.bytes.in_mib(&self.loads);
        if !self.loads.is_imbalanced(self.tolerance) && !mib.is_imbalanced(tolerance_mib) {
            return;
        }
        let heat = HotThreshold::new(self.cluster);
        let fits = |region: &&RegionView| self.can_move(region);
        let regions: Vec<&RegionView> = self.cluster.view.window().filter(fits).collect();
        for led in [false, true] {
            for region in &regions {
                for peer in region.voters() {
                    let leads = region.leader.is_some_and(|leader| leader.id == peer.id);
                    if leads == led && !heat.is_hot_peer(region, peer) {
                        let movable = self.movable.entry(peer.store).or_default();
                        movable.push((region, peer));
                    }
                }
            }
        }
    }

    /// Returns the next move that improves the balance, if any.
    fn next(&mut self, measure: Measure) -> Option<Decision> {
        let (mib, tolerance_mib) = self.bytes.in_mib(&self.loads);
        let (loads, tolerance, names) = match measure {
            Measure::Regions => (
                &self.loads,
                self.tolerance,
                ["regions there", "regions at the target"],
            ),
            Measure::Bytes => (&mib, tolerance_mib, ["MiB there", "MiB at the target"]),
        };
        let pairs = loads
            .imbalanced_pairs(tolerance, self.cluster.view.patrol)
            .into_iter();
        let mut open = pairs.filter(|(_, to)| {
            !self.additions.is_at_limit(to.store)
                && self.additions.room(to.store, Purpose::Balance) >= 0
        });
        let (from, to, (region, peer)) = open
            .find_map(|(from, to)| Some((from, to, self.choose(measure, from.store, to.store)?)))?;
        let facts = [
            ("from store", from.store.0),
            (names[0], from.load.into()),
            (names[1], to.load.into()),
            ("difference left alone", tolerance.into()),
        ];
        let decision = self.decide(region, peer, loads, Fact::list(facts), to);
        self.busy.insert(region.region.id);
        self.additions.add(to.store, region);
        self.loads.remove(from.store);
        self.loads.add(to.store);
        self.bytes.on_move(region, from.store, to.store);
        Some(decision)
    }

    /// Chooses the region to move. Prefers one that `from` does not lead, then the smallest id.
    fn choose(
        &self,
        measure: Measure,
        from: StoreId,
        to: StoreId,
    ) -> Option<(&'a RegionView, Peer)> {
        let mut movable = self.movable.get(&from)?.iter();
        let fits = |(region, peer): &&(&RegionView, Peer)| {
            let suits = match measure {
                Measure::Regions => StoreBytes::allows,
                Measure::Bytes => StoreBytes::is_improved_by,
            };
            suits(&self.bytes, region, from, to)
                && !self.busy.contains(&region.region.id)
                && region.region.peer_on(to).is_none()
                && !self.cluster.is_avoided(region.region.id, to)
                && self.cluster.why_not_move(region, *peer, to).is_none()
                && self.additions.fits(to, region)
                && !self.locations.is_closer(region, *peer, to)
        };
        movable.find(fits).copied()
    }

    /// Returns whether the region is settled and has no operator or planned decision.
    fn can_move(&self, region: &RegionView) -> bool {
        !self.busy.contains(&region.region.id) && self.cluster.is_settled(region)
    }

    fn decide(
        &self,
        region: &RegionView,
        peer: Peer,
        loads: &StoreLoads,
        facts: Vec<Fact>,
        to: StoreLoad,
    ) -> Decision {
        let losers = loads.rejected_stores(peer.store, to.store, |store, regions| {
            if region.region.peer_on(store).is_some() {
                Rejection::HasPeer
            } else if let Some(why) = self.cluster.why_not_move(region, peer, store) {
                why
            } else if self.locations.is_closer(region, peer, store) {
                Rejection::Isolation
            } else if let Some(why) = self.additions.why_refused(store, region) {
                why
            } else {
                Rejection::Score(i64::from(regions))
            }
        });
        let action = Action::ReplaceReplica {
            old: peer.id,
            from: peer.store,
            to: to.store,
        };
        Decision::new(region, action, Rule::BalanceRegions, facts, to, losers)
    }
}
