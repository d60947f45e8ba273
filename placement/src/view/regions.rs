//! The state of regions, as reported by their leaders.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use thiserror::Error;
use tinykv_raft::{GroupId, PeerId, Term};
use tinykv_replica::{Peer, PeerRole, Region, StoreId};

use super::flow::{Flow, TrafficSample};

/// A region as the placement leader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionView {
    /// The newest description of the region, from the routes.
    pub region: Region,
    /// The region's leader, if it is known with certainty.
    pub leader: Option<Peer>,
    /// The highest reported Raft term, or 0 before the first heartbeat.
    pub term: Term,
    /// The time since which `leader` has been the leader.
    pub leader_since: Duration,
    /// The time of the region's creation or last split, if this placement leadership observed it.
    pub split_at: Option<Duration>,
    /// The time of the last heartbeat, or `None` if this placement leadership has received none.
    pub heard_at: Option<Duration>,
    /// Peers that are not caught up.
    pub pending: BTreeSet<PeerId>,
    /// Peers that do not respond to their leader, with the duration of their silence.
    pub down: BTreeMap<PeerId, Duration>,
    /// The size and traffic from the last heartbeat.
    pub stats: RegionStats,
    /// Whether `stats` were measured for the region's present range.
    pub has_current_stats: bool,
    /// The read and write rates.
    pub flow: Flow,
}

/// The statistics in a region heartbeat.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RegionStats {
    /// Approximate size in bytes.
    pub size_bytes: u64,
    /// Approximate number of keys.
    pub keys: u64,
    /// The recent read and write traffic, if reported.
    pub traffic: Option<TrafficSample>,
    /// The reason why the leader has just refused to split the region in the middle, if it has.
    pub indivisible: Option<UnsplittableReason>,
    /// The store of the peer that lacks the most committed log, with the approximate bytes.
    pub lag: Option<(StoreId, u64)>,
}

/// The reason why a region cannot be split in the middle. `Display` gives one sentence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum UnsplittableReason {
    /// No key leaves data on both sides.
    #[error("the region is too small to have a middle; name a key to split there")]
    TooSmall,
    /// The region's keys must stay in one region.
    #[error("all keys of the region have one tag or one kept prefix, which keeps them together")]
    KeptTogether,
}

/// One heartbeat of a region's leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionReport {
    /// The region's description, as applied on the leader.
    pub region: Region,
    /// The leader that sent the heartbeat.
    pub leader: Peer,
    /// The leader's term.
    pub term: Term,
    /// Peers that are not caught up.
    pub pending: BTreeSet<PeerId>,
    /// Peers that do not respond, with the duration of their silence.
    pub down: BTreeMap<PeerId, Duration>,
    /// The region's size and traffic.
    pub stats: RegionStats,
}

/// The error for a heartbeat from a deposed leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("region {region} was heard in term {known}, this heartbeat is of term {found}")]
pub struct StaleTerm {
    /// The region.
    pub region: GroupId,
    /// The highest term reported before.
    pub known: Term,
    /// The term of the refused heartbeat.
    pub found: Term,
}

impl RegionView {
    /// Creates the view of a region that is known only from the routes.
    pub fn from_route(region: Region) -> RegionView {
        RegionView {
            region,
            leader: None,
            term: Term(0),
            leader_since: Duration::ZERO,
            split_at: None,
            heard_at: None,
            pending: BTreeSet::new(),
            down: BTreeMap::new(),
            stats: RegionStats::default(),
            has_current_stats: false,
            flow: Flow::default(),
        }
    }

    pub(super) fn on_heartbeat(
        &mut self,
        report: RegionReport,
        now: Duration,
    ) -> Result<(), StaleTerm> {
        self.check_term(&report)?;
        if self.term != report.term || self.leader.map(|leader| leader.id) != Some(report.leader.id)
        {
            self.leader_since = now;
        }
        self.term = report.term;
        self.leader = Some(report.leader);
        self.heard_at = Some(now);
        // The reported description is already in the routes, unless a newer one has superseded it.
        if report.region.epoch.is_behind(self.region.epoch) {
            self.has_current_stats = self.has_range_of(&report.region);
        } else {
            (self.region, self.has_current_stats) = (report.region, true);
        }
        self.pending = report.pending;
        self.down = report.down;
        self.stats = report.stats;
        if let Some(counted) = report.stats.traffic {
            self.flow.record(counted, now);
        }
        Ok(())
    }

    fn has_range_of(&self, region: &Region) -> bool {
        self.region.start == region.start && self.region.end == region.end
    }

    /// Rejects a report from an earlier term, or from a different leader in the same term. R1
    /// allows one leader per term, so such a report must be wrong.
    pub fn check_term(&self, report: &RegionReport) -> Result<(), StaleTerm> {
        let other_leader = self
            .leader
            .is_some_and(|leader| leader.id != report.leader.id);
        if report.term < self.term || (report.term == self.term && other_leader) {
            return Err(StaleTerm {
                region: report.region.id,
                known: self.term,
                found: report.term,
            });
        }
        Ok(())
    }

    /// Updates the description from the routes, and records the time if the range has shrunk.
    pub(super) fn update_region(&mut self, region: &Region, now: Duration) {
        let (new, old) = (region, &self.region);
        let keeps_end = new.end.is_empty() || (!old.end.is_empty() && old.end <= new.end);
        if new.start > old.start || !keeps_end {
            self.split_at = Some(now);
            self.flow.on_split();
        }
        self.has_current_stats &= self.has_range_of(region);
        self.region = region.clone();
        // The index by store would no longer find this leader when its stream ends.
        self.leader = self.leader.filter(|it| region.peer_on(it.store).is_some());
    }

    pub(super) fn forget_leader_on(&mut self, store: StoreId) {
        if self.leader.is_some_and(|leader| leader.store == store) {
            self.leader = None;
        }
    }

    /// Returns the voters, including those in either half of a joint configuration.
    pub fn voters(&self) -> impl Iterator<Item = Peer> {
        self.region
            .peers
            .iter()
            .copied()
            .filter(|peer| peer.role != PeerRole::Learner)
    }

    /// Returns the learners.
    pub fn learners(&self) -> impl Iterator<Item = Peer> {
        self.region
            .peers
            .iter()
            .copied()
            .filter(|peer| peer.role == PeerRole::Learner)
    }

    /// Returns whether the region is in a joint configuration. Nothing is scheduled until it leaves
    /// it.
    pub fn is_joint(&self) -> bool {
        self.region.peers.iter().any(|peer| peer.role.is_joint())
    }

    /// Returns whether the leader reports the peer as responsive and caught up.
    pub fn is_caught_up(&self, peer: PeerId) -> bool {
        !self.pending.contains(&peer) && !self.down.contains_key(&peer)
    }
}
