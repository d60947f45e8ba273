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
    /// An id above all allocated ids.
    next_id: u64,
    last_timestamp: Option<(Term, Timestamp)>,
    /// The last timestamp allocated while the leader knew the time: its term, its physical
    /// milliseconds, and the leader's monotonic clock reading.
    paced: Option<(Term, u64, Duration)>,
    /// The arrival time of each timestamp response, and the largest timestamp received until then.
    received: Vec<(u64, u64)>,
    leaderships: u64,
    /// Whether a promotion may make the timestamps skip ahead.
    pub(crate) may_skip: bool,
    /// The epoch at which each region was last returned to a caller.
    served_epochs: BTreeMap<GroupId, RegionEpoch>,
    /// The epochs of each member's routes since that member started.
    routes: BTreeMap<StoreId, BTreeMap<GroupId, RegionEpoch>>,
}

impl Placement {
    /// Checks that ids increase in allocation order (M9). This implies that no id is reused, and
    /// that a newer peer has a higher id than an older one, which M7 relies on.
    pub(crate) fn on_ids(&mut self, ids: Range<u64>) -> Result<(), String> {
        if ids.start < self.next_id {
            return Err(format!(
                "M9: ids {ids:?} are handed out after others below {}",
                self.next_id
            ));
        }
        self.next_id = ids.end;
        Ok(())
    }

    /// Checks that timestamps increase, even across leader changes (M9). Returns whether the term
    /// differs from that of the previous timestamps.
    pub(crate) fn on_timestamps(
        &mut self,
        term: Term,
        last: Timestamp,
        count: u32,
    ) -> Result<bool, String> {
        let first = last.version() - u64::from(count - 1);
        let before = self.last_timestamp.replace((term, last));
        match before {
            Some((of, served)) if served.version() >= first => Err(format!(
                "M9: term {term} serves timestamps from {first} to {last:?} after term {of} \
                 served {served:?}"
            )),
            Some((of, _)) => Ok(of != term),
            None => Ok(false),
        }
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
    pub(crate) fn on_leadership(&mut self) -> bool {
        self.leaderships += 1;
        self.leaderships > 1
    }

    /// Checks that the epoch returned for a region never decreases (M8).
    pub(crate) fn on_region_served(&mut self, region: &Region) -> Result<(), String> {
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
