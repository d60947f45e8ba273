//! The replica checker. It brings every region to its replica count and keeps it there.
//!
//! The first applicable action is taken:
//!
//! 1. Promote a learner.
//! 2. Remove a learner that is not needed.
//! 3. Add a missing voter.
//! 4. Remove a surplus voter.
//! 5. Replace a voter that is on a down or draining store, is damaged, or has not responded to its
//!    leader for as long as a store may be silent. In a healthy region, also replace a voter on a store
//!    without the required labels.
//!
//! A new peer goes to the store farthest from the other replicas, and among those to the one with
//! the fewest regions. That store must send heartbeats and be reachable from the others; a store
//! that has only registered gets no peers.
//!
//! A damaged peer is never repaired in place and never returns under its id (D6). Its replacement
//! is built on another store. If no other store can take a peer, the damaged one is removed
//! first, and its store gets a new peer with a new id. Before all else, a damaged leader hands over to
//! a healthy voter.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tinykv_raft::GroupId;
use tinykv_replica::{Peer, StoreId};

use super::ClusterModel;
use super::additions::PendingAdditions;
use super::cluster::Cluster;
use super::locations::{Closeness, Locations};
use super::reason::{Fact, Reason, RejectedStore, Rejection, Rule};
use super::step::Step;
use super::store_loads::why_ineligible;
use super::{Action, Decision};
use crate::state::StoreLifecycle;
use crate::view::{Counts, Purpose, RegionView, StoreState};

/// Checks the window and the regions of failed stores, and returns at most `room` decisions.
pub(super) fn check(cluster: Cluster<'_>, room: usize) -> Vec<Decision> {
    let mut checker = Checker::new(cluster);
    let mut decisions = Vec::new();
    let damaged = cluster
        .view
        .stores
        .values()
        .flat_map(|it| cluster.damaged_regions(it));
    let leaving =
        cluster.regions_on(|it| cluster.state(it) == StoreState::Down || checker.is_draining(it));
    let mut regions = cluster.window_and(damaged.chain(leaving));
    regions.retain(|it| {
        checker.needs_repair(it)
            && it.leader.is_some()
            && !it.is_joint()
            && !cluster.is_in_cooldown(it)
    });
    for region in cluster.limit_searches(regions) {
        if decisions.len() == room {
            break;
        }
        if let Some((action, reason)) = checker.check(region) {
            checker.record_decision(region, &action);
            decisions.push(Decision {
                region: region.region.id,
                epoch: region.region.epoch,
                action,
                reason,
            });
        }
    }
    decisions
}

/// Returns the facts about a region for which nothing can be planned. If it only lacks a target
/// store, the reason includes the rejected stores.
pub(super) fn why_stuck(cluster: Cluster<'_>, region: &RegionView) -> Option<Reason> {
    let checker = Checker::new(cluster);
    if region.is_joint() || checker.check(region).is_some() {
        return None;
    }
    let mut reason = checker.reason(region, Rule::OfflineReplica);
    if region.voters().count() != cluster.view.voters_wanted(region) as usize {
        return Some(reason);
    }
    let leaving = checker.voter_to_replace(region);
    let target = checker.choose_target(region, leaving, &mut reason);
    target.is_none().then_some(reason)
}

/// Returns those of `regions` that need a new peer which no store can take, each with the stores'
/// reasons.
pub(crate) fn blocked_repairs<'a>(
    cluster: Cluster<'a>,
    regions: impl Iterator<Item = &'a RegionView>,
) -> impl Iterator<Item = (GroupId, Reason)> {
    let checker = Checker::new(cluster);
    cluster
        .limit_searches(regions.filter(|it| checker.needs_repair(it)))
        .filter_map(move |region| {
            let leaving = checker.voter_to_replace(region);
            let rule = match region
                .voters()
                .count()
                .cmp(&(cluster.view.voters_wanted(region) as usize))
            {
                Ordering::Less => Rule::MissingReplica,
                Ordering::Equal => checker.replacement_rule(region, leaving?)?,
                Ordering::Greater => return None,
            };
            let mut reason = checker.reason(region, rule);
            let target = checker.choose_target(region, leaving, &mut reason);
            let only_waits = reason
                .rejected
                .iter()
                .any(|it| matches!(it.why, Rejection::AdditionLimit | Rejection::Slow(_)));
            (target.is_none() && !only_waits).then_some((region.region.id, reason))
        })
}

/// Returns the number of regions under each rule, by prefix, whose repair a running store could take if
/// the rule did not exclude it.
pub(crate) fn repairs_blocked_by_rules(cluster: Cluster<'_>) -> BTreeMap<&Bytes, u64> {
    let mut counts = BTreeMap::new();
    let rules = cluster.view.rules.resolved();
    if rules.iter().all(|it| it.required.is_empty()) {
        return counts;
    }
    let checker = Checker::new(cluster);
    for region in cluster.view.regions.values() {
        if let Some(rule) = cluster.rule_of(region)
            && checker.is_blocked_by_rule(region)
        {
            *counts.entry(&rule.prefix).or_default() += 1;
        }
    }
    counts
}

/// Returns whether a store other than `learner` could take a new peer of the region.
pub(super) fn has_alternative(cluster: Cluster<'_>, region: &RegionView, learner: StoreId) -> bool {
    let checker = Checker::new(cluster);
    checker.has_alternative(region, learner)
}

/// Returns the counts of each store, including the peers that are being added to it.
fn projected_counts(view: &ClusterModel) -> BTreeMap<StoreId, Counts> {
    let mut load = view.store_counts();
    for (id, operator) in view.operators.iter() {
        for step in operator.remaining_steps() {
            let Step::AddLearner { peer, store } = step else {
                continue;
            };
            let region = view.regions.get(id).map(|known| &known.region);
            let there = region.is_some_and(|region| region.peer(*peer).is_some());
            load.entry(*store).or_default().regions += u32::from(!there);
        }
    }
    load
}

/// The rank of a voter, lowest removed first: whether it is healthy, whether its store stays and is
/// allowed, its distance from the others, whether it is the last preferred one, whether it is pinned,
/// whether it leads, and the negated region count of its store.
type VoterRank = (bool, bool, Reverse<Closeness>, bool, bool, bool, i64);

struct Checker<'a> {
    cluster: Cluster<'a>,
    load: BTreeMap<StoreId, Counts>,
    additions: PendingAdditions<'a>,
    locations: Locations<'a>,
    /// Stores that are up, and that most other stores cannot reach.
    out_of_reach: BTreeSet<StoreId>,
}

impl<'a> Checker<'a> {
    fn new(cluster: Cluster<'a>) -> Checker<'a> {
        Checker {
            cluster,
            load: projected_counts(cluster.view),
            additions: PendingAdditions::new(cluster, &[], Purpose::Required),
            locations: Locations::new(cluster),
            out_of_reach: cluster
                .view
                .stores
                .keys()
                .copied()
                .filter(|it| cluster.state(*it) == StoreState::Up && cluster.is_unreachable(*it))
                .collect(),
        }
    }

    /// Returns whether a region without an operator has too few, too many or unfit peers.
    fn needs_repair(&self, region: &RegionView) -> bool {
        !self.cluster.view.operators.contains_key(&region.region.id)
            && (region.voters().count() != self.cluster.view.voters_wanted(region) as usize
                || region.learners().next().is_some()
                || self.voter_to_replace(region).is_some())
    }

    fn check(&self, region: &RegionView) -> Option<(Action, Reason)> {
        if let Some((leader, successor)) = self.cluster.leader_to_relieve(region) {
            let action = Action::TransferLeader {
                from: leader.store,
                to: successor.store,
            };
            return Some((action, self.reason(region, Rule::DamagedReplica)));
        }
        if self.cluster.is_irreparable(region) {
            return None;
        }
        let wanted = self.cluster.view.voters_wanted(region) as usize;
        let voters = region.voters().count();
        if let Some(decided) = self.check_learners(region, voters < wanted) {
            return Some(decided);
        }
        match voters.cmp(&wanted) {
            Ordering::Less => self.add(region, Rule::MissingReplica),
            Ordering::Equal => self.replace(region),
            Ordering::Greater => self.remove_extra(region),
        }
    }

    fn check_learners(&self, region: &RegionView, voter_missing: bool) -> Option<(Action, Reason)> {
        let learner = region.learners().next()?;
        let damaged = self.cluster.is_damaged(region, learner);
        // It does not matter whether a draining store is also silent, because no operator waits for
        // it.
        let store = self.cluster.view.stores.get(&learner.store);
        let stays = store.is_some_and(|store| store.record.life == StoreLifecycle::Serving);
        let leaves = !stays
            || !self.cluster.is_allowed(region, learner.store)
            || self.cluster.state(learner.store) == StoreState::Down;
        let is_cut = || {
            self.is_out_of_reach(region, learner.store)
                || self.cluster.is_unreachable(learner.store)
        };
        let lost = leaves || (is_cut() && self.has_alternative(region, learner.store));
        if voter_missing && !lost && !damaged {
            let action = Action::PromoteLearner {
                peer: learner.id,
                store: learner.store,
            };
            return Some((action, self.reason(region, Rule::UnfinishedReplica)));
        }
        let action = Action::RemovePeer {
            peer: learner.id,
            from: learner.store,
            leader_to: None,
        };
        let rule = if damaged {
            Rule::DamagedReplica
        } else {
            Rule::ExtraLearner
        };
        Some((action, self.reason(region, rule)))
    }

    fn add(&self, region: &RegionView, rule: Rule) -> Option<(Action, Reason)> {
        let mut reason = self.reason(region, rule);
        let to = self.choose_target(region, None, &mut reason)?;
        Some((Action::AddReplica { to }, reason))
    }

    /// Removes the least useful of the surplus voters. In order of priority, that is one that is
    /// unhealthy, is on a draining store, is closest to the others, is not pinned, is a follower, or
    /// is on the fullest store.
    fn remove_extra(&self, region: &RegionView) -> Option<(Action, Reason)> {
        let mut reason = self.reason(region, Rule::ExtraReplica);
        let mut ranked: Vec<(VoterRank, Peer)> = Vec::new();
        for peer in region.voters() {
            if !self.cluster.may_remove(region, peer.id) {
                reason.rejected.push(RejectedStore {
                    store: peer.store,
                    why: Rejection::Needed,
                });
                continue;
            }
            let healthy = self.cluster.is_healthy(region, peer);
            let staying = self.cluster.state(peer.store) != StoreState::Offline
                && self.cluster.is_allowed(region, peer.store);
            let is_preferred = self.cluster.is_last_preferred(region, peer);
            let leads = region.leader.is_some_and(|leader| leader.id == peer.id);
            let close = Reverse(self.closeness(region, Some(peer), peer.store));
            let fewest = -self.regions_on(peer.store);
            let pinned = self.cluster.is_pinned(region, peer.store);
            let rank = (healthy, staying, close, is_preferred, pinned, leads, fewest);
            ranked.push((rank, peer));
        }
        // On a tie, remove the newest peer.
        ranked.sort_by_key(|(rank, peer)| (*rank, Reverse(peer.id)));
        let mut ranked = ranked.into_iter();
        let (rank, peer) = ranked.next()?;
        reason.chosen = Some((peer.store, rank.6));
        reason
            .rejected
            .extend(ranked.map(|(other, peer)| RejectedStore {
                store: peer.store,
                why: why_kept(other, rank),
            }));
        Some((self.removal_action(region, peer)?, reason))
    }

    /// Replaces a voter that is damaged or on a down or draining store with one on another store.
    fn replace(&self, region: &RegionView) -> Option<(Action, Reason)> {
        region.voters().find_map(|peer| {
            let rule = self.replacement_rule(region, peer)?;
            let mut reason = self.reason(region, rule);
            let action = match self.choose_target(region, Some(peer), &mut reason) {
                Some(to) => Action::ReplaceReplica {
                    old: peer.id,
                    from: peer.store,
                    to,
                },
                None if rule == Rule::DamagedReplica => self.remove_damaged_first(region, peer)?,
                None => return None,
            };
            Some((action, reason))
        })
    }

    fn replacement_rule(&self, region: &RegionView, peer: Peer) -> Option<Rule> {
        match self.cluster.state(peer.store) {
            StoreState::Down | StoreState::Unknown | StoreState::Tombstone => {
                Some(Rule::DownReplica)
            }
            StoreState::Offline => Some(Rule::OfflineReplica),
            // A draining store's peers would be moved even if it reconnected.
            StoreState::Disconnected if self.is_draining(peer.store) => Some(Rule::OfflineReplica),
            _ if self.cluster.is_damaged(region, peer) => Some(Rule::DamagedReplica),
            // The store is alive, but the peer has not responded to its leader for `down_after`.
            _ if self.is_reported_down(region, peer) => Some(Rule::DownReplica),
            _ if !self.cluster.is_allowed(region, peer.store)
                && self.cluster.all_healthy(region) =>
            {
                Some(Rule::RequiredLabels)
            }
            StoreState::Joined | StoreState::Up | StoreState::Disconnected => None,
        }
    }

    fn is_draining(&self, store: StoreId) -> bool {
        let store = self.cluster.view.stores.get(&store);
        store.is_some_and(|store| store.record.life == StoreLifecycle::Leaving)
    }

    fn is_reported_down(&self, region: &RegionView, peer: Peer) -> bool {
        let silence = region.down.get(&peer.id);
        silence.is_some_and(|silence| *silence > self.cluster.settings.down_after())
    }

    /// Returns whether the store is unreachable from most other stores or from the region's leader.
    fn is_out_of_reach(&self, region: &RegionView, store: StoreId) -> bool {
        let from = region.leader.map(|leader| leader.store);
        let is_cut = |from| {
            self.cluster
                .view
                .reachability
                .is_link_down(from, store, self.cluster.now)
        };
        self.out_of_reach.contains(&store) || from.is_some_and(is_cut)
    }

    fn has_alternative(&self, region: &RegionView, learner: StoreId) -> bool {
        let leaving = region.region.peer_on(learner);
        let mut stores = self.cluster.view.stores.keys();
        stores.any(|store| self.why_ineligible(region, leaving, *store).is_none())
    }

    /// Returns whether the region lacks a voter or must replace a failed one, and its rule excludes every
    /// running store that could take the new peer.
    fn is_blocked_by_rule(&self, region: &RegionView) -> bool {
        let cluster = self.cluster;
        let failed = region.voters().find(|peer| {
            let rule = self.replacement_rule(region, *peer);
            rule.is_some_and(|it| it != Rule::RequiredLabels)
        });
        let staying = region.voters().count() - usize::from(failed.is_some());
        if staying >= cluster.view.voters_wanted(region) as usize || !self.needs_repair(region) {
            return false;
        }
        // A damaged peer can be rebuilt on its own store.
        let is_spare = |store: &StoreId| {
            let peer = region.region.peer_on(*store);
            peer.is_none_or(|it| cluster.is_damaged(region, it))
                && cluster.state(*store) == StoreState::Up
                && !self.is_too_close(region, failed, *store)
        };
        let mut spare = cluster
            .view
            .stores
            .keys()
            .copied()
            .filter(is_spare)
            .peekable();
        spare.peek().is_some() && spare.all(|it| !cluster.is_allowed(region, it))
    }

    /// Returns the first voter that must be replaced.
    fn voter_to_replace(&self, region: &RegionView) -> Option<Peer> {
        let mut voters = region.voters();
        voters.find(|peer| self.replacement_rule(region, *peer).is_some())
    }

    /// Removes a damaged voter first, so that its store can take a new peer afterwards. Applies
    /// only if no other store could take one and the region can do without this one.
    fn remove_damaged_first(&self, region: &RegionView, peer: Peer) -> Option<Action> {
        let mut stores = self.cluster.view.stores.iter();
        let elsewhere = stores.any(|(store, known)| {
            self.cluster.state(*store) == StoreState::Up
                && !known.stats.cannot_write()
                && self.additions.fits(*store, region)
                && !self.is_out_of_reach(region, *store)
                && region.region.peer_on(*store).is_none()
                && self.cluster.is_allowed(region, *store)
                && !self.is_too_close(region, Some(peer), *store)
        });
        if elsewhere
            || !self.cluster.is_allowed(region, peer.store)
            || !self.cluster.may_discard(region, peer)
        {
            return None;
        }
        self.removal_action(region, peer)
    }

    fn removal_action(&self, region: &RegionView, peer: Peer) -> Option<Action> {
        let leads = region.leader.is_some_and(|leader| leader.id == peer.id);
        let leader_to = if leads {
            Some(self.cluster.successor(region, peer.id)?.store)
        } else {
            None
        };
        Some(Action::RemovePeer {
            peer: peer.id,
            from: peer.store,
            leader_to,
        })
    }

    /// Chooses the store for a new peer, ignoring the peer `leaving`. Prefers a store on which no
    /// operator of the region got stuck recently, then the farthest from the other replicas, then
    /// a preferred one if the region has none, then one with ample room, then the one with the fewest
    /// regions.
    fn choose_target(
        &self,
        region: &RegionView,
        leaving: Option<Peer>,
        reason: &mut Reason,
    ) -> Option<StoreId> {
        let is_preferred = |store| self.cluster.is_preferred(region, store);
        let has_preferred = remaining_peers(region, leaving).any(|it| is_preferred(it.store));
        let mut best: Option<(bool, Closeness, bool, bool, i64, StoreId)> = None;
        let mut candidates = Vec::new();
        for store in self.cluster.view.stores.keys() {
            match self.why_ineligible(region, leaving, *store) {
                Some(why) => reason.rejected.push(RejectedStore { store: *store, why }),
                None => {
                    let close = self.closeness(region, leaving, *store);
                    let avoided = self.cluster.is_avoided(region.region.id, *store);
                    let lacks_preferred = !has_preferred && !is_preferred(*store);
                    let candidate = (
                        avoided,
                        close,
                        lacks_preferred,
                        self.additions.room(*store, Purpose::Balance)
                            < region.stats.size_bytes.cast_signed(),
                        self.regions_on(*store),
                        *store,
                    );
                    candidates.push(candidate);
                    if best.is_none_or(|best| candidate < best) {
                        best = Some(candidate);
                    }
                }
            }
        }
        let (is_avoided, closest, best_lacks, is_crowded, score, chosen) = best?;
        reason.chosen = Some((chosen, score));
        let others = candidates.into_iter().filter(|other| other.5 != chosen);
        reason.rejected.extend(
            others.map(
                |(avoided, close, lacks, crowded, score, store)| RejectedStore {
                    store,
                    why: match (avoided == is_avoided, close == closest) {
                        (false, _) => Rejection::Avoided,
                        (true, true) if lacks != best_lacks => Rejection::PlacementRule,
                        (true, true) if crowded != is_crowded => Rejection::LessRoom,
                        (true, true) => Rejection::Score(score),
                        (true, false) => Rejection::Isolation,
                    },
                },
            ),
        );
        Some(chosen)
    }

    /// Returns how close a peer on `store` would be to all peers except `leaving`.
    fn closeness(&self, region: &RegionView, leaving: Option<Peer>, store: StoreId) -> Closeness {
        self.locations
            .closeness(store, remaining_peers(region, leaving))
    }

    fn is_too_close(&self, region: &RegionView, leaving: Option<Peer>, store: StoreId) -> bool {
        self.locations
            .is_too_close(store, remaining_peers(region, leaving))
    }

    fn why_ineligible(
        &self,
        region: &RegionView,
        leaving: Option<Peer>,
        store: StoreId,
    ) -> Option<Rejection> {
        let known = self.cluster.view.stores.get(&store)?;
        if region.region.peer_on(store).is_some() {
            Some(Rejection::HasPeer)
        } else if !self.cluster.is_allowed(region, store) {
            Some(Rejection::PlacementRule)
        } else if let Some(why) = self.cluster.why_not_up(store) {
            Some(why)
        } else if self.is_out_of_reach(region, store) {
            Some(Rejection::Unreachable)
        } else if let Some(why) = why_ineligible(&known.stats) {
            Some(why)
        } else if let Some(why) = self.additions.why_refused(store, region) {
            Some(why)
        } else if self.is_too_close(region, leaving, store) {
            Some(Rejection::Isolation)
        } else {
            None
        }
    }

    /// Accounts for a decision of this plan, so that later decisions see its effect.
    fn record_decision(&mut self, region: &RegionView, action: &Action) {
        if let Action::AddReplica { to } | Action::ReplaceReplica { to, .. } = action {
            self.additions.add(*to, region);
            self.load.entry(*to).or_default().regions += 1;
        }
    }

    fn reason(&self, region: &RegionView, rule: Rule) -> Reason {
        let healthy = region
            .voters()
            .filter(|peer| self.cluster.is_healthy(region, *peer))
            .count();
        let facts = [
            ("wanted", self.cluster.view.voters_wanted(region) as usize),
            ("voters", region.voters().count()),
            ("learners", region.learners().count()),
            ("healthy", healthy),
        ];
        Reason::new(
            rule,
            Fact::list(facts.map(|(name, value)| (name, value as u64))),
        )
    }

    fn regions_on(&self, store: StoreId) -> i64 {
        let held = self.load.get(&store);
        held.map_or(0, |held| i64::from(held.regions))
    }
}

/// Returns the reason why a surplus voter of rank `kept` stays, and the one of rank `removed` goes.
fn why_kept(kept: VoterRank, removed: VoterRank) -> Rejection {
    let usefulness = |it: VoterRank| (it.0, it.1, it.2, it.3, it.4, it.5);
    if usefulness(kept) == usefulness(removed) {
        Rejection::Score(kept.6)
    } else {
        Rejection::MoreUseful
    }
}

/// Returns all peers except `leaving`.
fn remaining_peers(region: &RegionView, leaving: Option<Peer>) -> impl Iterator<Item = Peer> {
    let peers = region.region.peers.iter().copied();
    peers.filter(move |peer| leaving.is_none_or(|leaving| leaving.id != peer.id))
}
