//! The RPC that pins and releases bounds, and lists the pins.

use std::time::Duration;

use bytes::Bytes;
use tinykv_proto::pdpb::{ErrorType, ResponseHeader};
use tinykv_proto::placement::{PinStatus, PinsRequest, PinsResponse};
use tonic::Status;

use super::{Service, error_header, refusal_header};
use crate::leadership::Leadership;
use crate::schedule::{Cluster, ClusterModel, SPLIT_KEY_BYTES_MAX, pin_difference};
use crate::state::{Command, Pin, PinChanges, Reply, Settings};

/// Maximum number of bounds in a request, and of pins in a response.
const BOUNDS_MAX: usize = 1_000;

/// The size of the bounds at which a response ends.
const PAGE_BYTES: usize = 1 << 20;

impl Service {
    pub(super) async fn change_pins(&self, request: PinsRequest) -> Result<PinsResponse, Status> {
        let leadership = self.require_leadership().await?;
        let mut header = self.operator_header(request.header.as_ref())?;
        let mut response = PinsResponse {
            is_supported: self.group().state().read().supports_pins(),
            ..PinsResponse::default()
        };
        let count = request.pin.len() + request.release.len();
        if count > BOUNDS_MAX {
            let sentence = format!("{BOUNDS_MAX} bounds may be named at once, not {count}");
            header = error_header(header, ErrorType::InvalidValue, sentence);
        } else if request.pin.iter().any(|it| it.len() > SPLIT_KEY_BYTES_MAX) {
            let sentence = "a bound is longer than any key that is stored";
            header = error_header(header, ErrorType::InvalidValue, sentence);
        } else if count > 0 && response.is_supported {
            let _turn = self.lock_pins(&leadership).await;
            let changes = requested_changes(leadership.coordinator().view(), &request);
            let released = changes.values().filter(|it| it.is_none()).count();
            header = self.store_pins(header, changes).await?;
            if header.error.is_none() {
                response.released = u32::try_from(released).unwrap_or(u32::MAX);
            }
        }
        let (settings, now) = (*self.group().state().read().settings(), self.group().now());
        let coordinator = leadership.coordinator();
        // No further merge crosses the pins, but one that has begun may complete.
        if header.error.is_none()
            && let Some(region) = coordinator.view().merge_across(&request.pin)
        {
            let sentence = format!("region {region} is being merged: try again in a moment");
            header = error_header(header, ErrorType::DuplicatedEntry, sentence);
        }
        list(coordinator.view(), &settings, now, &request, &mut response);
        response.header = Some(header);
        Ok(response)
    }

    /// Waits for the turn to change pins, and makes sure that the view has the current ones. A change is
    /// computed from them, so the turn must last until it is applied.
    pub(super) async fn lock_pins(
        &self,
        leadership: &Leadership,
    ) -> tokio::sync::MutexGuard<'_, ()> {
        let turn = self.shared.pin_lock.lock().await;
        let state = self.group().state().read();
        leadership.update_coordinator(|it| it.sync_pins(&state));
        turn
    }

    /// Replicates changes of pins, and adds any refusal to `header`.
    pub(super) async fn store_pins(
        &self,
        header: ResponseHeader,
        changes: PinChanges,
    ) -> Result<ResponseHeader, Status> {
        if changes.is_empty() {
            return Ok(header);
        }
        Ok(match self.execute(&Command::ChangePins(changes)).await? {
            Reply::Refused(refusal) => refusal_header(header, &refusal),
            _ => header,
        })
    }
}

/// Returns the changes that a request makes. A release wins over a pin of the same bound.
fn requested_changes(view: &ClusterModel, request: &PinsRequest) -> PinChanges {
    let mut changes = view.pins.missing(&request.pin);
    for bound in &request.release {
        changes.remove(bound);
        if view.pins.contains_key(bound) {
            changes.insert(bound.clone(), None);
        }
    }
    changes
}

/// Adds one page of the requested range to the response.
fn list(
    view: &ClusterModel,
    settings: &Settings,
    now: Duration,
    request: &PinsRequest,
    response: &mut PinsResponse,
) {
    let (end, limit) = (&request.end_key, BOUNDS_MAX.min(request.limit as usize));
    let pins = view.pins.range::<Bytes, _>(&request.start_key..);
    let cluster = Cluster::new(view, settings, now);
    let mut bytes = 0;
    for (bound, pin) in pins.take_while(|(bound, _)| end.is_empty() || *bound < end) {
        if response.pins.len() == limit || bytes >= PAGE_BYTES {
            response.has_more = true;
            break;
        }
        bytes += bound.len();
        response.pins.push(status(view, cluster, bound, pin));
    }
}

fn status(view: &ClusterModel, cluster: Cluster<'_>, bound: &Bytes, pin: &Pin) -> PinStatus {
    let region = view.regions.containing(bound);
    let region = region.filter(|it| it.region.start == *bound);
    PinStatus {
        key: bound.clone(),
        store_ids: pin.stores.iter().map(|it| it.0).collect(),
        leader_store_id: pin.leader.map_or(0, |it| it.0),
        region_id: region.map_or(0, |it| it.region.id.0),
        difference: pin_difference(cluster, pin, region).unwrap_or_default(),
    }
}
