//! Moves peers and transfers leadership to any suitable store, concurrently with placement's own
//! scheduling.

use std::time::Duration;

use tinykv_proto::placement::OverviewResponse;
use tokio::time::{Instant, interval};

use super::Placements;
use super::health::overview;
use super::operator::{POLL_INTERVAL, move_peer, region_of, transfer_leader};

/// Timeout of one attempt, after which the stores are chosen again.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);

/// Transfers leadership of the region that contains a raw key to any follower. Returns the store id
/// of the previous leader.
///
/// # Errors
/// No follower became the leader in time.
pub async fn transfer_to_follower(
    placements: &Placements,
    key: &str,
    limit: Duration,
) -> Result<u64, String> {
    with_fresh_layout(placements, key, limit, async |layout| {
        let follower = layout.peers.iter().find(|store| **store != layout.leader);
        let follower = follower.ok_or("the region has no follower")?;
        transfer_leader(placements, key, *follower, ATTEMPT_TIMEOUT).await?;
        Ok(layout.leader)
    })
    .await
}

/// Moves a peer of the region that contains a raw key to a store without one. Moves the peer on
/// `preferred` if there is one, and the leader otherwise.
///
/// # Errors
/// No peer moved in time.
pub async fn move_to_free_store(
    placements: &Placements,
    key: &str,
    preferred: Option<u64>,
    limit: Duration,
) -> Result<(), String> {
    with_fresh_layout(placements, key, limit, async |layout| {
        let from = preferred.filter(|store| layout.peers.contains(store));
        let to = layout.free.ok_or("every store has a peer")?;
        move_peer(
            placements,
            key,
            from.unwrap_or(layout.leader),
            to,
            ATTEMPT_TIMEOUT,
        )
        .await
    })
    .await
}

/// The stores that host one region.
struct Layout {
    leader: u64,
    peers: Vec<u64>,
    /// A store that has no peer of the region.
    free: Option<u64>,
}

/// Retries `change` with the region's current layout until it succeeds or `limit` expires. Each
/// attempt fetches the layout again, because placement's own moves can permanently invalidate a
/// choice of stores.
async fn with_fresh_layout<T>(
    placements: &Placements,
    key: &str,
    limit: Duration,
    change: impl AsyncFn(Layout) -> Result<T, String>,
) -> Result<T, String> {
    let layout = |whole: OverviewResponse| {
        let status = region_of(&whole, key)?;
        let peers = status.region.as_ref()?.peers.iter();
        let peers: Vec<u64> = peers.map(|peer| peer.store_id).collect();
        let mut stores = whole
            .stores
            .iter()
            .filter_map(|it| Some(it.store.as_ref()?.id));
        Some(Layout {
            leader: status.leader?.store_id,
            free: stores.find(|store| !peers.contains(store)),
            peers,
        })
    };
    let (deadline, mut look) = (Instant::now() + limit, interval(POLL_INTERVAL));
    loop {
        look.tick().await;
        let changed = match overview(placements).await.and_then(layout) {
            Some(layout) => change(layout).await,
            None => Err(format!("the region of {key} has no leader")),
        };
        if changed.is_ok() || Instant::now() >= deadline {
            return changed;
        }
    }
}
