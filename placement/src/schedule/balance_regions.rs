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
//!
//! Empty regions move first, the newest idle ones before the others. A region with data does not move
//! for counts while an empty one could, even if that one must first settle or wait for its turn. The
//! splits that prepare a range for a load therefore move no data.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_raft::GroupId;
use tinykv_replica::{Peer, StoreId};

use super::additions::PendingAdditions;
use super::cluster::Cluster;
use super::heat::HotThreshold;
use super::locations::Locations;
use super::reason::{Fact, Rejection, Rule};
use super::store_bytes::StoreBytes;
use super::store_loads::{StoreLoad, StoreLoads, collect_decisions};
use super::{Action, Decision, WINDOW_REGIONS};
use crate::view::{Purpose, RegionView};

/// Minimum tolerated difference between the region counts of two stores.
const DIFFERENCE_MAX: u32 = 2;
/// The tolerance is also at least the average region count divided by this.
const TOLERANCE_DIVISOR: u32 = 20;
/// Maximum number of concurrent balancing moves for each 16 stores.
const MOVES_MAX: usize = 4;
/// The time after a split for which balancing waits for an empty region to settle.
const SETTLE_TIME_MAX: Duration = Duration::from_mins(1);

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

/// The peers that may leave each store, followers first.
type Candidates<'a> = BTreeMap<StoreId, Vec<(&'a RegionView, Peer)>>;

/// A peer and the stores between which it moves.
#[derive(Clone, Copy)]
struct Move<'a> {
    region: &'a RegionView,
    peer: Peer,
    from: StoreLoad,
    to: StoreLoad,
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
    /// The movable peers of regions with data, by region id. Computed once.
    with_data: Candidates<'a>,
    /// The peers of empty regions that can move now or soon, newest first. Computed once.
    empty: Candidates<'a>,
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
            with_data: Candidates::new(),
            empty: Candidates::new(),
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
        let view = self.cluster.view;
        let (mut empty, mut with_data): (Vec<_>, Vec<_>) =
            view.window().partition(|it| self.bytes.is_empty(it));
        if view.regions.len() > WINDOW_REGIONS {
            // A window may lack the parts of recent splits, which have the highest ids.
            let newest = view.regions.values().rev().take(WINDOW_REGIONS);
            empty.extend(newest.filter(|it| self.bytes.is_empty(it)));
        }
        with_data.retain(|it| self.can_move(it));
        empty.retain(|it| self.can_move(it) || self.can_move_soon(it));
        // The parts of a split by load are new too, but should be left to the rule for hot regions.
        let is_idle =
            |it: &RegionView| it.has_current_stats && it.flow.work(self.cluster.now).leader == 0;
        empty.sort_by_key(|it| Reverse(it.split_at.filter(|_| is_idle(it))));
        self.with_data = self.candidates(&with_data);
        self.empty = self.candidates(&empty);
    }

    fn candidates(&self, regions: &[&'a RegionView]) -> Candidates<'a> {
        let (heat, mut candidates) = (HotThreshold::new(self.cluster), Candidates::new());
        for led in [false, true] {
            for region in regions.iter().copied() {
                for peer in region.voters() {
                    let leads = region.leader.is_some_and(|leader| leader.id == peer.id);
                    if leads == led && !heat.is_hot_peer(region, peer) {
                        let peers = candidates.entry(peer.store).or_default();
                        peers.push((region, peer));
                    }
                }
            }
        }
        candidates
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
        let mut pairs = loads.imbalanced_pairs(tolerance, self.cluster.view.patrol);
        pairs.retain(|(_, to)| self.additions.room(to.store, Purpose::Balance) >= 0);
        let fits =
            |it: Move<'_>| (self.why_unfit(measure, it.region, it.peer, it.to.store)).is_none();
        let candidates = match measure {
            Measure::Regions if moves(&self.empty, &pairs).any(fits) => &self.empty,
            Measure::Regions | Measure::Bytes => &self.with_data,
        };
        pairs.retain(|(_, to)| !self.additions.is_at_limit(to.store));
        let chosen = moves(candidates, &pairs).find(|it| self.can_move(it.region) && fits(*it))?;
        let Move {
            region, from, to, ..
        } = chosen;
        let facts = [
            ("from store", from.store.0),
            (names[0], from.load.into()),
            (names[1], to.load.into()),
            ("difference left alone", tolerance.into()),
        ];
        let decision = self.decide(measure, chosen, loads, Fact::list(facts));
        self.busy.insert(region.region.id);
        self.additions.add(to.store, region);
        self.loads.remove(from.store);
        self.loads.add(to.store);
        self.bytes.on_move(region, from.store, to.store);
        Some(decision)
    }

    /// Returns the reason why the peer may not move to a store, apart from the store's current work.
    fn why_unfit(
        &self,
        measure: Measure,
        region: &RegionView,
        peer: Peer,
        to: StoreId,
    ) -> Option<Rejection> {
        let suits_bytes = match measure {
            Measure::Regions => StoreBytes::allows,
            Measure::Bytes => StoreBytes::is_improved_by,
        };
        if region.region.peer_on(to).is_some() {
            Some(Rejection::HasPeer)
        } else if let Some(why) = self.cluster.why_not_move(region, peer, to) {
            Some(why)
        } else if self.locations.is_closer(region, peer, to) {
            Some(Rejection::Isolation)
        } else if self.cluster.is_avoided(region.region.id, to) {
            Some(Rejection::Avoided)
        } else if !self.additions.fits(to, region) {
            self.additions.why_refused(to, region)
        } else {
            (!suits_bytes(&self.bytes, region, peer.store, to)).then_some(Rejection::UnevenBytes)
        }
    }

    /// Returns whether the region is settled, and has no operator, planned decision or scatter.
    fn can_move(&self, region: &RegionView) -> bool {
        !self.has_other_work(region) && self.cluster.is_settled(region)
    }

    /// Returns whether the region only waits for other work to end, or to settle after its split.
    fn can_move_soon(&self, region: &RegionView) -> bool {
        let is_new = |at| self.cluster.now.saturating_sub(at) < SETTLE_TIME_MAX;
        self.has_other_work(region) || region.split_at.is_some_and(is_new)
    }

    fn has_other_work(&self, region: &RegionView) -> bool {
        let id = region.region.id;
        self.busy.contains(&id) || self.cluster.view.scatters.contains(id)
    }

    fn decide(
        &self,
        measure: Measure,
        chosen: Move<'_>,
        loads: &StoreLoads,
        facts: Vec<Fact>,
    ) -> Decision {
        let Move {
            region, peer, to, ..
        } = chosen;
        let losers = loads.rejected_stores(peer.store, to.store, |store, load| {
            self.why_unfit(measure, region, peer, store)
                .or_else(|| self.additions.why_refused(store, region))
                .unwrap_or(Rejection::Score(i64::from(load)))
        });
        let action = Action::ReplaceReplica {
            old: peer.id,
            from: peer.store,
            to: to.store,
        };
        Decision::new(region, action, Rule::BalanceRegions, facts, to, losers)
    }
}

/// Returns the moves of these candidates between the pairs of stores, best first.
fn moves<'a>(
    candidates: &Candidates<'a>,
    pairs: &[(StoreLoad, StoreLoad)],
) -> impl Iterator<Item = Move<'a>> {
    pairs.iter().flat_map(move |&(from, to)| {
        let peers = candidates.get(&from.store).into_iter().flatten();
        peers.map(move |&(region, peer)| Move {
            region,
            peer,
            from,
            to,
        })
    })
}
