//! The invariants of placement, which must hold across leader changes.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use tinykv_placement::state::State;
use tinykv_placement::timestamps::Timestamp;
use tinykv_proto::eraftpb::ConfChangeType;
use tinykv_proto::pdpb;
use tinykv_raft::{GroupId, PeerId, Term};
use tinykv_replica::{PeerRole, Region, RegionEpoch, StoreId};

/// A record of the ids, timestamps and regions that placement has served.
#[derive(Debug, Default)]
pub(crate) struct Placement {
    ids: Numbers,
    timestamps: Numbers,
    /// The term of the last timestamps.
    timestamp_term: Option<Term>,
    /// The last timestamp allocated while the leader knew the time: its term, its physical
    /// milliseconds, and the leader's monotonic clock reading.
    paced: Option<(Term, u64, Duration)>,
    /// The arrival time of each timestamp response, and the largest timestamp received until then.
    received: Vec<(u64, u64)>,
    leaderships: u64,
    /// The member that has most recently begun to lead.
    leader: Option<StoreId>,
    /// Whether a promotion may make the timestamps skip ahead.
    pub(crate) may_skip: bool,
    /// The epoch at which each region was last returned to a caller.
    served_epochs: BTreeMap<GroupId, RegionEpoch>,
    /// The epochs of each member's routes since that member started.
    routes: BTreeMap<StoreId, BTreeMap<GroupId, RegionEpoch>>,
}

/// The history of placement at one time. A response must be newer than it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Floor {
    leaderships: u64,
    id: u64,
    timestamp: u64,
}

/// The ranges of numbers that were served, as the end of each by its start.
#[derive(Debug, Default)]
struct Numbers(BTreeMap<u64, u64>);

impl Numbers {
    /// Returns the number above all that were served.
    fn end(&self) -> u64 {
        self.0.last_key_value().map_or(0, |(_, end)| *end)
    }

    /// Adds a range. Returns whether all its numbers are new, and none is below `floor`.
    fn add(&mut self, range: Range<u64>, floor: u64) -> bool {
        let before = self.0.range(..range.end).next_back();
        let is_new = before.is_none_or(|(_, end)| *end <= range.start);
        self.0.insert(range.start, range.end);
        is_new && range.start >= floor
    }
}

impl Placement {
    /// Returns the history so far.
    pub(crate) fn floor(&self) -> Floor {
        Floor {
            leaderships: self.leaderships,
            id: self.ids.end(),
            timestamp: self.timestamps.end(),
        }
    }

    /// Returns the floor for a member's response to a call that arrived at `arrival`.
    ///
    /// That is the whole history, unless another member has begun to lead since. A majority may have
    /// confirmed the call before that, and its response then need only follow its arrival.
    pub(crate) fn floor_for(&self, member: StoreId, arrival: Floor) -> Floor {
        if self.leaderships > arrival.leaderships && self.leader != Some(member) {
            arrival
        } else {
            self.floor()
        }
    }

    /// Checks that ids are new, and increase (M9). A newer peer therefore has a higher id than an older
    /// one, which M7 relies on.
    pub(crate) fn on_ids(&mut self, ids: Range<u64>, floor: Floor) -> Result<(), String> {
        if self.ids.add(ids.clone(), floor.id) {
            return Ok(());
        }
        Err(format!(
            "M9: ids {ids:?} are handed out again, or after others below {}",
            floor.id
        ))
    }

    /// Checks that timestamps are new, and increase even across leader changes (M9). Returns whether the
    /// term differs from that of the previous timestamps.
    pub(crate) fn on_timestamps(
        &mut self,
        term: Term,
        last: Timestamp,
        count: u32,
        floor: Floor,
    ) -> Result<bool, String> {
        let first = last.version() - u64::from(count - 1);
        if !self
            .timestamps
            .add(first..last.version() + 1, floor.timestamp)
        {
            return Err(format!(
                "M9: term {term} serves timestamps from {first} to {last:?} again, or after others \
                 below {}",
                floor.timestamp
            ));
        }
        let before = self.timestamp_term.replace(term);
        Ok(before.is_some_and(|it| it != term))
    }

    /// Checks that a leader's timestamps advance at most 5 % faster than its monotonic clock,
    /// `now`, regardless of its wall clock (C3). `now` is `None` while the leader does not know the
    /// time.
    pub(crate) fn check_timestamp_rate(
        &mut self,
        term: Term,
        last: Timestamp,
        now: Option<Duration>,
    ) -> Result<(), String> {
        let paced = now.map(|now| (term, last.physical_ms, now));
        let before = std::mem::replace(&mut self.paced, paced);
        let (Some((of, served, at)), Some(now)) = (before, now) else {
            return Ok(());
        };
        let passed = now.saturating_sub(at);
        let most = (passed + passed / 20).as_millis() as u64 + 2;
        if of == term && !self.may_skip && last.physical_ms > served + most {
            Err(format!(
                "C3: {last:?} is served {passed:?} after millisecond {served} in term {term}"
            ))
        } else {
            Ok(())
        }
    }

    /// Checks that a request sent after another caller received its response gets larger timestamps
    /// (M9). Times are those of the history.
    pub(crate) fn on_received(
        &mut self,
        asked: u64,
        now: u64,
        last: Timestamp,
        count: u32,
    ) -> Result<(), String> {
        let first = last.version() - u64::from(count - 1);
        let before = self.received.partition_point(|(at, _)| *at <= asked);
        let known = self.received[..before].last().map_or(0, |(_, last)| *last);
        if before > 0 && known >= first {
            return Err(format!(
                "M9: asked at {asked}, {first} to {last:?} was answered, and {known} before that"
            ));
        }
        let largest = self.received.last().map_or(0, |(_, largest)| *largest);
        self.received.push((now, largest.max(last.version())));
        Ok(())
    }

    /// Begins a new generation. Its terms start again, and its routes may lag until leaders report.
    pub(super) fn on_rebuild(&mut self) {
        self.paced = None;
        self.served_epochs.clear();
    }

    /// Counts a new leadership, and returns whether there was an earlier one.
    pub(crate) fn on_leadership(&mut self, member: StoreId) -> bool {
        self.leader = Some(member);
        self.leaderships += 1;
        self.leaderships > 1
    }

    /// Checks that the epoch returned for a region never decreases (M8). A response that a new leader
    /// has overtaken has no place in that order.
    pub(crate) fn on_region_served(&mut self, region: &Region, floor: Floor) -> Result<(), String> {
        if floor.leaderships < self.leaderships {
            return Ok(());
        }
        let shown = self.served_epochs.entry(region.id).or_insert(region.epoch);
        if region.epoch.is_behind(*shown) {
            return Err(format!(
                "M8: region {} was shown at epoch {shown} and now at {}",
                region.id, region.epoch
            ));
        }
        *shown = region.epoch;
        Ok(())
    }

    /// Forgets a restarting member's routes, because it will reapply its unflushed entries.
    pub(super) fn on_restart(&mut self, member: StoreId) {
        self.routes.remove(&member);
    }

    /// Checks that a member's routes do not overlap (M1), and that their epochs never decrease
    /// (M8).
    pub(crate) fn on_routes(&mut self, state: &State, member: StoreId) -> Result<(), String> {
        let routes: Vec<&Region> = state.routes().iter_from(b"").collect();
        if let Some(pair) = routes.windows(2).find(|pair| pair[0].overlaps(pair[1])) {
            return Err(format!(
                "M1: member {member} has overlapping routes {pair:?}"
            ));
        }
        let known = self.routes.entry(member).or_default();
        for region in routes {
            let before = known.insert(region.id, region.epoch);
            if before.is_some_and(|before| region.epoch.is_behind(before)) {
                return Err(format!(
                    "M8: member {member} goes back from epoch {before:?} to {region:?}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that an order removes no peer that the region needs (M10).
    pub(crate) fn on_order(
        &self,
        state: &State,
        order: &pdpb::RegionHeartbeatResponse,
    ) -> Result<(), String> {
        let several = order.change_peer_v2.iter().flat_map(|it| &it.changes);
        let changes = order.change_peer.iter().chain(several);
        let of = |kind: ConfChangeType| {
            let changes = changes.clone().filter(move |it| it.change_type() == kind);
            let peers = changes.filter_map(|it| Some(it.peer.as_ref()?.id));
            peers.collect::<Vec<u64>>()
        };
        let removed = of(ConfChangeType::RemoveNode);
        let promoted = of(ConfChangeType::AddNode).len();
        let Some(region) = state.routes().region(GroupId(order.region_id)) else {
            return Ok(());
        };
        if removed.is_empty() {
            return Ok(());
        }
        let leader = order.target_peer.as_ref().map_or(0, |peer| peer.id);
        let goes = |id: PeerId| removed.contains(&id.0);
        let staying = region.peers.iter();
        let staying = staying.filter(|other| !goes(other.id) && other.role == PeerRole::Voter);
        let voters = staying.count() + promoted;
        // An order may remove the leader only if it also promotes another voter.
        if voters == 0 || (goes(PeerId(leader)) && promoted == 0) {
            Err(format!(
                "M10: {order:?} would remove the leader or the last voter of {region:?}"
            ))
        } else {
            Ok(())
        }
    }
}
