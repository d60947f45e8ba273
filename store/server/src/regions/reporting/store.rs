//! The heartbeat of the store.

use std::time::Duration;

use tinykv_command::value::PlacementTime;
use tinykv_node::metrics::slowness::Slowness;
use tinykv_node::transport::Unreachable;
use tinykv_process::version::CLUSTER_VERSION_MAX;
use tinykv_proto::pdpb::{self, ErrorType};
use tinykv_raft::GroupId;
use tinykv_replica::StoreId;

use super::flows::{FlowBaseline, Interval};
use super::recreation::Recreations;
use super::timer_delay::TimerDelays;
use super::tombstones::{self, RegistrationKeeper, TombstoneCursor};
use super::{rebuild, version};
use crate::context::background::task_failure;
use crate::context::cluster::FullStores;
use crate::context::placement::{CallError, directory_failure};
use crate::context::platform::Platform;
use crate::regions::RegionsContext;
use crate::regions::load_split::watch::Thresholds;

/// Interval between heartbeats, unless placement requests another.
const INTERVAL: Duration = Duration::from_secs(1);
/// The shortest interval placement may ask for.
const INTERVAL_MIN: Duration = Duration::from_millis(100);

/// Maximum number of unreachable stores reported in one heartbeat.
const UNREACHABLE_MAX: usize = 32;

/// Sends heartbeats until the store stops. The last one announces the shutdown.
///
/// Besides its statistics, a heartbeat carries this store's split thresholds, so that placement
/// does not merge regions that would be split again. It also carries the memory that its
/// regions may take.
pub(crate) async fn run(
    context: RegionsContext,
    split_size: u64,
    by_load: Thresholds,
    region_memory_bytes_max: u64,
) {
    let platform = context.platform.as_ref();
    let started = platform.env().wall_clock();
    let mut interval = INTERVAL.min(context.intervals.store_heartbeat_max);
    let mut baseline = FlowBaseline::default();
    let (mut slowness, mut delays) = (Slowness::default(), TimerDelays::default());
    let mut turn = TombstoneCursor::default();
    let mut registrations = RegistrationKeeper::new(&context);
    let mut recreations = Recreations::default();
    let mut wants_presence = false;
    loop {
        let (flow, now) = (context.flows.total(), platform.now());
        let told = baseline.unreported(flow, now);
        let mut stats = stats(&context, started, told);
        stats.slow_score = slowness.update(platform.latencies(), now);
        let removed = platform.tombstones(turn.last_reported(), tombstones::REPORTED_MAX);
        let removed = removed.await;
        turn.advance(&removed);
        let presence = if wants_presence {
            platform.peer_digest().await.map(|presence| presence.0)
        } else {
            None
        };
        let vacancies = recreations.vacate(&context).await;
        let heartbeat = pdpb::StoreHeartbeatRequest {
            vacated_region_ids: vacancies.vacated,
            occupied_region_ids: vacancies.occupied,
            header: None,
            stats: Some(stats),
            unreachable_stores: unreachable_to_proto(platform.unreachable_stores()),
            region_split_size: split_size,
            region_split_qps: by_load.requests_per_s,
            region_split_flow: by_load.bytes_per_s,
            is_out_of_space: platform.is_out_of_space(),
            disk_bytes: platform.env().total_space(&context.data_dir).unwrap_or(0),
            maintenance_failure: platform.maintenance_failure().unwrap_or_default(),
            stalled_ms: platform.stalled_for().map(|time| time.as_millis() as u64),
            tombstones: tombstones::to_proto(&removed),
            presence,
            state_revision: context.cluster.state_copy.mark().revision,
            wants_registrations: !registrations.has_received,
            cluster_version_max: CLUSTER_VERSION_MAX,
            cluster_version_required: context.cluster.persisted_metadata().versions().required,
            time_ms: context.clock.at(now).0,
            cleared: context.cluster.resolved_locally().0,
            read_from_ms: context.long_reads.earliest_ms(now),
            feeds: context.feeds.stats(),
            network: platform.network(),
            integrity: Some(context.integrity.stats(&context)),
            task_failure: task_failure(&context).unwrap_or_default(),
            space: Some(space_stats(platform)),
            timer_delay_us: Some(delays.median_us()),
            follower_reads: context.flows.take_follower_reads(),
            cpu: *context.cpu_use.lock(),
            snapshot_bytes: platform.stats().snapshot_bytes,
            raised_fence: context.cluster.role.raised_fence(),
            region_memory_bytes_max,
        };
        let answer = platform.store_heartbeat(heartbeat).await;
        if answer.is_ok() && (told.is_some() || baseline.is_new()) {
            baseline.mark_reported(flow, now);
        }
        let requested = answer.iter().flat_map(|it| &it.verify_region_ids);
        context
            .integrity
            .on_heartbeat(&context, requested.copied().map(GroupId).collect());
        context.cluster.set_placement_responds(answer.is_ok());

        context
            .cluster
            .set_full_stores(full_stores(answer.as_ref().ok()));
        match answer {
            Ok(answer) => {
                wants_presence = answer.wants_presence;
                registrations.on_response(&context, &answer);
                recreations.on_response(&context, &answer.recreations);
                interval = on_response(&context, &answer);
                if version::adopt(&context, &answer).await {
                    interval = INTERVAL_MIN;
                }
            }
            Err(error) if is_fatal(&error) => {
                let failure = directory_failure(error, &context.data_dir);
                context.fatal.report(failure);
                return;
            }
            Err(error) if is_unregistered(&error) => context.register_again().await,
            Err(error @ CallError::OtherCluster { .. }) => tracing::warn!("{error}"),
            Err(error) => tracing::debug!("the store's heartbeat failed: {error}"),
        }
        if context.stop.is_requested() {
            return;
        }
        tokio::select! {
            biased;
            () = context.stop.requested() => {}
            () = delays.sleep(platform, interval) => {}
        }
    }
}

/// Returns the stores that placement reports as full. Without an answer the list is forgotten, because it
/// would refuse writes for as long as placement is down.
fn full_stores(answer: Option<&pdpb::StoreHeartbeatResponse>) -> FullStores {
    let ids = |ids: &[u64]| ids.iter().copied().map(StoreId).collect();
    answer.map_or_else(FullStores::default, |it| FullStores {
        all: ids(&it.full_store_ids),
        cramped: ids(&it.cramped_store_ids),
    })
}

/// Converts unreachable stores for a heartbeat, longest outage first.
fn unreachable_to_proto(mut stores: Vec<Unreachable>) -> Vec<pdpb::UnreachableStore> {
    stores.sort_by_key(|it| std::cmp::Reverse(it.duration));
    let told = stores.into_iter().take(UNREACHABLE_MAX);
    let told = told.map(|it| pdpb::UnreachableStore {
        store_id: it.store.0,
        address: it.address,
        for_ms: u64::try_from(it.duration.as_millis()).unwrap_or(u64::MAX),
        reason: it.reason,
    });
    told.collect()
}

/// Returns whether an error means that this process must stop: it runs on a copy of a directory
/// that has since been started elsewhere, or it was removed from the cluster (D9).
fn is_fatal(error: &CallError) -> bool {
    match error {
        CallError::Refused { kind, .. } => {
            matches!(kind, ErrorType::Unknown | ErrorType::StoreTombstone)
        }
        _ => false,
    }
}

fn is_unregistered(error: &CallError) -> bool {
    matches!(error, CallError::Refused { kind, .. } if *kind == ErrorType::EntryNotFound)
}

/// Applies a heartbeat response, and returns the time until the next heartbeat.
fn on_response(context: &RegionsContext, answer: &pdpb::StoreHeartbeatResponse) -> Duration {
    rebuild::keep_state_copy(context, answer);
    let time = PlacementTime(answer.time_ms);
    context.clock.observe(time, context.platform.now());
    context.feeds.set_limits(answer.feeds.as_ref());
    context.cluster.set_has_archive(answer.has_archive);
    let role = answer.role.clone().unwrap_or_default();
    context.cluster.role.on_response(role);
    context
        .cluster
        .set_backup_cpu_percent(answer.backup_cpu_percent);
    context.split_requests.replace(&answer.load_splits);
    if answer.move_bytes_per_s > 0 {
        context.platform.limit_snapshots(answer.move_bytes_per_s);
    }
    let before = context.cluster.wanted_replicas();
    context.cluster.set_wanted_replicas(answer.wanted_replicas);
    if context.cluster.wanted_replicas() != before {
        // Regions that wait for their replica count may have reached it.
        for entry in context.platform.directory().all() {
            context.changed_regions.mark_changed(entry.group());
        }
    }
    context
        .cluster
        .set_gc_watermarks(answer.safe_point, answer.cleared);
    let interval = match answer.interval_ms {
        0 => INTERVAL,
        ms => Duration::from_millis(u64::from(ms)),
    };
    interval.clamp(INTERVAL_MIN, context.intervals.store_heartbeat_max)
}

fn space_stats(platform: &dyn Platform) -> pdpb::SpaceStats {
    let engine = platform.engine();
    pdpb::SpaceStats {
        garbage_bytes: engine.lsm().garbage_bytes(),
        log_bytes: engine.log_reader().file_bytes() + engine.spill().bytes(),
        reserve_bytes: platform.disk().reserve_bytes,
        no_space_errors: platform.no_space_errors(),
        lacks_room: platform.disk().lacks_room,
    }
}

fn stats(context: &RegionsContext, started: Duration, told: Option<Interval>) -> pdpb::StoreStats {
    let platform = context.platform.as_ref();
    let statistics = platform.lsm().statistics();
    let in_tables: u64 = statistics.levels.iter().map(|level| level.bytes).sum();
    let used = in_tables + platform.lsm().live_in_memory(b"", b"").bytes;
    let available = platform
        .env()
        .available_space(&context.data_dir)
        .unwrap_or_else(|error| {
            tracing::debug!("cannot determine the free space: {error}");
            0
        })
        .saturating_add(platform.disk().held_bytes);
    let flow = told.map(|told| told.flow).unwrap_or_default();
    let count = u32::try_from(platform.directory().count()).unwrap_or(u32::MAX);
    pdpb::StoreStats {
        store_id: context.store.0,
        capacity: used + available,
        available,
        used_size: used,
        region_count: count,
        start_time: u32::try_from(started.as_secs()).unwrap_or(u32::MAX),
        is_busy: platform.disk_is_low(),
        bytes_written: flow.bytes_written,
        keys_written: flow.keys_written,
        bytes_read: flow.bytes_read,
        keys_read: flow.keys_read,
        interval: told.map(|told| told.to_proto(platform.env().wall_clock())),
        damaged_regions_id: context.changed_regions.damaged(),
        is_stopping: context.stop.is_requested(),
        ..pdpb::StoreStats::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_fatal_heartbeat_errors_stop_the_store() {
        let refused = |kind| CallError::Refused {
            kind,
            message: String::new(),
        };
        assert!(is_fatal(&refused(ErrorType::Unknown)));
        assert!(is_fatal(&refused(ErrorType::StoreTombstone)));
        // The store keeps serving if placement has lost its state or does not know the store yet.
        assert!(!is_fatal(&refused(ErrorType::EntryNotFound)));
        assert!(!is_fatal(&refused(ErrorType::NotBootstrapped)));
        assert!(!is_fatal(&CallError::Unreachable {
            addresses: String::new(),
            reason: String::new(),
        }));
    }
}
