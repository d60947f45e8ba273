//! The RPC that gives up lost keys, and the orders that follow from it.

use std::collections::BTreeSet;

use tinykv_keys::KeyView;
use tinykv_proto::pdpb::{self, ErrorType};
use tinykv_proto::placement::{GiveUpRequest, GiveUpResponse, LostRange};
use tinykv_raft::GroupId;
use tinykv_replica::StoreId;
use tonic::Status;

use super::page::Page;
use super::{Service, error_header, unavailable};
use crate::convert::region_to_proto;
use crate::leadership::Leadership;
use crate::schedule::{Cluster, Loss, LossRefusal};
use crate::state::{Command, Reply, StoreLifecycle};

/// The ids of one region and its voters. It is a prime, so that successive regions begin at
/// different stores.
const IDS_PER_REGION: u32 = 11;

/// Maximum number of ranges in one plan. Every heartbeat response carries their orders.
const RANGES_MAX: usize = 1_000;

impl Service {
    pub(super) async fn give_up_keys(
        &self,
        request: GiveUpRequest,
    ) -> Result<GiveUpResponse, Status> {
        let leadership = self.require_leadership().await?;
        let header = self.operator_header(request.header.as_ref())?;
        let mut response = GiveUpResponse::default();
        response.header = Some(
            match self
                .plan_and_begin(&leadership, &request, &mut response)
                .await?
            {
                Ok(()) => header,
                Err(refusal) => error_header(header, ErrorType::InvalidValue, refusal),
            },
        );
        Ok(response)
    }

    async fn plan_and_begin(
        &self,
        leadership: &Leadership,
        request: &GiveUpRequest,
        response: &mut GiveUpResponse,
    ) -> Result<Result<(), String>, Status> {
        let named: Vec<GroupId> = request.region_ids.iter().copied().map(GroupId).collect();
        let stopped: Vec<StoreId> = request
            .stopped_store_ids
            .iter()
            .copied()
            .map(StoreId)
            .collect();
        let count = request.confirmed.len().min(RANGES_MAX) as u32;
        let ids = match count {
            0 => 0..0,
            _ => self
                .leader_loop()
                .take_ids(leadership, count * IDS_PER_REGION)
                .await
                .map_err(|it| unavailable(&it))?,
        };
        let planned = {
            // Lock order: the state, then the coordinator.
            let (state, coordinator) = (self.group().state().read(), leadership.coordinator());
            let cluster = Cluster::new(coordinator.view(), state.settings(), self.group().now());
            cluster
                .losses(state.routes(), &named, &stopped)
                .and_then(|mut losses| {
                    let mut page = Page::new(RANGES_MAX);
                    losses.retain(|it| page.admit(&it.start, &it.end));
                    for loss in &mut losses {
                        coordinator.recreations.complete(loss);
                    }
                    response.ranges = losses.iter().map(loss_to_proto).collect();
                    let confirmed = request
                        .confirmed
                        .iter()
                        .zip(ids.step_by(IDS_PER_REGION as usize));
                    let planned = confirmed.map(|(range, first_id)| {
                        let position = response.ranges.iter().position(|it| it == range);
                        let loss = &losses[position.ok_or(LossRefusal::Changed)?];
                        Ok((loss.clone(), cluster.replacement(loss, first_id, &stopped)?))
                    });
                    let planned = planned.collect::<Result<Vec<_>, _>>()?;
                    // `recover` has stopped all stores, so none of them serves.
                    if !planned.is_empty() && stopped.is_empty() {
                        cluster.check_silent_stores(planned.iter().map(|(loss, _)| loss))?;
                    }
                    Ok((planned, cluster.survivors(&stopped)))
                })
        };
        let (planned, survivors) = match planned {
            Ok(planned) => planned,
            Err(refusal) => return Ok(Err(refusal.to_string())),
        };
        let silent: BTreeSet<StoreId> = planned
            .iter()
            .flat_map(|(loss, _)| &loss.silent)
            .copied()
            .collect();
        for store in silent {
            let life = StoreLifecycle::Leaving;
            if !self.group().state().read().has_left(store)
                && let Reply::Refused(refusal) =
                    self.execute(&Command::SetStoreLife { store, life }).await?
            {
                return Ok(Err(refusal.to_string()));
            }
        }
        for (loss, region) in planned {
            tracing::warn!(old = ?loss.region, new = %region.id, "replacing lost keys by an empty region");
            let id = leadership.with_recreations(|it| it.begin(loss, region, &survivors));
            response.new_region_ids.push(id.0);
        }
        Ok(Ok(()))
    }
}

/// Handles a store's report on the replacements, and returns its orders.
pub(super) fn recreations(
    leadership: &Leadership,
    store: StoreId,
    heartbeat: &pdpb::StoreHeartbeatRequest,
) -> Vec<pdpb::Recreation> {
    leadership.with_recreations(|recreations| {
        let orders = recreations
            .on_store_heartbeat(
                store,
                &heartbeat.vacated_region_ids,
                &heartbeat.occupied_region_ids,
            )
            .iter()
            .map(|it| pdpb::Recreation {
                old_region_id: it.loss.region.map_or(0, |id| id.0),
                region: region_to_proto(&it.region, KeyView::Stored),
                may_create: it.may_create(),
                may_destroy: it.may_destroy(store),
            });
        orders.collect()
    })
}

fn loss_to_proto(loss: &Loss) -> LostRange {
    let ids = |stores: &[StoreId]| stores.iter().map(|it| it.0).collect();
    LostRange {
        region_id: loss.region.map_or(0, |id| id.0),
        start_key: loss.start.clone(),
        end_key: loss.end.clone(),
        silent_store_ids: ids(&loss.silent),
        damaged_store_ids: ids(&loss.damaged),
        other_store_ids: ids(&loss.others),
    }
}
