//! The replica checker: every region reaches its replica count and keeps it.
//!
//! In this order, the first that applies: finish a learner; remove a learner nobody wants; add a
//! missing voter; remove a voter too many; replace a voter on a store that is down or leaving, that
//! is damaged, or that its leader has not heard of for as long as a store may be silent. New peers go to
//! the store that is the farthest from the other replicas, among those to the one with the fewest regions,
//! and only to stores that are heard and that the others reach: one that has merely joined gets nothing.
//!
//! A damaged peer never comes back under its id and is never mended in place (D6): its successor
//! is built elsewhere, or, if every other store has a peer already, it is removed first, and the
//! store gets a new peer under a new id.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BTreeSet};

use tinykv_raft::GroupId;
use tinykv_replica::{Peer, StoreId};

use super::cluster::Cluster;
use super::locations::{Closeness, Locations};
use super::reason::{Fact, Loser, Reason, Rule, Why};
use super::scales::{Additions, why_occupied};
use super::step::Step;
use super::{Action, Decision};
use crate::state::StoreLife;
use crate::view::{ClusterView, Counts, RegionView, StoreState};

/// Checks every region; at most `room` decisions.
pub(super) fn check(cluster: Cluster<'_>, room: usize) -> Vec<Decision> {
    let mut checker = Checker::new(cluster);
    let mut decisions = Vec::new();
    for region in cluster.view.regions.values() {
        if decisions.len() == room {
            break;
        }
        let busy = cluster.view.operators.contains_key(&region.region.id);
        if busy || region.leader.is_none() || region.is_joint() {
            continue;
        }
        if cluster.is_left_alone(region) {
            continue;
        }
        if let Some((action, reason)) = checker.check(region) {
            checker.note(&action);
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

/// What is known of a region that nothing can be planned for, and, if it only lacks a store to go
/// to, the stores that cannot take a peer of it.
pub(super) fn why_stuck(cluster: Cluster<'_>, region: &RegionView) -> Option<Reason> {
    let checker = Checker::new(cluster);
    if region.is_joint() || checker.check(region).is_some() {
        return None;
    }
    let mut reason = checker.reason(region, Rule::OfflineReplica);
    if region.voters().count() != cluster.view.replicas_wanted as usize {
        return Some(reason);
    }
    let leaving = checker.leaving(region);
    let target = checker.choose_target(region, leaving, &mut reason);
    target.is_none().then_some(reason)
}

/// Those of some regions that need a new peer which no store can take, each with the stores' reasons.
pub(crate) fn blocked<'a>(
    cluster: Cluster<'a>,
    regions: impl Iterator<Item = &'a RegionView>,
) -> impl Iterator<Item = (GroupId, Reason)> {
    let checker = Checker::new(cluster);
    regions
        .filter(move |it| !cluster.view.operators.contains_key(&it.region.id))
        .filter_map(move |region| {
            let leaving = checker.leaving(region);
            let rule = match region
                .voters()
                .count()
                .cmp(&(cluster.view.replicas_wanted as usize))
            {
                Ordering::Less => Rule::MissingReplica,
                Ordering::Equal => checker.why_leave(region, leaving?)?,
                Ordering::Greater => return None,
            };
            let mut reason = checker.reason(region, rule);
            let target = checker.choose_target(region, leaving, &mut reason);
            let only_waits = reason
                .losers
                .iter()
                .any(|it| matches!(it.why, Why::EnoughAdditions | Why::Slow(_)));
            (target.is_none() && !only_waits).then_some((region.region.id, reason))
        })
}

/// Whether a new peer of the region could go to another store than the one of `learner`.
pub(super) fn has_alternative(cluster: Cluster<'_>, region: &RegionView, learner: StoreId) -> bool {
    let checker = Checker::new(cluster);
    checker.has_alternative(region, learner)
}

/// What each store holds, peers included that are on their way to it.
fn load(view: &ClusterView) -> BTreeMap<StoreId, Counts> {
    let mut load = view.counts();
    for (id, operator) in view.operators.iter() {
        for step in operator.remaining() {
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

/// Of a voter: it is healthy, it stays, how close it is to the others, it leads, and the regions
/// on its store, as less than nothing.
type Usefulness = (bool, bool, Reverse<Closeness>, bool, i64);

struct Checker<'a> {
    cluster: Cluster<'a>,
    load: BTreeMap<StoreId, Counts>,
    additions: Additions<'a>,
    locations: Locations<'a>,
    /// Stores that most others cannot reach.
    out_of_reach: BTreeSet<StoreId>,
}

impl<'a> Checker<'a> {
    fn new(cluster: Cluster<'a>) -> Checker<'a> {
        Checker {
            cluster,
            load: load(cluster.view),
            additions: Additions::new(cluster),
            locations: Locations::new(cluster),
            out_of_reach: cluster
                .view
                .reach
                .out_of_reach(cluster.view.regions.values(), cluster.now),
        }
    }

    fn check(&self, region: &RegionView) -> Option<(Action, Reason)> {
        let wanted = self.cluster.view.replicas_wanted as usize;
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
        // Whether a leaving store is silent, too, does not matter: no operator waits for it.
        let store = self.cluster.view.stores.get(&learner.store);
        let stays = store.is_some_and(|store| store.record.life == StoreLife::Serving);
        let leaves = !stays || self.cluster.state(learner.store) == StoreState::Down;
        let is_cut = self.is_out_of_reach(region, learner.store);
        let lost = leaves || (is_cut && self.has_alternative(region, learner.store));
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
        let rule = match damaged {
            true => Rule::DamagedReplica,
            false => Rule::ExtraLearner,
        };
        Some((action, self.reason(region, rule)))
    }

    fn add(&self, region: &RegionView, rule: Rule) -> Option<(Action, Reason)> {
        let mut reason = self.reason(region, rule);
        let to = self.choose_target(region, None, &mut reason)?;
        Some((Action::AddReplica { to }, reason))
    }

    /// Of several voters too many the least useful goes: first whoever is not healthy, then
    /// whoever leaves, then the closest to others, then rather a follower, then from the fullest
    /// store.
    fn remove_extra(&self, region: &RegionView) -> Option<(Action, Reason)> {
        let mut reason = self.reason(region, Rule::ExtraReplica);
        let mut ranked: Vec<(Usefulness, Peer)> = Vec::new();
        for peer in region.voters() {
            if !self.cluster.may_remove(region, peer.id) {
                reason.losers.push(Loser {
                    store: peer.store,
                    why: Why::Needed,
                });
                continue;
            }
            let healthy = self.cluster.is_healthy(region, peer);
            let staying = self.cluster.state(peer.store) != StoreState::Offline;
            let leads = region.leader.is_some_and(|leader| leader.id == peer.id);
            let close = Reverse(self.closeness(region, Some(peer), peer.store));
            let fewest = -self.regions_on(peer.store);
            ranked.push(((healthy, staying, close, leads, fewest), peer));
        }
        // Among equals the newest peer goes.
        ranked.sort_by_key(|(rank, peer)| (*rank, Reverse(peer.id)));
        let mut ranked = ranked.into_iter();
        let (rank, peer) = ranked.next()?;
        reason.chosen = Some((peer.store, rank.4));
        reason.losers.extend(ranked.map(|(rank, peer)| Loser {
            store: peer.store,
            why: Why::Score(rank.4),
        }));
        Some((self.removal(region, peer)?, reason))
    }

    /// A voter on a store that is down or leaving, or damaged, is replaced by one elsewhere.
    fn replace(&self, region: &RegionView) -> Option<(Action, Reason)> {
        region.voters().find_map(|peer| {
            let rule = self.why_leave(region, peer)?;
            let mut reason = self.reason(region, rule);
            let action = match self.choose_target(region, Some(peer), &mut reason) {
                Some(to) => Action::ReplaceReplica {
                    old: peer.id,
                    from: peer.store,
                    to,
                },
                None if rule == Rule::DamagedReplica => self.make_room(region, peer)?,
                None => return None,
            };
            Some((action, reason))
        })
    }

    fn why_leave(&self, region: &RegionView, peer: Peer) -> Option<Rule> {
        match self.cluster.state(peer.store) {
            StoreState::Down | StoreState::Unknown | StoreState::Tombstone => {
                Some(Rule::DownReplica)
            }
            StoreState::Offline => Some(Rule::OfflineReplica),
            // Its peers would be moved even if it came back.
            StoreState::Disconnected if self.is_drained(peer.store) => Some(Rule::OfflineReplica),
            _ if self.cluster.is_damaged(region, peer) => Some(Rule::DamagedReplica),
            // Its store is well, but the region's leader has not heard of it for as long.
            _ if self.is_missed(region, peer) => Some(Rule::DownReplica),
            StoreState::Joined | StoreState::Up | StoreState::Disconnected => None,
        }
    }

    fn is_drained(&self, store: StoreId) -> bool {
        let store = self.cluster.view.stores.get(&store);
        store.is_some_and(|store| store.record.life == StoreLife::Leaving)
    }

    fn is_missed(&self, region: &RegionView, peer: Peer) -> bool {
        let silence = region.down.get(&peer.id);
        silence.is_some_and(|silence| *silence > self.cluster.settings.down_after())
    }

    /// Whether most others, or the leader of the region, cannot reach the store.
    fn is_out_of_reach(&self, region: &RegionView, store: StoreId) -> bool {
        let from = region.leader.map(|leader| leader.store);
        let is_cut = |from| {
            self.cluster
                .view
                .reach
                .is_cut(from, store, self.cluster.now)
        };
        self.out_of_reach.contains(&store) || from.is_some_and(is_cut)
    }

    fn has_alternative(&self, region: &RegionView, learner: StoreId) -> bool {
        let leaving = region.region.peer_on(learner);
        let mut stores = self.cluster.view.stores.keys();
        stores.any(|store| self.reject(region, leaving, *store).is_none())
    }

    /// The first voter that has to be replaced.
    fn leaving(&self, region: &RegionView) -> Option<Peer> {
        let mut voters = region.voters();
        voters.find(|peer| self.why_leave(region, *peer).is_some())
    }

    /// A damaged voter goes first, and its store gets another one afterwards: only where no other
    /// store could take a peer, and most of the voters wanted stay and are healthy.
    fn make_room(&self, region: &RegionView, peer: Peer) -> Option<Action> {
        let mut stores = self.cluster.view.stores.keys();
        let elsewhere = stores.any(|store| {
            self.cluster.state(*store) == StoreState::Up
                && region.region.peer_on(*store).is_none()
                && !self.is_too_close(region, Some(peer), *store)
        });
        let staying = region
            .voters()
            .filter(|other| other.id != peer.id && self.cluster.is_healthy(region, *other));
        let enough = staying.count() > self.cluster.view.replicas_wanted as usize / 2;
        if elsewhere || !enough {
            return None;
        }
        self.removal(region, peer)
    }

    fn removal(&self, region: &RegionView, peer: Peer) -> Option<Action> {
        let leads = region.leader.is_some_and(|leader| leader.id == peer.id);
        let leader_to = if leads {
            let successor = region
                .voters()
                .find(|other| other.id != peer.id && self.cluster.is_healthy(region, *other))?;
            Some(successor.store)
        } else {
            None
        };
        Some(Action::RemovePeer {
            peer: peer.id,
            from: peer.store,
            leader_to,
        })
    }

    /// The store for a new peer, `leaving` apart: rather one on which no operator of the region failed
    /// to get on lately, then the farthest from the others, then the one with the fewest regions.
    fn choose_target(
        &self,
        region: &RegionView,
        leaving: Option<Peer>,
        reason: &mut Reason,
    ) -> Option<StoreId> {
        let mut best: Option<(bool, Closeness, i64, StoreId)> = None;
        let mut candidates = Vec::new();
        for store in self.cluster.view.stores.keys() {
            match self.reject(region, leaving, *store) {
                Some(why) => reason.losers.push(Loser { store: *store, why }),
                None => {
                    let close = self.closeness(region, leaving, *store);
                    let avoided = self.cluster.is_avoided(region.region.id, *store);
                    let candidate = (avoided, close, self.regions_on(*store), *store);
                    candidates.push(candidate);
                    if best.is_none_or(|best| candidate < best) {
                        best = Some(candidate);
                    }
                }
            }
        }
        let (is_avoided, closest, score, chosen) = best?;
        reason.chosen = Some((chosen, score));
        let others = candidates.into_iter().filter(|other| other.3 != chosen);
        reason
            .losers
            .extend(others.map(|(avoided, close, score, store)| Loser {
                store,
                why: match (avoided == is_avoided, close == closest) {
                    (false, _) => Why::Avoided,
                    (true, true) => Why::Score(score),
                    (true, false) => Why::Isolation,
                },
            }));
        Some(chosen)
    }

    /// How close a peer on the store would be to the others, but for the one that leaves.
    fn closeness(&self, region: &RegionView, leaving: Option<Peer>, store: StoreId) -> Closeness {
        self.locations.closeness(store, staying(region, leaving))
    }

    fn is_too_close(&self, region: &RegionView, leaving: Option<Peer>, store: StoreId) -> bool {
        self.locations.is_too_close(store, staying(region, leaving))
    }

    fn reject(&self, region: &RegionView, leaving: Option<Peer>, store: StoreId) -> Option<Why> {
        let known = self.cluster.view.stores.get(&store)?;
        if region.region.peer_on(store).is_some() {
            Some(Why::HasPeer)
        } else if self.cluster.state(store) != StoreState::Up {
            Some(Why::NotUp)
        } else if self.is_out_of_reach(region, store) {
            Some(Why::Unreachable)
        } else if let Some(why) = why_occupied(&known.stats) {
            Some(why)
        } else if let Some(why) = self.additions.why_enough(store) {
            Some(why)
        } else if self.is_too_close(region, leaving, store) {
            Some(Why::Isolation)
        } else {
            None
        }
    }

    /// Counts a decision of this plan, so that the next ones see its effect.
    fn note(&mut self, action: &Action) {
        if let Action::AddReplica { to } | Action::ReplaceReplica { to, .. } = action {
            self.additions.add(*to);
            self.load.entry(*to).or_default().regions += 1;
        }
    }

    fn reason(&self, region: &RegionView, rule: Rule) -> Reason {
        let healthy = region
            .voters()
            .filter(|peer| self.cluster.is_healthy(region, *peer))
            .count();
        let facts = [
            ("wanted", self.cluster.view.replicas_wanted as usize),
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

/// All peers but the one that leaves.
fn staying(region: &RegionView, leaving: Option<Peer>) -> impl Iterator<Item = Peer> {
    let peers = region.region.peers.iter().copied();
    peers.filter(move |peer| leaving.is_none_or(|leaving| leaving.id != peer.id))
}
