//! HTTP endpoints on the gRPC port: health checks, `/metrics`, `/dashboard` and
//! `/pd/api/v1/regions`.

mod dashboard;
mod markdown;
mod prefixes;
mod regions;

use std::sync::Arc;

use axum::Router;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tinykv_node::handle::NodeHandle;
use tinykv_node::readiness::Readiness;
use tinykv_node::scrape;
use tinykv_process::pages;
use tinykv_process::probes::{Health, Probes};
use tinykv_process::process::Stop;
use tinykv_process::server::Server;
use tinykv_tls::Credentials;

use crate::archive::{self, ArchiveSummary};
use crate::collection::physical_ms;
use crate::leader_loop::LeaderLoop;
use crate::machine::Machine;
use crate::schedule::ClusterModel;
use crate::service::{
    Service, count_regions, count_stores, hosts_with_majorities, lag_bytes, refused_stores, zones,
};
use crate::state::{Settings, State, StoreRecord};
use crate::view::StoreState;

/// Maximum number of full stores that `/health` lists.
const LISTED_STORES_MAX: usize = 5;

/// Maximum size of the leader's response to a forwarded request. It grows with the number of stores.
const LEADER_RESPONSE_BYTES_MAX: usize = 64 << 20;

/// The handles that any member needs to forward a page request to the leader.
#[derive(Clone)]
pub(crate) struct LeaderProxy {
    pub(crate) service: Service,
    pub(crate) credentials: Credentials,
    /// Ends the dashboard's requests at shutdown.
    pub(crate) stop: Stop,
}

/// Returns the router for all HTTP endpoints of a placement process.
pub(crate) fn router(
    leader_loop: &Arc<LeaderLoop>,
    node: &NodeHandle<Machine>,
    server: &Server,
    probes: &Probes,
    leader: LeaderProxy,
) -> Router {
    let mut registry = Registry::default();
    scrape::register(&mut registry, node);
    server.register(&mut registry);
    registry.register_collector(Box::new(Metrics {
        leader_loop: Arc::clone(leader_loop),
    }));
    pages::router(Arc::new(registry))
        .merge(probes.router())
        .merge(dashboard::router(leader.clone()))
        .merge(regions::router(leader))
}

/// Returns whether the member has a leader and has caught up, at a version at which it serves.
pub(crate) fn health(leader_loop: &LeaderLoop, readiness: Readiness) -> Health {
    // This also stops a rolling restart at its first member.
    if let Some(reason) = leader_loop.why_unraised() {
        return Health::unhealthy(reason);
    }
    let known_leader = leader_loop.group().known_leader();
    let region = leader_loop.group().region().unwrap_or_default();
    let own = region.peer(leader_loop.member().id);
    let is_voter = own.is_some_and(|it| it.role != tinykv_replica::PeerRole::Learner);
    let (healthy, message) = match (leader_loop.presumed_leadership(), known_leader.leader) {
        (Some(leadership), _) => {
            let coordinator = leadership.coordinator();
            let full = coordinator.view().stores_out_of_space();
            let full = full.map(|store| {
                let StoreRecord { id, address, .. } = &store.record;
                format!("; store {id} ({address}) has no space on its disk")
            });
            let full: String = full.take(LISTED_STORES_MAX).collect();
            (true, format!("this member leads the placement group{full}"))
        }
        (None, Some(_)) if readiness != Readiness::Ready => (false, readiness.to_string()),
        (None, Some(_)) if !is_voter => (false, "this member does not vote yet".to_owned()),
        (None, Some(leader)) if !known_leader.leads => {
            (true, format!("member {leader} leads the placement group"))
        }
        (None, _) => (false, "the placement group has no leader now".to_owned()),
    };
    Health { healthy, message }
}

/// Metrics that are computed at scrape time.
struct Metrics {
    leader_loop: Arc<LeaderLoop>,
}

impl std::fmt::Debug for Metrics {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Metrics").finish_non_exhaustive()
    }
}

impl Collector for Metrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), std::fmt::Error> {
        let mut gauge = |name: &str, help: &str, value: u64| {
            let gauge = ConstGauge::new(value);
            let metric = encoder.encode_descriptor(name, help, None, gauge.metric_type())?;
            gauge.encode(metric)
        };
        let group = self.leader_loop.group();
        let known_leader = group.known_leader();
        let leadership = self.leader_loop.presumed_leadership();
        gauge(
            "tinykv_placement_term",
            "Latest Raft term of the placement group.",
            known_leader.term.0,
        )?;
        gauge(
            "tinykv_placement_leads",
            "1 while this member leads the placement group.",
            u64::from(leadership.is_some()),
        )?;
        let Some(leadership) = leadership else {
            return Ok(());
        };
        let (now, time_ms) = (group.now(), group.time_ms());
        let state = group.state().read();
        let coordinator = leadership.coordinator();
        let view = coordinator.view();
        let settings = state.settings();
        let up = count_stores(view, settings, now, StoreState::Up);
        let down = count_stores(view, settings, now, StoreState::Down);
        for (name, help, value) in [
            (
                "tinykv_placement_regions",
                "Regions of the cluster.",
                view.regions.len(),
            ),
            (
                "tinykv_placement_stores",
                "Stores that joined.",
                view.stores.len(),
            ),
            (
                "tinykv_placement_stores_up",
                "Stores with a recent heartbeat.",
                up,
            ),
            (
                "tinykv_placement_stores_out_of_space",
                "Stores whose disk has no room for writes.",
                view.stores_out_of_space().count(),
            ),
            (
                "tinykv_placement_stores_out_of_region_memory",
                "Stores whose regions take over 95 % of their share of the memory.",
                view.stores_out_of_region_memory().count(),
            ),
            (
                "tinykv_placement_stores_down",
                "Stores silent beyond down_after_ms.",
                down,
            ),
            (
                "tinykv_placement_stores_refused",
                "Stores whose registration was refused in the last ten minutes.",
                refused_stores(&coordinator, now).len(),
            ),
            (
                "tinykv_placement_operators",
                "Running operators.",
                view.operators.len(),
            ),
        ] {
            gauge(name, help, value as u64)?;
        }
        encode_regions(&mut gauge, view, settings, now)?;
        encode_redundancy(&mut gauge, view, settings)?;
        let wall_ms = group.wall_clock().as_millis() as u64;
        encode_backups(&mut gauge, &state, time_ms, wall_ms)?;
        let delays = leadership
            .collection
            .lock()
            .delays(&state, view, time_ms, now);
        encode_collection(&mut encoder, state.history().safe_point, delays)?;
        prefixes::encode(&mut encoder, view, now)?;
        encode_network(&mut encoder, view, settings)
    }
}

fn encode_regions(
    gauge: &mut impl FnMut(&str, &str, u64) -> std::fmt::Result,
    view: &ClusterModel,
    settings: &Settings,
    now: std::time::Duration,
) -> std::fmt::Result {
    let (complete, health) = count_regions(view, settings, now);
    gauge(
        "tinykv_placement_regions_complete",
        "Regions with all their wanted replicas, caught up.",
        complete,
    )?;
    gauge(
        "tinykv_placement_regions_degraded",
        "Regions that serve with fewer replicas.",
        health.degraded,
    )?;
    gauge(
        "tinykv_placement_regions_unavailable",
        "Regions that lack a majority, a leader or space for writes.",
        health.unavailable,
    )
}

fn encode_redundancy(
    gauge: &mut impl FnMut(&str, &str, u64) -> std::fmt::Result,
    view: &ClusterModel,
    settings: &Settings,
) -> std::fmt::Result {
    gauge(
        "tinykv_placement_replicas_without_store",
        "Replicas that each region lacks, because there are fewer stores than replica_count.",
        u64::from(settings.replica_count.saturating_sub(view.replicas_wanted)),
    )?;
    let hosts = hosts_with_majorities(view, settings);
    gauge(
        "tinykv_placement_regions_on_one_host",
        "Replicated regions that have their majority on one of several hosts.",
        hosts.iter().map(|it| it.majorities).sum(),
    )
}

fn encode_collection(
    encoder: &mut DescriptorEncoder<'_>,
    safe_point: u64,
    delays: Vec<(String, u64)>,
) -> Result<(), std::fmt::Error> {
    let gauge = ConstGauge::new(physical_ms(safe_point) / 1000);
    gauge.encode(encoder.encode_descriptor(
        "tinykv_placement_safe_point_timestamp_seconds",
        "Time of the safe point, before which old versions may be removed; 0: none.",
        None,
        gauge.metric_type(),
    )?)?;
    scrape::encode_labelled_gauge(
        encoder,
        "tinykv_placement_gc_held_seconds",
        "History that a holder keeps beyond gc_life_ms.",
        "holder",
        delays
            .into_iter()
            .map(|(holder, ms)| (holder, ms as f64 / 1e3)),
    )
}

fn encode_network(
    encoder: &mut DescriptorEncoder<'_>,
    view: &ClusterModel,
    settings: &Settings,
) -> Result<(), std::fmt::Error> {
    let lags = lag_bytes(view)
        .into_iter()
        .map(|(store, bytes)| (store.to_string(), bytes as f64));
    scrape::encode_labelled_gauge(
        encoder,
        "tinykv_placement_lag_bytes",
        "Committed log that a store's replicas lack.",
        "store",
        lags,
    )?;
    let zones = zones(view, settings)
        .into_iter()
        .map(|it| (it.name, it.majorities as f64));
    scrape::encode_labelled_gauge(
        encoder,
        "tinykv_placement_zone_majorities",
        "Regions that stop if a zone is lost.",
        "zone",
        zones,
    )
}

fn encode_backups(
    gauge: &mut impl FnMut(&str, &str, u64) -> std::fmt::Result,
    state: &State,
    time_ms: u64,
    wall_ms: u64,
) -> std::fmt::Result {
    let archive = ArchiveSummary::new(&archive::record(state), time_ms, wall_ms);
    gauge(
        "tinykv_archive_cut_timestamp_seconds",
        "Time up to which writes are archived, or replayed by a standby; 0: none.",
        archive.as_ref().and_then(|it| it.cut_ms).unwrap_or(0) / 1000,
    )?;
    gauge(
        "tinykv_archive_failing",
        "Whether the archive or standby has a lasting problem.",
        u64::from(archive.is_some_and(|it| it.error.is_some())),
    )?;
    // The alerts about backups do not apply while the schedule is paused.
    if archive::refuses_clients(state) {
        return Ok(());
    }
    let backups = state.backups();
    gauge(
        "tinykv_backup_interval_seconds",
        "Interval of scheduled backups; 0: none.",
        backups.every_ms / 1000,
    )?;
    gauge(
        "tinykv_backup_completed_timestamp_seconds",
        "Time of the newest whole backup; 0: none.",
        backups.completed_ms / 1000,
    )?;
    gauge(
        "tinykv_backup_verified_timestamp_seconds",
        "Time of the newest verified backup; 0: none.",
        backups.verified_ms / 1000,
    )?;
    gauge(
        "tinykv_backup_failed",
        "Whether there is a schedule, and the last backup failed or was found damaged.",
        u64::from(!backups.url.is_empty() && !backups.error.is_empty()),
    )
}
