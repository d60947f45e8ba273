//! Finds the keys without a good replica, and chooses the stores of the empty regions that replace them.

use std::collections::BTreeSet;

use bytes::Bytes;
use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{Peer, Region, RegionEpoch, StoreId};

use super::cluster::Cluster;
use crate::state::{Routes, StoreLifecycle};
use crate::view::{RegionView, StoreState};

/// A range of routing keys that an administrator may give up.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Loss {
    /// The range's region, unless it has none.
    pub(crate) region: Option<GroupId>,
    pub(crate) start: Bytes,
    pub(crate) end: Bytes,
    /// The silent stores that have a replica, or may have one.
    pub(crate) silent: Vec<StoreId>,
    /// The running stores whose replica is damaged.
    pub(crate) damaged: Vec<StoreId>,
    /// The running stores whose replica is not known to be damaged.
    pub(crate) others: Vec<StoreId>,
}

/// The reason why keys are not given up.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[expect(missing_docs, reason = "the sentences explain the variants")]
pub enum LossRefusal {
    #[error("there is no region {0}; see `region list`")]
    UnknownRegion(GroupId),
    #[error("region {0} has a leader and a good replica; `del --prefix` removes its keys")]
    NotLost(GroupId),
    #[error("placement has not heard from store {0} yet: try again in a few seconds")]
    TooEarly(StoreId),
    #[error(
        "store {0} is silent, and may still serve these keys: start it, or drain it if it is lost"
    )]
    Unaccounted(StoreId),
    #[error("no running store can take a new region: start one")]
    NoStore,
    #[error("the cluster has changed since the plan: run the command again")]
    Changed,
}

impl Cluster<'_> {
    /// Returns whether every replica of a region is damaged or on a silent store.
    pub(crate) fn is_lost(self, region: &RegionView) -> bool {
        let mut peers = region.region.peers.iter();
        peers.all(|peer| self.is_silent(peer.store) || self.is_damaged(region, *peer))
    }

    /// Returns the named regions, or else all lost regions and gaps, in key order.
    ///
    /// The `stopped` stores have survived. While there are any, silence proves nothing, so only the
    /// regions on drained stores are lost.
    pub(crate) fn losses(
        self,
        routes: &Routes,
        named: &[GroupId],
        stopped: &[StoreId],
    ) -> Result<Vec<Loss>, LossRefusal> {
        let mut stores = self.view.stores.keys();
        if let Some(store) = stores.find(|it| self.state(**it) == StoreState::Joined) {
            return Err(LossRefusal::TooEarly(*store));
        }
        let mut losses = Vec::new();
        for id in BTreeSet::from_iter(named) {
            let region = self
                .view
                .regions
                .get(id)
                .ok_or(LossRefusal::UnknownRegion(*id))?;
            if region.leader.is_some() && !self.lacks_majority(region) && !self.is_lost(region) {
                return Err(LossRefusal::NotLost(*id));
            }
            losses.push(self.loss_of(region));
        }
        if named.is_empty() {
            let is_gone = |peer: &Peer| {
                let life = self.view.stores.get(&peer.store).map(|it| it.record.life);
                !stopped.contains(&peer.store) && life != Some(StoreLifecycle::Serving)
            };
            let lost = self.view.regions.values().filter(|it| self.is_lost(it));
            let lost = lost.filter(|it| stopped.is_empty() || it.region.peers.iter().all(is_gone));
            losses.extend(lost.map(|it| self.loss_of(it)));
            if stopped.is_empty() && !routes.is_empty() {
                losses.extend(
                    routes
                        .gaps()
                        .into_iter()
                        .flat_map(|(start, end)| self.losses_in(start, end)),
                );
            }
        }
        losses.sort_by(|one, other| one.start.cmp(&other.start));
        Ok(losses)
    }

    /// Returns the empty region that replaces a loss. Its ids begin at `first_id`, and number one more
    /// than its voters.
    pub(crate) fn replacement(
        self,
        loss: &Loss,
        first_id: u64,
        stopped: &[StoreId],
    ) -> Result<Region, LossRefusal> {
        let old = loss.region.and_then(|id| self.view.regions.get(&id));
        let mut new = RegionView::from_route(Region {
            id: GroupId(first_id),
            start: loss.start.clone(),
            end: loss.end.clone(),
            // The lost replicas may have split without a report. Ids grow faster than versions do.
            epoch: RegionEpoch {
                version: first_id.max(old.map_or(0, |it| it.region.epoch.version + 1)),
                ..RegionEpoch::FIRST
            },
            peers: Vec::new(),
        });
        let candidates = self.view.stores.iter().filter(|(id, store)| {
            let runs = self.state(**id) == StoreState::Up && !store.stats.cannot_write();
            (runs || stopped.contains(id))
                && store.record.life == StoreLifecycle::Serving
                && self.is_allowed(&new, **id)
        });
        let mut stores: Vec<StoreId> = candidates.map(|(id, _)| *id).collect();
        // Successive regions begin at different stores. The scheduler then isolates and balances them.
        let first = first_id
            .checked_rem(stores.len() as u64)
            .ok_or(LossRefusal::NoStore)?;
        stores.rotate_left(first as usize);
        stores.truncate(self.view.voters_wanted(&new) as usize);
        let peers = (first_id + 1..).zip(stores);
        new.region.peers = peers
            .map(|(id, store)| Peer::voter(PeerId(id), store))
            .collect();
        Ok(new.region)
    }

    /// Checks that every silent store is drained or named in a loss. Any other one may have a
    /// replica of which placement does not know, such as one that `recover` has continued.
    pub(crate) fn check_silent_stores<'l>(
        self,
        losses: impl Iterator<Item = &'l Loss>,
    ) -> Result<(), LossRefusal> {
        let named = BTreeSet::from_iter(losses.flat_map(|it| &it.silent));
        let mut serving = self
            .view
            .stores
            .iter()
            .filter(|(_, it)| it.record.life == StoreLifecycle::Serving);
        match serving.find(|(id, _)| self.is_silent(**id) && !named.contains(id)) {
            Some((id, _)) => Err(LossRefusal::Unaccounted(*id)),
            None => Ok(()),
        }
    }

    /// Returns the stores that are running, and the `stopped` ones.
    pub(crate) fn survivors(self, stopped: &[StoreId]) -> BTreeSet<StoreId> {
        let stores = self.view.stores.keys().copied();
        stores
            .filter(|it| !self.is_silent(*it) || stopped.contains(it))
            .collect()
    }

    fn loss_of(self, region: &RegionView) -> Loss {
        let mut loss = Loss {
            region: Some(region.region.id),
            start: region.region.start.clone(),
            end: region.region.end.clone(),
            ..Loss::default()
        };
        for peer in &region.region.peers {
            if self.is_silent(peer.store) {
                loss.silent.push(peer.store);
            } else if self.is_damaged(region, *peer) {
                loss.damaged.push(peer.store);
            } else {
                loss.others.push(peer.store);
            }
        }
        loss
    }

    /// Divides a gap at the bounds that no region may cross.
    fn losses_in(self, start: &[u8], end: &[u8]) -> Vec<Loss> {
        let stores = self.view.stores.keys().copied();
        let is_absent =
            |id: &StoreId| matches!(self.state(*id), StoreState::Disconnected | StoreState::Down);
        let (silent, gap) = (
            stores.filter(is_absent),
            tinykv_keys::Bounds::new(start, end),
        );
        let parts = tinykv_keys::bootstrap_regions()
            .into_iter()
            .filter(|it| gap.overlaps(&it.as_bounds()));
        let loss = |part: tinykv_keys::OwnedBounds| {
            let part = part.as_bounds();
            let range = gap.intersection(&part);
            Loss {
                start: Bytes::copy_from_slice(range.start),
                end: Bytes::copy_from_slice(range.end),
                silent: silent.clone().collect(),
                ..Loss::default()
            }
        };
        parts.map(loss).collect()
    }

    pub(super) fn is_silent(self, store: StoreId) -> bool {
        !matches!(
            self.state(store),
            StoreState::Up | StoreState::Offline | StoreState::Joined
        )
    }
}
