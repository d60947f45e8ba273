//! Region lookups. Routes come from the replicated state, and leaders from the view. This module
//! handles single lookups, [`query`] batches, and [`scan`] ranges.

mod query;
mod scan;

use std::time::Duration;

use tinykv_keys::{Bounds, KeyView};
use tinykv_node::convert::peer_to_proto;
use tinykv_proto::{metapb, pdpb};
use tinykv_raft::GroupId;
use tinykv_replica::{Peer, Region};
use tonic::{Request, Response, Status};

use super::client_kind::Caller;
use super::{ELECTION_WAIT_MAX, Service, error_header};
use crate::convert::{down_to_proto, pending_to_proto, region_to_proto};
use crate::leadership::Leadership;
use crate::schedule::{Cluster, Health, Outage};
use crate::state::{Routes, State};
use crate::view::{RegionView, StoreState};

/// Maximum time that a lookup waits for its region's leader to become known. After a store fails
/// this takes an election, and the client has no better option than waiting.
const LEADER_WAIT_MAX: Duration = Duration::from_secs(1);

/// Maximum length of a lookup key. Clients find the last region with a key above all stored keys.
const KEY_BYTES_MAX: usize = 128 << 10;

/// A region with its leader's latest report.
struct LocatedRegion {
    region: Region,
    /// The region's leader, if its store is live.
    leader: Option<Peer>,
    view: Option<RegionView>,
}

impl LocatedRegion {
    /// Converts the region into a message. `seen` has its bounds in the client's key encoding.
    fn into_proto(self, seen: metapb::Region) -> pdpb::Region {
        let view = self.view.as_ref();
        pdpb::Region {
            region: Some(seen),
            leader: self.leader.map(peer_to_proto),
            down_peers: view.map(down_to_proto).unwrap_or_default(),
            pending_peers: view.map(pending_to_proto).unwrap_or_default(),
        }
    }
}

/// Returns the region that contains `key`, in the client's key encoding.
pub(super) fn region_containing<'a>(
    routes: &'a Routes,
    key: &[u8],
    key_view: KeyView,
) -> Option<&'a Region> {
    let contains =
        |region: &&Region| Bounds::new(&region.start, &region.end).contains_as(key_view, key);
    let candidate = routes.containing(key);
    // A raw key that equals an encoded bound sorts before that bound.
    candidate
        .filter(contains)
        .or_else(|| routes.before(key).filter(contains))
}

/// Returns the region before the one that contains `key`, skipping regions that are empty in the
/// client's key encoding.
fn region_before<'a>(routes: &'a Routes, key: &[u8], key_view: KeyView) -> Option<&'a Region> {
    let mut region = routes.before(&region_containing(routes, key, key_view)?.start)?;
    while Bounds::new(&region.start, &region.end)
        .seen_by(key_view)
        .is_none()
    {
        region = routes.before(&region.start)?;
    }
    Some(region)
}

fn check_key(key: &[u8]) -> Result<(), Status> {
    if key.len() > KEY_BYTES_MAX {
        return Err(Status::invalid_argument(format!(
            "a key of {} bytes is longer than {KEY_BYTES_MAX}",
            key.len()
        )));
    }
    Ok(())
}

/// The error message for a member that lost its leadership during a lookup.
const LEADER_CHANGED_MESSAGE: &str = "the placement group is electing a new leader";

impl Service {
    fn key_view_of(
        &self,
        caller: Caller,
        header: Option<&pdpb::RequestHeader>,
        key: Option<&[u8]>,
    ) -> KeyView {
        self.shared.client_kinds.key_view(caller, header, key)
    }

    pub(super) async fn find_region(
        &self,
        request: Request<pdpb::GetRegionRequest>,
        direction: Direction,
    ) -> Result<Response<pdpb::GetRegionResponse>, Status> {
        let caller = Caller::of(&request);
        let message = request.into_inner();
        let key = message.region_key;
        let key_view = self.key_view_of(caller, message.header.as_ref(), Some(&key));
        check_key(&key)?;
        let find = |state: &State| {
            let found = match direction {
                Direction::Here => region_containing(state.routes(), &key, key_view),
                Direction::Before => region_before(state.routes(), &key, key_view),
            };
            found.cloned()
        };
        // The first region never has a predecessor, so do not wait for one.
        let must_exist = direction == Direction::Here;
        self.locate(message.header.as_ref(), key_view, find, must_exist)
            .await
    }

    pub(super) async fn region_by_id(
        &self,
        request: Request<pdpb::GetRegionByIdRequest>,
    ) -> Result<Response<pdpb::GetRegionResponse>, Status> {
        let caller = Caller::of(&request);
        let message = request.into_inner();
        let key_view = self.key_view_of(caller, message.header.as_ref(), None);
        let id = GroupId(message.region_id);
        let find = |state: &State| state.routes().region(id).cloned();
        self.locate(message.header.as_ref(), key_view, find, false)
            .await
    }

    /// Looks up a region. Waits for a placement election to finish, and then more briefly for the
    /// region's own election.
    async fn locate(
        &self,
        header: Option<&pdpb::RequestHeader>,
        key_view: KeyView,
        find: impl Fn(&State) -> Option<Region> + Send + Sync,
        must_exist: bool,
    ) -> Result<Response<pdpb::GetRegionResponse>, Status> {
        let asked_at = self.group().now();
        let leadership = self.require_leadership().await?;
        let header = self.header(header)?;
        if !self.group().state().read().is_bootstrapped() {
            return Ok(Response::new(pdpb::GetRegionResponse {
                header: Some(not_bootstrapped(header)),
                ..pdpb::GetRegionResponse::default()
            }));
        }
        let deadline = (asked_at + ELECTION_WAIT_MAX).min(self.group().now() + LEADER_WAIT_MAX);
        let mut changes = leadership.watch();
        let located = loop {
            changes.mark_unchanged();
            let located = self.locate_once(&leadership, &find);
            let known = match &located {
                Some(located) => located.leader.is_some(),
                None => !must_exist,
            };
            if known {
                break located;
            }
            let left = deadline.saturating_sub(self.group().now());
            tokio::select! {
                biased;
                () = leadership.ended.cancelled() => {
                    return Err(Status::unavailable(LEADER_CHANGED_MESSAGE));
                }
                // The view lives as long as the leadership that is held here.
                _ = changes.changed() => {}
                () = self.group().sleep(left) => break located,
            }
        };
        // Another member may have become leader in the meantime and returned a newer region.
        if !self.group().leads_in(leadership.term) {
            return Err(Status::unavailable(LEADER_CHANGED_MESSAGE));
        }
        let outage = located
            .as_ref()
            .and_then(|it| self.outage(&leadership, it.view.as_ref()?));
        Ok(Response::new(region_response(
            header, located, outage, key_view,
        )))
    }

    /// Describes the outage of a region that has no majority. Stores explain all other failures themselves.
    fn outage(&self, leadership: &Leadership, region: &RegionView) -> Option<String> {
        let settings = *self.group().state().read().settings();
        let coordinator = leadership.coordinator();
        let cluster = Cluster::new(coordinator.view(), &settings, self.group().now());
        (cluster.health(region) == Health::Unavailable(Outage::NoMajority))
            .then(|| format!("{}; see `tinykv-ctl status`", cluster.diagnosis(region)))
    }

    fn locate_once(
        &self,
        leadership: &Leadership,
        find: impl Fn(&State) -> Option<Region>,
    ) -> Option<LocatedRegion> {
        let region = find(&self.group().state().read())?;
        Some(self.attach_view(leadership, region))
    }

    /// Adds the view's information to a region from the routes.
    fn attach_view(&self, leadership: &Leadership, region: Region) -> LocatedRegion {
        let group = self.group();
        let settings = *group.state().read().settings();
        let now = group.now();
        let coordinator = leadership.coordinator();
        let view = coordinator.view();
        let known = view.regions.get(&region.id).cloned();
        let leader = known
            .as_ref()
            .and_then(|known| known.leader)
            .filter(|leader| {
                let state = view.store_state(leader.store, &settings, now);
                matches!(
                    state,
                    StoreState::Up | StoreState::Offline | StoreState::Joined
                )
            });
        LocatedRegion {
            region,
            leader,
            view: known,
        }
    }
}

fn region_response(
    header: pdpb::ResponseHeader,
    located: Option<LocatedRegion>,
    outage: Option<String>,
    key_view: KeyView,
) -> pdpb::GetRegionResponse {
    let seen = located.and_then(|located| {
        let seen = region_to_proto(&located.region, key_view)?;
        Some(located.into_proto(seen))
    });
    let found = seen.unwrap_or_default();
    pdpb::GetRegionResponse {
        header: Some(header),
        region: found.region,
        leader: found.leader,
        down_peers: found.down_peers,
        pending_peers: found.pending_peers,
        outage: outage.unwrap_or_default(),
    }
}

/// Selects a region relative to a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    /// The region that contains the key.
    Here,
    /// The region before the one that contains the key.
    Before,
}

fn not_bootstrapped(header: pdpb::ResponseHeader) -> pdpb::ResponseHeader {
    error_header(
        header,
        pdpb::ErrorType::NotBootstrapped,
        "the cluster is not bootstrapped yet",
    )
}

#[cfg(test)]
mod tests;
