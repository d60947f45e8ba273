//! Changes of one region. Placement turns each into an operator, a list of steps that it executes.

use std::time::Duration;

use bytes::Bytes;
use tinykv_keys::Bounds;
use tinykv_proto::metapb::PeerRole;
use tinykv_proto::pdpb::ErrorType;
use tinykv_proto::placement::add_operator_request::Action;
use tinykv_proto::placement::{
    AddOperatorRequest, ListOperatorsRequest, MovePeer, OperatorStatus, StoreStatus,
    TransferLeaderTo,
};
use tokio::time::{Instant, sleep};

use super::pins::warn_unpinned;
use super::region::Listing;
use super::{Admin, AdminError, KeyKind, Region};
use crate::placement::CallError;
use crate::routing::{RegionId, StoreId};

/// Polling interval for an operator's state.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Maximum time to wait for the resulting regions' leaders to report all their replicas.
pub const REPORT_WAIT_MAX: Duration = Duration::from_secs(10);

/// The number of regions that are listed from a known start. It exceeds the parts of one split.
const PAGE_REGIONS: u32 = 256;

/// The states of a store that sends heartbeats. An `offline` one is being drained.
const RUNNING_STATES: [&str; 2] = ["up", "offline"];

/// Placement's answer to a change that it accepts.
#[derive(Clone, Debug)]
pub struct Admission {
    /// `None` if the goal is already met.
    pub operator: Option<OperatorStatus>,
    /// Whether the change should have been pinned, but the cluster's version has no pins.
    pub lacks_pin: bool,
}

impl Admin {
    /// Moves a replica of the key's region to a store, unless it has one there, and pins it. Placement chooses
    /// the replica, preferably one that is not pinned. Returns the regions that [`Admin::find`] has chosen, as
    /// they are afterwards.
    pub async fn move_replica(
        &self,
        kind: KeyKind,
        key: impl Into<Bytes>,
        to: StoreId,
    ) -> Result<Vec<Region>, AdminError> {
        if to == StoreId::default() {
            return Err(AdminError::refused("no store has the id 0"));
        }
        let action = Action::MovePeer(MovePeer {
            from_store_id: 0,
            to_store_id: to.0,
        });
        self.change(kind, key.into(), action).await
    }

    /// Makes the replica on a store the leader of the key's region, and pins it. Returns the regions like
    /// [`Admin::move_replica`].
    pub async fn transfer_leader(
        &self,
        kind: KeyKind,
        key: impl Into<Bytes>,
        to: StoreId,
    ) -> Result<Vec<Region>, AdminError> {
        let action = Action::TransferLeader(TransferLeaderTo { store_id: to.0 });
        self.change(kind, key.into(), action).await
    }

    async fn change(
        &self,
        kind: KeyKind,
        key: Bytes,
        action: Action,
    ) -> Result<Vec<Region>, AdminError> {
        let mut changed = Vec::new();
        for region in self.find(kind, key).await? {
            let request = AddOperatorRequest {
                region_id: region.id().0,
                action: Some(action.clone()),
                ..AddOperatorRequest::default()
            };
            let admission = self.start(request).await?;
            if admission.lacks_pin {
                warn_unpinned();
            }
            if let Some(operator) = admission.operator {
                self.wait_for(operator, |_| ()).await?;
            }
            let after = self
                .settled(region.id(), Some(region.start()), 1, REPORT_WAIT_MAX)
                .await?;
            changed.extend(after.iter().map(|it| it.found_as(region.kind())));
        }
        Ok(changed)
    }

    /// Starts an operator, once the region has no other. Pins the change if it has a goal that can be pinned.
    #[doc(hidden)]
    pub async fn start(&self, mut request: AddOperatorRequest) -> Result<Admission, AdminError> {
        request.pin = self.pins
            && match &request.action {
                Some(Action::Split(split)) => !split.keys.is_empty(),
                Some(Action::MovePeer(moved)) => moved.to_store_id != 0,
                Some(Action::TransferLeader(_)) => true,
                _ => false,
            };
        let began = Instant::now();
        loop {
            match self.link.call_until_answered(request.clone()).await {
                Err(error) if self.waits_out(&error, began) => sleep(POLL_INTERVAL).await,
                answer => {
                    let answer = answer?;
                    return Ok(Admission {
                        operator: answer.operator,
                        lacks_pin: request.pin && !answer.is_pinned,
                    });
                }
            }
        }
    }

    /// Returns whether other work is in the way of a request, and the wait for it may continue.
    pub(super) fn waits_out(&self, error: &CallError, began: Instant) -> bool {
        let is_busy = matches!(
            error,
            CallError::Refused {
                kind: ErrorType::DuplicatedEntry,
                ..
            }
        );
        is_busy && began.elapsed() < self.wait_limit.min(self.busy_limit)
    }

    /// Waits for an operator to end, and fails unless it has succeeded. `observe` sees each state.
    #[doc(hidden)]
    pub async fn wait_for(
        &self,
        mut operator: OperatorStatus,
        mut observe: impl FnMut(&OperatorStatus),
    ) -> Result<OperatorStatus, AdminError> {
        let (began, id, mut pause) = (Instant::now(), operator.id, Duration::ZERO);
        observe(&operator);
        while operator.state == "running" {
            if began.elapsed() >= self.wait_limit {
                let step = operator.steps.get(operator.step as usize);
                let message = format!(
                    "operator {id} is not done after {:.1?}, at step {} of {}: {}; it continues",
                    began.elapsed(),
                    operator.step + 1,
                    operator.steps.len(),
                    step.map_or("", String::as_str)
                );
                return Err(AdminError::Unfinished { message });
            }
            // Of many operators that began together, most have ended when their turn comes.
            sleep(pause).await;
            pause = (pause * 2).clamp(POLL_INTERVAL / 8, POLL_INTERVAL);
            operator = self.poll_operator(id).await?;
            observe(&operator);
        }
        if operator.state == "success" {
            return Ok(operator);
        }
        let message = format!(
            "operator {id} ({} of region {}) ended with {}: {}",
            operator.kind, operator.region_id, operator.state, operator.outcome
        );
        Err(AdminError::Failed { message })
    }

    async fn poll_operator(&self, id: u64) -> Result<OperatorStatus, AdminError> {
        let request = ListOperatorsRequest {
            operator_id: id,
            with_ended: true,
            ..ListOperatorsRequest::default()
        };
        let unknown = |why: &str| AdminError::Unfinished {
            message: format!("the outcome of operator {id} is unknown ({why})"),
        };
        match self.link.call_until_answered(request).await {
            // A new placement leader does not know the previous leader's operators.
            Err(CallError::Refused { message, .. }) => Err(unknown(&message)),
            answer => answer?
                .operators
                .pop()
                .ok_or_else(|| unknown("it is not listed")),
        }
    }

    /// Returns `count` regions from region `id` on, once their voters on running stores have caught up, or
    /// `patience` has passed. `start` is the region's first key, if that is known.
    #[doc(hidden)]
    pub async fn settled(
        &self,
        id: RegionId,
        start: Option<&[u8]>,
        count: usize,
        patience: Duration,
    ) -> Result<Vec<Region>, AdminError> {
        let began = Instant::now();
        let range = Bounds::new(start.unwrap_or_default(), &[]);
        let listed_max = start.map_or(u32::MAX, |_| PAGE_REGIONS);
        loop {
            let listing = Listing::new(self.link.read_regions(range, listed_max).await?);
            let (mut regions, stores) = (listing.regions, listing.overview.stores);
            let at = regions.iter().position(|it| it.id() == id);
            regions.drain(..at.unwrap_or(regions.len()));
            regions.truncate(count);
            let is_settled = regions.iter().all(|it| is_reported(it, &stores));
            if is_settled || began.elapsed() >= patience {
                return Ok(regions);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// Returns whether a region has a leader, which knows of no lagging voter on a running store.
fn is_reported(region: &Region, stores: &[StoreStatus]) -> bool {
    let is_running = |id: u64| {
        let mut running = stores
            .iter()
            .filter(|it| RUNNING_STATES.contains(&it.state.as_str()));
        running.any(|it| it.store.as_ref().is_some_and(|it| it.id == id))
    };
    let mut lagging = region.status().pending_peers.iter();
    region.leader().is_some()
        && lagging.all(|it| it.role() == PeerRole::Learner || !is_running(it.store_id))
}
