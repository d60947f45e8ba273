//! Look-ups of regions: routes from the replicated state, leaders from the view. One at a time here, of
//! many at once in [`query`], of ranges in [`scan`].

mod query;
mod scan;

use std::time::Duration;

use tinykv_keys::{Asker, Bounds};
use tinykv_proto::{metapb, pdpb};
use tinykv_raft::GroupId;
use tinykv_replica::{Peer, Region};
use tonic::{Request, Response, Status};

use super::client_kind::Caller;
use super::{PATIENCE, Service, failure};
use crate::convert::{down_to_proto, peer_to_proto, pending_to_proto, region_to_proto};
use crate::leadership::Leadership;
use crate::state::{Routes, State};
use crate::view::{RegionView, StoreState};

/// How long a look-up waits for the leader of its region to become known. With a store that died
/// that is an election away, and whoever asks can do nothing better meanwhile.
const LEADER_PATIENCE: Duration = Duration::from_secs(1);

/// Longest key that is looked up. Clients ask for the last region with a key above all keys.
const KEY_BYTES_MAX: usize = 128 << 10;

/// Most regions of one answer, so that it stays well under 4 MiB.
const REGIONS_MAX: usize = 10_000;

/// A region and what its leader said.
struct Located {
    region: Region,
    /// Only one whose store is heard.
    leader: Option<Peer>,
    view: Option<RegionView>,
}

impl Located {
    /// `seen` is the region with its bounds as the client sees them.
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

/// The region that contains a key in the asker's view.
fn containing<'a>(routes: &'a Routes, key: &[u8], asker: Asker) -> Option<&'a Region> {
    let contains =
        |region: &&Region| Bounds::new(&region.start, &region.end).contains_as(asker, key);
    let candidate = routes.at(key);
    // A raw key that equals a bound which is an encoding lies before that bound.
    candidate
        .filter(contains)
        .or_else(|| routes.before(key).filter(contains))
}

/// The last region before the one that contains a key, empty ones in the asker's view left out.
fn preceding<'a>(routes: &'a Routes, key: &[u8], asker: Asker) -> Option<&'a Region> {
    let mut region = routes.before(&containing(routes, key, asker)?.start)?;
    while Bounds::new(&region.start, &region.end)
        .seen_by(asker)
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

/// Why a member that led a moment ago does not answer.
const NEW_LEADER: &str = "the placement group elects a new leader";

impl Service {
    fn view_of(
        &self,
        caller: Caller,
        header: Option<&pdpb::RequestHeader>,
        key: Option<&[u8]>,
    ) -> Asker {
        self.shared.client_kinds.of(caller, header, key)
    }

    pub(super) async fn find_region(
        &self,
        request: Request<pdpb::GetRegionRequest>,
        direction: Direction,
    ) -> Result<Response<pdpb::GetRegionResponse>, Status> {
        let caller = Caller::of(&request);
        let message = request.into_inner();
        let key = message.region_key;
        let asker = self.view_of(caller, message.header.as_ref(), Some(&key));
        check_key(&key)?;
        let find = |state: &State| {
            let found = match direction {
                Direction::Here => containing(state.routes(), &key, asker),
                Direction::Before => preceding(state.routes(), &key, asker),
            };
            found.cloned()
        };
        // Before the first region there is none, and none will come.
        let must_exist = direction == Direction::Here;
        self.locate(message.header.as_ref(), asker, find, must_exist)
            .await
    }

    pub(super) async fn region_by_id(
        &self,
        request: Request<pdpb::GetRegionByIdRequest>,
    ) -> Result<Response<pdpb::GetRegionResponse>, Status> {
        let caller = Caller::of(&request);
        let message = request.into_inner();
        let asker = self.view_of(caller, message.header.as_ref(), None);
        let id = GroupId(message.region_id);
        let find = |state: &State| state.routes().region(id).cloned();
        self.locate(message.header.as_ref(), asker, find, false)
            .await
    }

    /// Waits out an election of placement, then (for a shorter time) one of the region.
    async fn locate(
        &self,
        header: Option<&pdpb::RequestHeader>,
        asker: Asker,
        find: impl Fn(&State) -> Option<Region> + Send + Sync,
        must_exist: bool,
    ) -> Result<Response<pdpb::GetRegionResponse>, Status> {
        let asked_at = self.group().now();
        let leadership = self.lead().await?;
        let header = self.header(header)?;
        if !self.group().state().read().is_bootstrapped() {
            return Ok(Response::new(pdpb::GetRegionResponse {
                header: Some(not_bootstrapped(header)),
                ..pdpb::GetRegionResponse::default()
            }));
        }
        let deadline = (asked_at + PATIENCE).min(self.group().now() + LEADER_PATIENCE);
        let mut changes = leadership.watch();
        let located = loop {
            changes.mark_unchanged();
            let located = self.look(&leadership, &find);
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
                    return Err(Status::unavailable(NEW_LEADER));
                }
                // The view lives as long as the leadership that is held here.
                _ = changes.changed() => {}
                () = self.group().sleep(left) => break located,
            }
        };
        // Another member may lead by now, and have shown a newer region.
        if !self.group().holds_lease(leadership.term) {
            return Err(Status::unavailable(NEW_LEADER));
        }
        Ok(Response::new(answer(header, located, asker)))
    }

    fn look(
        &self,
        leadership: &Leadership,
        find: impl Fn(&State) -> Option<Region>,
    ) -> Option<Located> {
        let region = find(&self.group().state().read())?;
        Some(self.complete(leadership, region))
    }

    /// Adds what the view knows about a region of the routes.
    fn complete(&self, leadership: &Leadership, region: Region) -> Located {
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
        Located {
            region,
            leader,
            view: known,
        }
    }
}

fn answer(
    header: pdpb::ResponseHeader,
    located: Option<Located>,
    asker: Asker,
) -> pdpb::GetRegionResponse {
    let seen = located.and_then(|located| {
        let seen = region_to_proto(&located.region, asker)?;
        Some(located.into_proto(seen))
    });
    let found = seen.unwrap_or_default();
    pdpb::GetRegionResponse {
        header: Some(header),
        region: found.region,
        leader: found.leader,
        down_peers: found.down_peers,
        pending_peers: found.pending_peers,
    }
}

/// Which region is meant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Direction {
    /// The one that contains the key.
    Here,
    /// The one before that.
    Before,
}

fn not_bootstrapped(header: pdpb::ResponseHeader) -> pdpb::ResponseHeader {
    failure(
        header,
        pdpb::ErrorType::NotBootstrapped,
        "the cluster is not bootstrapped yet",
    )
}

#[cfg(test)]
mod tests;
