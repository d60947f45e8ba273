//! Makes a store's fsync fail (D4). The store must exit with code 74 and leave a marker file. After
//! it restarts, all of its replicas must be replaced (D6).

use std::collections::BTreeSet;
use std::time::Duration;

use tinykv_proto::placement::OverviewResponse;
use tokio::time::{Instant, interval, timeout};

use crate::Node;
use crate::chaos::fleet::{Fleet, STORES};

use super::FaultContext;
use super::injection::Injection;

/// Timeout for the store to exit. A store that takes writes reaches the failing fsync much sooner.
const EXIT_TIMEOUT: Duration = Duration::from_secs(40);
/// Timeout for replacing all replicas of a store.
const REPLACE_TIMEOUT: Duration = Duration::from_mins(2);
/// Interval between polls of the cluster's state.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The exit code after a failed fsync.
const FAILED_SYNC: i32 = 74;
/// The marker file that the store leaves in its data directory.
const MARKER: &str = "FSYNC-FAILED";

pub(super) async fn inject(scene: &mut FaultContext<'_>) -> Result<(), String> {
    let failed = |error: std::io::Error| error.to_string();
    let Ok(before) = scene.fleet.fetch_overview().await else {
        return Ok(());
    };
    let any = Node::Store(scene.random.below(STORES as u64) as usize);
    let leader = scene.fleet.leader_of_a_region(&before, scene.random);
    let node = leader.unwrap_or(any);
    let damaged = peers_on(scene.fleet, &before, node);
    let after = scene.random.between(1, 30);
    let injection = Injection::begin(scene.fleet, node, &format!("error=EIO:when={after}"))?;
    let code = wait_for_exit(scene.fleet, node).await?;
    drop(injection);
    if code != Some(FAILED_SYNC) {
        return Err(format!("{node:?} ended with {code:?} after a failed fsync"));
    }
    scene.count("ended_with_74", 1);
    let marker = scene.fleet.cluster.data_dir(node).join(MARKER);
    if !marker.exists() {
        return Err(format!("{node:?} left no {}", marker.display()));
    }
    scene.sleep_between(0, 1_000).await;
    scene.fleet.cluster.start(node).map_err(failed)?;
    wait_until_replaced(scene.fleet, node, &damaged).await?;
    scene.count("replicas_replaced", damaged.len() as u64);
    Ok(())
}

async fn wait_for_exit(fleet: &mut Fleet, node: Node) -> Result<Option<i32>, String> {
    match timeout(EXIT_TIMEOUT, fleet.cluster.wait_for_exit(node)).await {
        Ok(status) => status
            .map(|status| status.code())
            .map_err(|e| e.to_string()),
        Err(_) => Err(format!(
            "{node:?} went on for {EXIT_TIMEOUT:?} after an fsync that fails"
        )),
    }
}

/// Returns the ids of all peers on a store.
fn peers_on(fleet: &Fleet, whole: &OverviewResponse, node: Node) -> BTreeSet<u64> {
    let Node::Store(number) = node else {
        return BTreeSet::new();
    };
    let address = &fleet.cluster.stores()[number];
    let stores = whole
        .stores
        .iter()
        .filter_map(|status| status.store.as_ref());
    // A wiped or drained store is still listed with the address that its successor has.
    let ids: BTreeSet<u64> = stores
        .filter(|store| store.address == *address)
        .map(|store| store.id)
        .collect();
    peers(whole)
        .filter(|(_, store)| ids.contains(store))
        .map(|(peer, _)| peer)
        .collect()
}

/// Waits until none of the `damaged` peers belongs to a region and no peer on their store is
/// behind. A split in the meantime creates another damaged peer on that store, and the next strike
/// would cost its region the quorum.
async fn wait_until_replaced(
    fleet: &Fleet,
    node: Node,
    damaged: &BTreeSet<u64>,
) -> Result<(), String> {
    let mut look = interval(POLL_INTERVAL);
    let deadline = Instant::now() + REPLACE_TIMEOUT;
    let mut left = damaged.clone();
    while Instant::now() < deadline {
        look.tick().await;
        if let Ok(whole) = fleet.fetch_overview().await {
            let members: BTreeSet<u64> = peers(&whole).map(|(peer, _)| peer).collect();
            left = damaged.intersection(&members).copied().collect();
            let here = peers_on(fleet, &whole, node);
            let behind = whole.regions.iter().flat_map(|it| &it.pending_peers);
            left.extend(behind.map(|peer| peer.id).filter(|id| here.contains(id)));
            if left.is_empty() {
                return Ok(());
            }
        }
    }
    Err(format!(
        "damaged peers {left:?} were not replaced within {REPLACE_TIMEOUT:?}"
    ))
}

/// Returns the peer id and store id of every peer of every region.
fn peers(whole: &OverviewResponse) -> impl Iterator<Item = (u64, u64)> {
    let regions = whole
        .regions
        .iter()
        .filter_map(|status| status.region.as_ref());
    regions
        .flat_map(|region| &region.peers)
        .map(|peer| (peer.id, peer.store_id))
}
