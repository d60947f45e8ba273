//! The `tinykv.placement.Placement` service, including the cluster overview for `tinykv-ctl`.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_keys::KeyView;
use tinykv_node::convert::peer_to_proto;
use tinykv_proto::placement;
use tonic::{Request, Response, Status};

use super::audit::audited;
use super::explain::refused_stores;
use super::operators::list_running;
use super::page::Page;
use super::zones::zones_and_hosts;
use super::{Service, lag_bytes, respond, to_millis};
use crate::convert::{
    down_to_proto, feed_stats_to_proto, integrity_to_proto, network_to_proto, pending_to_proto,
    region_to_proto, space_to_proto, store_to_proto,
};
use crate::monitor::Monitor;
use crate::readiness::VersionReadiness;
use crate::schedule::{Cluster, ClusterModel, Health, Outage};
use crate::state::{Settings, State, StoreLifecycle, StoreRecord};
use crate::view::{Purpose, RegionView, StoreState};

#[tonic::async_trait]
impl placement::placement_server::Placement for Service {
    async fn overview(
        &self,
        request: Request<placement::OverviewRequest>,
    ) -> Result<Response<placement::OverviewResponse>, Status> {
        let request = request.into_inner();
        // Stores that wait for the automatic raise learn of it from this call.
        let leadership = self.require_any_leadership().await?;
        let header = self.operator_header(request.header.as_ref())?;
        let group = self.group();
        let leader_member_id = group.known_leader().leader.map_or(0, |leader| leader.0);
        let cluster_version_possible = self.newest_common_version(&leadership).await;
        let (members, now) = (self.members(), group.now());
        let now_ms = group.time_ms();
        let shortages = self.shared.monitor.lock().usages.shortages().to_vec();
        // Lock order: the state, then the coordinator.
        let state = group.state().read();
        let coordinator = leadership.coordinator();
        let view = coordinator.view();
        let cluster = Cluster::new(view, state.settings(), now);
        let without_majority: Vec<_> = view
            .regions
            .values()
            .filter(|it| cluster.lacks_majority(it))
            .collect();
        let delays = leadership
            .collection
            .lock()
            .delays(&state, view, now_ms, now);
        let regions = if request.with_regions {
            list_regions(&state, view, &request, now)
        } else {
            Vec::new()
        };
        let mut stores = list_stores(
            view,
            &state,
            &leadership.readiness(),
            &self.shared.monitor.lock(),
            &without_majority,
            now,
        );
        for (status, store) in stores.iter_mut().zip(view.stores.values()) {
            add_obstacles(status, cluster, &store.record, &request);
        }
        let (regions_complete, health) = count_regions(view, state.settings(), now);
        Ok(Response::new(placement::OverviewResponse {
            header: Some(header),
            settings: Some(settings(&state)),
            members,
            leader_member_id,
            stores,
            regions,
            regions_total: view.regions.len() as u64,
            regions_complete,
            health: Some(health),
            regions_without_majority: without_majority.len() as u64,
            regions_lost: without_majority
                .iter()
                .filter(|it| cluster.is_lost(it))
                .count() as u64,
            gaps: if state.is_bootstrapped() {
                state.routes().gaps().len() as u64
            } else {
                0
            },
            collection_delays: delays
                .into_iter()
                .map(|(holder, delay_ms)| placement::CollectionDelay { holder, delay_ms })
                .collect(),
            zones: zones_and_hosts(view, state.settings()),
            repair_obstacle: cluster.repair_obstacle(),
            rules: super::rules::statuses(&state, view, now),
            refused_stores: refused_stores(&coordinator, now),
            operators: list_running(view, now),
            cluster_version: state.cluster_version(),
            cluster_version_possible,
            clock_ahead_ms: self.clock_ahead_ms(),
            archive: state
                .archive()
                .is_active
                .then(|| crate::archive::record_without_secrets(&state)),
            time_ms: now_ms,
            shortages,
            backups: Some(super::backups::status(&state, now_ms)),
        }))
    }

    async fn add_operator(
        &self,
        request: Request<placement::AddOperatorRequest>,
    ) -> Result<Response<placement::AddOperatorResponse>, Status> {
        audited(request, |it| self.begin_operator(it)).await
    }

    async fn list_operators(
        &self,
        request: Request<placement::ListOperatorsRequest>,
    ) -> Result<Response<placement::ListOperatorsResponse>, Status> {
        respond(Service::list_operators(self, request.into_inner())).await
    }

    async fn cancel_operator(
        &self,
        request: Request<placement::CancelOperatorRequest>,
    ) -> Result<Response<placement::CancelOperatorResponse>, Status> {
        audited(request, |it| self.end_operator(it)).await
    }

    async fn configure(
        &self,
        request: Request<placement::ConfigureRequest>,
    ) -> Result<Response<placement::ConfigureResponse>, Status> {
        audited(request, |it| self.show_settings(it)).await
    }

    async fn drain(
        &self,
        request: Request<placement::DrainRequest>,
    ) -> Result<Response<placement::DrainResponse>, Status> {
        audited(request, |it| self.drain_store(it)).await
    }

    async fn evict_leaders(
        &self,
        request: Request<placement::EvictLeadersRequest>,
    ) -> Result<Response<placement::EvictLeadersResponse>, Status> {
        audited(request, |it| self.change_eviction(it)).await
    }

    async fn scatter(
        &self,
        request: Request<placement::ScatterRequest>,
    ) -> Result<Response<placement::ScatterResponse>, Status> {
        audited(request, |it| self.scatter_regions(it)).await
    }

    async fn give_up(
        &self,
        request: Request<placement::GiveUpRequest>,
    ) -> Result<Response<placement::GiveUpResponse>, Status> {
        audited(request, |it| self.give_up_keys(it)).await
    }

    async fn label_store(
        &self,
        request: Request<placement::LabelStoreRequest>,
    ) -> Result<Response<placement::LabelStoreResponse>, Status> {
        audited(request, |it| self.set_labels(it)).await
    }

    async fn change_members(
        &self,
        request: Request<placement::ChangeMembersRequest>,
    ) -> Result<Response<placement::ChangeMembersResponse>, Status> {
        audited(request, |it| self.manage_members(it)).await
    }

    async fn keep_prefix(
        &self,
        request: Request<placement::KeepPrefixRequest>,
    ) -> Result<Response<placement::KeepPrefixResponse>, Status> {
        audited(request, |it| self.kept_prefixes(it)).await
    }

    async fn pins(
        &self,
        request: Request<placement::PinsRequest>,
    ) -> Result<Response<placement::PinsResponse>, Status> {
        audited(request, |it| self.change_pins(it)).await
    }

    async fn change_rule(
        &self,
        request: Request<placement::ChangeRuleRequest>,
    ) -> Result<Response<placement::ChangeRuleResponse>, Status> {
        audited(request, |it| self.apply_rule_change(it)).await
    }

    async fn remove_tombstones(
        &self,
        request: Request<placement::RemoveTombstonesRequest>,
    ) -> Result<Response<placement::RemoveTombstonesResponse>, Status> {
        audited(request, |it| self.forget_stores(it)).await
    }

    async fn archive_record(
        &self,
        request: Request<placement::ArchiveRecordRequest>,
    ) -> Result<Response<placement::ArchiveRecordResponse>, Status> {
        respond(self.shared.archives.change_archive(request)).await
    }

    async fn backups(
        &self,
        request: Request<placement::BackupsRequest>,
    ) -> Result<Response<placement::BackupsResponse>, Status> {
        audited(request, |it| self.shared.backups.change_backups(it)).await
    }

    async fn export_configuration(
        &self,
        request: Request<placement::ExportConfigurationRequest>,
    ) -> Result<Response<placement::ExportConfigurationResponse>, Status> {
        audited(request, |it| {
            self.shared.configuration.read_configuration(it)
        })
        .await
    }

    async fn restore_configuration(
        &self,
        request: Request<placement::RestoreConfigurationRequest>,
    ) -> Result<Response<placement::RestoreConfigurationResponse>, Status> {
        respond(self.shared.configuration.apply_configuration(request)).await
    }

    async fn explain(
        &self,
        request: Request<placement::ExplainRequest>,
    ) -> Result<Response<placement::ExplainResponse>, Status> {
        respond(self.explanation(request.into_inner())).await
    }

    async fn simulate(
        &self,
        request: Request<placement::SimulateRequest>,
    ) -> Result<Response<placement::SimulateResponse>, Status> {
        respond(self.forecast(request.into_inner())).await
    }

    async fn dashboard(
        &self,
        request: Request<placement::DashboardRequest>,
    ) -> Result<Response<placement::DashboardResponse>, Status> {
        respond(self.dashboard_event(request.into_inner())).await
    }

    async fn report_lock_waits(
        &self,
        request: Request<placement::ReportLockWaitsRequest>,
    ) -> Result<Response<placement::ReportLockWaitsResponse>, Status> {
        respond(self.find_deadlocks(request.into_inner())).await
    }
}

/// Returns the number of complete regions, and the numbers of regions by health.
pub(crate) fn count_regions(
    view: &ClusterModel,
    settings: &Settings,
    now: Duration,
) -> (u64, placement::HealthCounts) {
    let cluster = Cluster::new(view, settings, now);
    let (mut complete, mut counts) = (0, placement::HealthCounts::default());
    for region in view.regions.values() {
        let is_complete = cluster.is_complete(region);
        complete += u64::from(is_complete);
        match cluster.health(region) {
            Health::Healthy => counts.moving += u64::from(!is_complete),
            Health::Degraded => counts.degraded += 1,
            Health::Unavailable(outage) => {
                counts.unavailable += 1;
                counts.leaderless += u64::from(outage == Outage::NoLeader);
                counts.read_only += u64::from(outage == Outage::DisksFull);
            }
        }
    }
    (complete, counts)
}

fn settings(state: &State) -> placement::Settings {
    let settings = state.settings();
    placement::Settings {
        replica_count: settings.replica_count,
        replicas_wanted: state.replicas_wanted(),
        store_disconnected_after_ms: settings.disconnected_after_ms,
        store_down_after_ms: settings.down_after_ms,
    }
}

fn list_stores(
    view: &ClusterModel,
    persisted: &State,
    readiness: &VersionReadiness,
    monitor: &Monitor,
    without_majority: &[&RegionView],
    now: Duration,
) -> Vec<placement::StoreStatus> {
    let (counts, settings) = (view.store_counts(), persisted.settings());
    let needed_by_rules = persisted.stores_needed_by_rules();
    let (lags, mut needed) = (lag_bytes(view), BTreeMap::new());
    for peer in without_majority.iter().flat_map(|it| it.voters()) {
        *needed.entry(peer.store).or_default() += 1;
    }
    let cluster = Cluster::new(view, settings, now);
    view.stores
        .iter()
        .map(|(id, store)| {
            let unreached = || view.reachability.settled_reports_about(*id, now);
            let held = counts.get(id).copied().unwrap_or_default();
            let state = view.store_state(*id, settings, now);
            let is_expected = state == StoreState::Joined;
            let silence = (!is_expected).then(|| to_millis(store.silence(now)));
            let is_heard = matches!(state, StoreState::Up | StoreState::Offline);
            // The regions of a silent store get other leaders, which report the same journals.
            let feeds = store.stats.feeds.as_ref().filter(|_| is_heard);
            let integrity = store.stats.integrity.as_ref().filter(|_| is_heard);
            let damaged = || cluster.damaged_regions(store).filter(|_| is_heard);
            let irreparable =
                damaged().filter(|it| cluster.is_irreparable(it) && !cluster.lacks_majority(it));
            placement::StoreStatus {
                store: Some(store_to_proto(&store.record)),
                state: state.to_string(),
                silent_ms: silence,
                unreachable_from: unreached().map(|(from, _)| from.0).collect(),
                unreachable_reason: unreached().next().map_or_else(String::new, |(_, it)| {
                    format!("{}: {}", it.address, it.reason)
                }),
                regions: held.regions,
                leaders: held.leaders,
                used_bytes: store.stats.used_bytes,
                capacity_bytes: store.stats.capacity_bytes,
                available_bytes: store.stats.available_bytes,
                is_evicted: view.evicted.contains(id),
                full_in_ms: monitor.full_in_ms(*id).filter(|_| is_heard),
                disk_bytes: store.stats.disk_bytes,
                maintenance_failure: store.stats.maintenance_failure.clone(),
                feeds: feeds.map(feed_stats_to_proto),
                network: store
                    .stats
                    .network
                    .as_ref()
                    .filter(|_| is_heard)
                    .map(network_to_proto),
                lag_bytes: lags[id],
                regions_without_majority: needed.get(id).copied().unwrap_or(0),
                integrity: integrity.map(integrity_to_proto),
                damaged_region_ids: damaged().map(|it| it.region.id.0).collect(),
                irreparable_region_ids: irreparable.map(|it| it.region.id.0).collect(),
                task_failure: store.stats.task_failure.clone(),
                space: store.stats.space.map(space_to_proto),
                drain_obstacle: String::new(),
                loss_obstacle: String::new(),
                starved_us: store.starvation.delay_us.filter(|_| is_heard),
                is_needed: persisted.is_needed(*id) || needed_by_rules.contains(id),
                region_memory_bytes: view.region_memory(*id).bytes,
                region_memory_bytes_max: store.stats.region_memory_bytes_max,
                slow_score: store.stats.slow_score,
                additions_max: store.addition_limit.additions_max(settings),
                is_out_of_space: store.stats.is_out_of_space,
                stalled_ms: store.stats.stalled_ms,
                cluster_version_max: readiness.store_versions(*id).map_or(0, |it| it.known),
            }
        })
        .collect()
}

/// Adds the reason why the other stores cannot take a store's replicas.
fn add_obstacles(
    status: &mut placement::StoreStatus,
    cluster: Cluster<'_>,
    store: &StoreRecord,
    request: &placement::OverviewRequest,
) {
    let shortfall = || cluster.shortfall_without(store.id, Purpose::Required);
    match store.life {
        StoreLifecycle::Leaving => status.drain_obstacle = shortfall().to_string(),
        StoreLifecycle::Serving if request.with_losses => {
            let shortfall = shortfall();
            if shortfall.without_room > 0 {
                status.loss_obstacle = shortfall.to_string();
            }
            status.is_needed |= shortfall.replicas() > shortfall.without_room;
        }
        StoreLifecycle::Serving | StoreLifecycle::Tombstone => {}
    }
}

fn list_regions(
    state: &State,
    view: &ClusterModel,
    request: &placement::OverviewRequest,
    now: Duration,
) -> Vec<placement::RegionStatus> {
    let mut page = Page::new(request.limit as usize);
    let cluster = Cluster::new(view, state.settings(), now);
    let now_known = |region| view.regions.get(region);
    state
        .routes()
        .iter_from(&request.start_key)
        .take_while(|region| page.admit(&region.start, &region.end))
        .map(|region| {
            let known = now_known(&region.id);
            let flow = known.map(|known| known.flow.at(now)).unwrap_or_default();
            placement::RegionStatus {
                region: region_to_proto(region, KeyView::Stored),
                leader: known.and_then(|known| known.leader).map(peer_to_proto),
                down_peers: known.map(down_to_proto).unwrap_or_default(),
                pending_peers: known.map(pending_to_proto).unwrap_or_default(),
                approximate_size: known.map_or(0, |known| known.stats.size_bytes),
                approximate_keys: known.map_or(0, |known| known.stats.keys),
                complete: known.is_some_and(|known| cluster.is_complete(known)),
                state: known.map_or("", |it| cluster.health(it).name()).to_owned(),
                cause: known.map(|it| cluster.cause(it)).unwrap_or_default(),
                is_unavailable: known
                    .is_some_and(|it| cluster.lacks_majority(it) || cluster.is_lost(it)),
                read_bytes_per_s: flow.read.bytes,
                read_keys_per_s: flow.read.keys,
                written_bytes_per_s: flow.written.bytes,
                written_keys_per_s: flow.written.keys,
            }
        })
        .collect()
}

/// Counts the stores in the given state.
pub(crate) fn count_stores(
    view: &ClusterModel,
    settings: &Settings,
    now: Duration,
    state: StoreState,
) -> usize {
    let states = view
        .stores
        .keys()
        .map(|id| view.store_state(*id, settings, now));
    states.filter(|found| *found == state).count()
}
