//! Classifies regions as healthy, degraded or unavailable.
//!
//! `status`, lists, metrics, the dashboard and clients' errors all report this classification.

use std::time::Duration;

use tinykv_replica::Peer;

use super::cluster::Cluster;
use crate::view::{RegionView, StoreState};

/// Time that a new region gets to report its leader, and a new leader to hear from its followers.
const REPORT_TIME_MAX: Duration = Duration::from_secs(2);

/// A region's ability to serve its keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Health {
    /// The region serves with all its replicas. It may be moving.
    Healthy,
    /// The region serves with fewer replicas.
    Degraded,
    Unavailable(Outage),
}

/// The reason why a region is unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outage {
    /// At most half of the voters run and reach each other, or no replica is whole.
    NoMajority,
    NoLeader,
    /// The region serves reads, but too many disks are full for writes.
    DisksFull,
}

impl Health {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Health::Healthy => "healthy",
            Health::Degraded => "degraded",
            Health::Unavailable(_) => "unavailable",
        }
    }
}

impl Cluster<'_> {
    pub(crate) fn health(self, region: &RegionView) -> Health {
        let is_led = region.leader.is_some_and(|it| !self.is_silent(it.store))
            || (region.heard_at.is_none()
                && region
                    .split_at
                    .is_some_and(|at| self.now < at + REPORT_TIME_MAX));
        let good = region
            .voters()
            .filter(|it| self.fault(region, *it).is_none())
            .count();
        let is_minority = |counts: &dyn Fn(Peer) -> bool| {
            2 * region
                .voters()
                .filter(|it| self.votes(region, *it) && counts(*it))
                .count()
                <= region.voters().count()
        };
        let has_faults = good < region.voters().count();
        if has_faults && (is_minority(&|it| !self.is_cut_off(region, it)) || self.is_lost(region)) {
            Health::Unavailable(Outage::NoMajority)
        } else if !is_led {
            Health::Unavailable(Outage::NoLeader)
        } else if has_faults && is_minority(&|it| !self.is_full(it)) {
            Health::Unavailable(Outage::DisksFull)
        } else if good < self.view.voters_wanted(region) as usize {
            Health::Degraded
        } else {
            Health::Healthy
        }
    }

    /// Returns the reason why a region is not healthy, or an empty string.
    pub(crate) fn cause(self, region: &RegionView) -> String {
        let mut faults = Vec::from_iter(region.voters().filter_map(|peer| {
            let fault = self.fault(region, peer)?;
            let address = self
                .view
                .stores
                .get(&peer.store)
                .map_or("unknown", |it| &it.record.address);
            Some(format!("store {} ({address}) {fault}", peer.store))
        }));
        faults.sort();
        let effect = match self.health(region) {
            Health::Healthy => return String::new(),
            Health::Degraded => {
                let good = region.voters().count() - faults.len();
                &format!(
                    "it serves with {good} of {} replicas",
                    self.view.voters_wanted(region)
                )
            }
            Health::Unavailable(Outage::NoMajority) => "it has no majority",
            Health::Unavailable(Outage::NoLeader) => "it has no known leader",
            Health::Unavailable(Outage::DisksFull) => "it serves only reads and deletes",
        };
        if faults.is_empty() {
            effect.to_owned()
        } else {
            format!("{effect}, because {}", faults.join(" and "))
        }
    }

    /// Returns one sentence with a region's health and its cause.
    pub(crate) fn diagnosis(self, region: &RegionView) -> String {
        let (name, cause) = (self.health(region).name(), self.cause(region));
        let colon = if cause.is_empty() { "" } else { ": " };
        format!("region {} is {name}{colon}{cause}", region.region.id)
    }

    /// Returns whether at most half of a region's voters still vote and are on live stores.
    pub(crate) fn lacks_majority(self, region: &RegionView) -> bool {
        2 * region.voters().filter(|it| self.votes(region, *it)).count() <= region.voters().count()
    }

    /// Returns whether a leader has reported the wanted number of voters as caught up.
    fn is_replicated(self, region: &RegionView) -> bool {
        // The leader of an idle region does not notice that a store is gone.
        let is_gone = |store| {
            matches!(
                self.state(store),
                StoreState::Disconnected | StoreState::Down
            )
        };
        let current = region
            .voters()
            .filter(|it| region.is_caught_up(it.id) && !is_gone(it.store));
        region.leader.is_some() && current.count() >= self.view.voters_wanted(region) as usize
    }

    /// Returns whether a region is replicated and has no unfinished replicas.
    pub(crate) fn is_complete(self, region: &RegionView) -> bool {
        self.is_replicated(region) && !region.is_joint() && region.learners().next().is_none()
    }

    /// Returns the reason why a replica is not a good one, as a statement about its store.
    pub(crate) fn fault(self, region: &RegionView, peer: Peer) -> Option<&'static str> {
        // A new leader reports all followers as pending. That is likely to be true only after a restart.
        let is_steady = || {
            self.view
                .stores
                .get(&peer.store)
                .is_some_and(|it| it.is_steady(self.settings, self.now))
        };
        let is_behind = region.pending.contains(&peer.id)
            && (self.now >= region.leader_since + REPORT_TIME_MAX || !is_steady());
        Some(if self.is_silent(peer.store) {
            "is silent"
        } else if self.is_damaged(region, peer) {
            "has a damaged replica"
        } else if self.is_full(peer) {
            "has a full disk"
        } else if region.down.contains_key(&peer.id) || self.is_cut_off(region, peer) {
            "does not answer the leader"
        } else if is_behind {
            "is catching up"
        } else {
            return None;
        })
    }

    fn votes(self, region: &RegionView, peer: Peer) -> bool {
        !self.is_silent(peer.store) && !self.is_stopped(region, peer)
    }

    fn is_full(self, peer: Peer) -> bool {
        self.view
            .stores
            .get(&peer.store)
            .is_some_and(|it| it.stats.is_out_of_space)
    }

    /// Returns whether the network separates a peer from the last known leader. A leader that has lost
    /// its majority stops reporting, so only its store shows that. A broken link alone may be relayed.
    fn is_cut_off(self, region: &RegionView, peer: Peer) -> bool {
        let is_unready = |store| {
            let network = self
                .view
                .stores
                .get(&store)
                .and_then(|it| it.stats.network.as_ref());
            network.is_some_and(|it| !it.not_ready.is_empty())
        };
        region.leader.is_some_and(|leader| {
            self.view
                .reachability
                .is_link_down(leader.store, peer.store, self.now)
                && (is_unready(leader.store) || is_unready(peer.store))
        })
    }
}
