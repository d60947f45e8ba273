//! RPCs that start, list and cancel manual operators, and the conversion of operators into
//! messages.

use std::time::Duration;

use bytes::Bytes;
use tinykv_proto::pdpb;
use tinykv_proto::pdpb::ErrorType;
use tinykv_proto::placement;
use tinykv_raft::GroupId;
use tonic::Status;

use super::{ELECTION_WAIT_MAX, Service, error_header, refusal_header, to_millis, unavailable};
use crate::convert::manual_from_proto;
use crate::coordinator::{CancelRefusal, OperatorRef, OperatorSelector};
use crate::leadership::Leadership;
use crate::schedule::ClusterModel;
use crate::schedule::{
    Action, EndedOperator, ManualRefusal, ManualRequest, Operator, OperatorIds, OperatorOutcome,
    check_available,
};

impl Service {
    /// Starts an operator, and responds once it is admitted or rejected. Right after a failover,
    /// first waits for a heartbeat from the region's leader.
    pub(super) async fn begin_operator(
        &self,
        message: placement::AddOperatorRequest,
    ) -> Result<placement::AddOperatorResponse, Status> {
        let asked_at = self.group().now();
        let leadership = self.require_leadership().await?;
        let header = self.operator_header(message.header.as_ref())?;
        let refuse = |header, kind, sentence: String| {
            Ok(placement::AddOperatorResponse {
                header: Some(error_header(header, kind, sentence)),
                ..placement::AddOperatorResponse::default()
            })
        };
        let Some(action) = message.action else {
            let sentence = "the request names no action: split, transfer_leader, add_peer, \
                            remove_peer, move_peer or merge";
            return refuse(header, ErrorType::InvalidValue, sentence.into());
        };
        let request = manual_from_proto(action);
        let region = match message.region_id {
            0 => {
                let state = self.group().state().read();
                state
                    .routes()
                    .containing(&message.key)
                    .map(|region| region.id)
            }
            id => Some(GroupId(id)),
        };
        if let ManualRequest::Split { keys } = &request
            && let Some(sentence) = self
                .kept_prefix_conflict(keys)
                .or_else(|| self.lack_of_own_memory(&with_running_splits(&leadership, keys)))
        {
            return refuse(header, ErrorType::InvalidValue, sentence);
        }
        let Some(region) = region else {
            let sentence = "no known region contains the key: try again in a moment";
            return refuse(header, ErrorType::RegionNotFound, sentence.into());
        };
        for region in [Some(region), request.target()].into_iter().flatten() {
            self.await_region_ready(&leadership, region, asked_at + ELECTION_WAIT_MAX)
                .await;
        }
        let ids = self.leader_loop().operator_ids(&leadership).await;
        let ids = ids.map_err(|error| unavailable(&error))?;
        let pins_goal = message.pin && request.can_be_pinned();
        self.admit_and_pin(&leadership, header, region, &request, ids, pins_goal)
            .await
    }

    /// Starts the operator, unless its goal is met already, and then brings the pins in line with it.
    async fn admit_and_pin(
        &self,
        leadership: &Leadership,
        header: pdpb::ResponseHeader,
        region: GroupId,
        request: &ManualRequest,
        ids: OperatorIds,
        pins_goal: bool,
    ) -> Result<placement::AddOperatorResponse, Status> {
        let refuse = |header| {
            Ok(placement::AddOperatorResponse {
                header: Some(header),
                ..placement::AddOperatorResponse::default()
            })
        };
        let _turn = self.lock_pins(leadership).await;
        let (settings, pins_goal) = {
            let state = self.group().state().read();
            (*state.settings(), pins_goal && state.supports_pins())
        };

        // The limits come first, so that no operator starts whose goal cannot be pinned.
        let fits = {
            let coordinator = leadership.coordinator();
            let view = coordinator.view();
            view.pins
                .check(&view.pin_changes(region, request, None, pins_goal))
        };
        if let Err(refusal) = fits {
            return refuse(refusal_header(header, &refusal));
        }
        let now = self.group().now();
        if let Err(reason) = leadership.admit_manual(region, request, ids, &settings, now) {
            let kind = refusal_kind(&reason);
            return refuse(error_header(header, kind, reason.to_string()));
        }

        // The pins follow, so that a refused request changes none. The operator and the pause after it
        // protect the region meanwhile.
        let (operator, changes) = {
            let coordinator = leadership.coordinator();
            let (view, begun) = (coordinator.view(), coordinator.find(ids.operator));
            let action = begun.map(|found| match found {
                OperatorRef::Running(operator) => &operator.action,
                OperatorRef::Ended(ended) => &ended.operator.action,
            });
            let changes = view.pin_changes(region, request, action, pins_goal);
            (begun.map(|found| show(view, found, now)), changes)
        };
        let header = self.store_pins(header, changes).await?;
        Ok(placement::AddOperatorResponse {
            is_pinned: pins_goal && header.error.is_none(),
            header: Some(header),
            operator,
        })
    }

    pub(super) async fn list_operators(
        &self,
        message: placement::ListOperatorsRequest,
    ) -> Result<placement::ListOperatorsResponse, Status> {
        let leadership = self.require_leadership().await?;
        let header = self.operator_header(message.header.as_ref())?;
        let now = self.group().now();
        let coordinator = leadership.coordinator();
        let view = coordinator.view();
        let known_for_ms = to_millis(now.saturating_sub(view.since));
        if message.operator_id != 0 {
            let id = message.operator_id;
            return Ok(match coordinator.find(id) {
                Some(found) => placement::ListOperatorsResponse {
                    header: Some(header),
                    operators: vec![show(view, found, now)],
                    known_for_ms,
                },
                None => {
                    let sentence = CancelRefusal::UnknownOperator { id }.to_string();
                    placement::ListOperatorsResponse {
                        header: Some(error_header(header, ErrorType::EntryNotFound, sentence)),
                        operators: Vec::new(),
                        known_for_ms,
                    }
                }
            });
        }
        let mut operators: Vec<placement::OperatorStatus> = Vec::new();
        if message.with_ended {
            operators.extend(coordinator.ended_operators().map(show_ended));
        }
        operators.extend(list_running(view, now));
        Ok(placement::ListOperatorsResponse {
            header: Some(header),
            operators,
            known_for_ms,
        })
    }

    pub(super) async fn end_operator(
        &self,
        message: placement::CancelOperatorRequest,
    ) -> Result<placement::CancelOperatorResponse, Status> {
        let leadership = self.require_leadership().await?;
        let header = self.operator_header(message.header.as_ref())?;
        let which = match message.operator_id {
            0 => OperatorSelector::Region(GroupId(message.region_id)),
            id => OperatorSelector::Operator(id),
        };
        Ok(match leadership.cancel(which, self.group().now()) {
            Ok(ended) => placement::CancelOperatorResponse {
                header: Some(header),
                operator: Some(show_ended(&ended)),
            },
            Err(reason) => {
                let kind = ErrorType::EntryNotFound;
                placement::CancelOperatorResponse {
                    header: Some(error_header(header, kind, reason.to_string())),
                    operator: None,
                }
            }
        })
    }

    /// Returns the operator running on a region, or else its most recent one.
    pub(super) async fn operator_of(
        &self,
        message: pdpb::GetOperatorRequest,
    ) -> Result<pdpb::GetOperatorResponse, Status> {
        let leadership = self.require_leadership().await?;
        let header = self.header(message.header.as_ref())?;
        let region = GroupId(message.region_id);
        let coordinator = leadership.coordinator();
        let running = coordinator.view().operators.get(&region);
        let ended = || {
            let mut ended = coordinator.ended_operators().rev();
            ended.find(|ended| ended.operator.region == region)
        };
        let known = match running {
            Some(operator) => Some((operator, pdpb::OperatorStatus::Running)),
            None => ended().map(|ended| {
                let status = match ended.ending {
                    OperatorOutcome::Success => pdpb::OperatorStatus::Success,
                    OperatorOutcome::Timeout => pdpb::OperatorStatus::Timeout,
                    OperatorOutcome::Cancelled(_) => pdpb::OperatorStatus::Cancel,
                };
                (&ended.operator, status)
            }),
        };
        Ok(match known {
            Some((operator, status)) => pdpb::GetOperatorResponse {
                header: Some(header),
                region_id: region.0,
                desc: operator.reason.to_string().into(),
                status: status.into(),
                kind: operator.action.name().into(),
            },
            None => {
                let sentence = format!("region {region} has had no operator lately");
                pdpb::GetOperatorResponse {
                    header: Some(error_header(header, ErrorType::EntryNotFound, sentence)),
                    ..pdpb::GetOperatorResponse::default()
                }
            }
        })
    }
}

/// Returns `keys` and those at which running operators split.
fn with_running_splits(leadership: &Leadership, keys: &[Bytes]) -> Vec<Bytes> {
    let mut all = keys.to_vec();
    for (_, operator) in leadership.coordinator().view().operators.iter() {
        if let Action::Split { keys } = &operator.action {
            all.extend_from_slice(keys);
        }
    }
    all
}

impl Service {
    /// Waits, at most until `deadline`, for the region to have a known leader and to leave any
    /// joint configuration.
    async fn await_region_ready(
        &self,
        leadership: &Leadership,
        region: GroupId,
        deadline: Duration,
    ) {
        let mut changes = leadership.watch();
        loop {
            changes.mark_unchanged();
            let checked = check_available(leadership.coordinator().view(), region).map(|_| ());
            match checked {
                Err(ManualRefusal::NoLeader { .. } | ManualRefusal::Joint { .. }) => {}
                Ok(()) | Err(_) => return,
            }
            let left = deadline.saturating_sub(self.group().now());
            tokio::select! {
                biased;
                () = leadership.ended.cancelled() => return,
                _ = changes.changed() => {}
                () = self.group().sleep(left) => return,
            }
        }
    }
}

pub(super) fn refusal_kind(reason: &ManualRefusal) -> ErrorType {
    match reason {
        ManualRefusal::UnknownRegion { .. } => ErrorType::RegionNotFound,
        ManualRefusal::Busy { .. } | ManualRefusal::TooManyScatters { .. } => {
            ErrorType::DuplicatedEntry
        }
        _ => ErrorType::InvalidValue,
    }
}

/// Returns the running operators, sorted by id.
pub(super) fn list_running(view: &ClusterModel, now: Duration) -> Vec<placement::OperatorStatus> {
    let mut operators: Vec<&Operator> = view.operators.values().collect();
    operators.sort_by_key(|operator| operator.id);
    operators
        .into_iter()
        .map(|operator| show_running(view, operator, now))
        .collect()
}

fn show(view: &ClusterModel, found: OperatorRef<'_>, now: Duration) -> placement::OperatorStatus {
    match found {
        OperatorRef::Running(operator) => show_running(view, operator, now),
        OperatorRef::Ended(ended) => show_ended(ended),
    }
}

fn show_running(
    view: &ClusterModel,
    operator: &Operator,
    now: Duration,
) -> placement::OperatorStatus {
    let timeout = view
        .regions
        .get(&operator.region)
        .map_or(0, |region| to_millis(operator.step_timeout(region)));
    placement::OperatorStatus {
        age_ms: to_millis(now.saturating_sub(operator.began_at)),
        timeout_ms: timeout,
        stuck_ms: operator.stuck_for(now).map(to_millis),
        state: "running".into(),
        ..describe(operator)
    }
}

fn show_ended(ended: &EndedOperator) -> placement::OperatorStatus {
    let operator = &ended.operator;
    placement::OperatorStatus {
        age_ms: to_millis(ended.ended_at.saturating_sub(operator.began_at)),
        state: ended.ending.to_string(),
        outcome: ended.failure_message(),
        ..describe(operator)
    }
}

fn describe(operator: &Operator) -> placement::OperatorStatus {
    placement::OperatorStatus {
        id: operator.id,
        region_id: operator.region.0,
        kind: operator.action.name().into(),
        rule: operator.reason.rule.name().into(),
        reason: operator.reason.to_string(),
        steps: operator.steps.iter().map(ToString::to_string).collect(),
        step: u32::try_from(operator.position).unwrap_or(u32::MAX),
        ..placement::OperatorStatus::default()
    }
}
