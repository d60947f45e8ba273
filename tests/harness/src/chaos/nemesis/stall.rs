//! Makes a leader's disk hang or slow down (A2). This nemesis only reports the recovery times; the
//! simulator asserts their limits.

use std::time::Duration;

use tinykv_proto::placement::RegionStatus;
use tokio::time::{Instant, interval};

use super::FaultContext;
use super::injection::Injection;
use crate::chaos::load::{PARTS, probe_key};
use crate::health::{leading_member, store_of};

/// The run fails if the cluster has not routed around the faulty disk within this time.
const TIME_MAX: Duration = Duration::from_mins(1);

/// Duration of an fsync on a slow disk. A write that avoids the disk takes less time.
const SLOW_SYNC_TIME: Duration = Duration::from_millis(400);

/// Report key for the longest time until writes succeeded again, in milliseconds.
pub(super) const HUNG_RECOVERY_KEY: &str = "writes_resumed_after_ms_max";

/// Report key for the longest time until write latency was normal again, in milliseconds.
pub(super) const SLOW_RECOVERY_KEY: &str = "latency_normal_after_ms_max";

pub(super) async fn hang(scene: &mut FaultContext<'_>) -> Result<(), String> {
    inject(scene, 2 * TIME_MAX, HUNG_RECOVERY_KEY).await
}

pub(super) async fn slow_disk(scene: &mut FaultContext<'_>) -> Result<(), String> {
    inject(scene, SLOW_SYNC_TIME, SLOW_RECOVERY_KEY).await
}

async fn inject(
    scene: &mut FaultContext<'_>,
    delay: Duration,
    figure: &'static str,
) -> Result<(), String> {
    let Ok(before) = scene.fleet.fetch_overview().await else {
        return Ok(());
    };
    let (fleet, is_member) = (&*scene.fleet, scene.random.chance(4));
    let victim = if is_member {
        leading_member(&fleet.cluster, &before)
    } else {
        // Pick the leader of an active region. A store that leads only idle regions delays no
        // write, and has no reason to transfer leadership soon.
        let key = probe_key(scene.random.below(PARTS));
        let starts_before = |it: &&RegionStatus| {
            it.region
                .as_ref()
                .is_some_and(|it| it.start_key <= key.as_bytes())
        };
        let region = before.regions.iter().rfind(starts_before);
        region.and_then(|it| store_of(&fleet.cluster, &before, it.leader.as_ref()?.store_id))
    };
    let Some(victim) = victim else {
        return Ok(());
    };
    let client = fleet.cluster.placements().raw_client(SLOW_SYNC_TIME);
    let fault = format!("delay_enter={}", delay.as_micros());
    let injection = Injection::begin(fleet, victim, &fault)?;
    let (begun, mut look) = (Instant::now(), interval(Duration::from_millis(50)));
    loop {
        look.tick().await;
        let writes = (0..PARTS).map(|part| client.put(probe_key(part), "stall"));
        let are_quick = futures::future::join_all(writes)
            .await
            .iter()
            .all(Result::is_ok);
        let leads = fleet.fetch_overview().await.map(|now| {
            if is_member {
                leading_member(&fleet.cluster, &now).is_none_or(|it| it == victim)
            } else {
                now.regions
                    .iter()
                    .filter_map(|it| it.leader)
                    .any(|leader| store_of(&fleet.cluster, &now, leader.store_id) == Some(victim))
            }
        });
        if are_quick && leads == Ok(false) {
            break;
        }
        if begun.elapsed() > TIME_MAX {
            return Err(format!(
                "{TIME_MAX:?} after fsyncs of {victim:?} began to take {delay:?}: it leads: {leads:?}; \
                 writes are quick: {are_quick}"
            ));
        }
    }
    if is_member {
        scene.count("stalled_members_replaced", 1);
    } else {
        let longest = scene.fired.entry(figure).or_default();
        *longest = (*longest).max(begun.elapsed().as_millis() as u64);
    }
    scene.sleep_between(0, 3_000).await;
    drop(injection);
    Ok(())
}
