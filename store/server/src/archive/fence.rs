//! Looks for the fence of a promotion, and saves the cluster's role (B11).
//!
//! Each store does that itself. It needs neither placement, a region, the archive's keys, nor permission
//! to write. An archive that does not answer stops nothing (B9).

use std::sync::Arc;
use std::time::Duration;

use tinykv_archive::Fence;
use tinykv_backup::{Error, Location};
use tinykv_mutants::{Mutant, planted};

use crate::context::StoreContext;
use crate::context::cluster::ClusterState;

/// A search is abandoned after this many intervals, because a new request may find a way.
const INTERVALS_PER_SEARCH_MAX: u32 = 5;

/// Maximum delay of a store's start.
const FIRST_SEARCH_TIME_MAX: Duration = Duration::from_secs(2);

/// Searches once before a store serves, in case a standby was promoted while it was down.
pub(crate) async fn search_at_start(cluster: &ClusterState) {
    let search = search(cluster, &Location::open_without_keys);
    let _is_searched_again = tokio::time::timeout(FIRST_SEARCH_TIME_MAX, search).await;
}

/// Searches and saves until the store stops.
pub(crate) async fn run(context: StoreContext) {
    tokio::select! {
        biased;
        () = context.stop.requested() => {}
        () = keep_saving(&context) => {}
        () = keep_searching(&context) => {}
    }
}

async fn keep_searching(context: &StoreContext) {
    let (platform, interval) = (&context.platform, context.intervals.fence);
    let open = |url: &str| platform.backup_place_without_keys(url);
    let mut role = context.cluster.role.subscribe();
    while role
        .wait_for(|it| !it.is_fenced && !it.fence_secret.is_empty())
        .await
        .is_ok()
    {
        tokio::select! {
            biased;
            _ = search(&context.cluster, &open) => {}
            () = platform.sleep(INTERVALS_PER_SEARCH_MAX * interval) => {}
        }
        platform.sleep(interval).await;
    }
}

/// Stops the store if its fence is raised. The coordinator reports an archive that cannot be read.
async fn search(
    cluster: &ClusterState,
    open: &(dyn Fn(&str) -> Result<Location, Error> + Sync),
) -> Result<(), Error> {
    let role = cluster.role.subscribe().borrow().clone();
    if role.is_fenced || role.fence_secret.is_empty() {
        return Ok(());
    }
    let fence = Fence::new(open(&role.url)?, role.fence_secret.clone());
    if fence.is_raised().await? && !planted(Mutant::FenceNeedsCut) {
        tracing::warn!("a standby was promoted, so this store refuses clients from now on");
        cluster.role.on_fence_raised(&role.fence_secret);
    }
    Ok(())
}

async fn keep_saving(context: &StoreContext) {
    let mut role = context.cluster.role.subscribe();
    // The search at the start may have changed the role.
    if role.borrow().is_fenced {
        role.mark_changed();
    }
    while role.changed().await.is_ok() {
        if role.borrow().is_fenced && planted(Mutant::FenceForgotten) {
            continue;
        }
        let cluster = Arc::clone(&context.cluster);
        let saved = context.platform.on_pool(move || cluster.role.save()).await;
        if let Ok(Err(error)) = saved {
            tracing::debug!("the role of the cluster is not saved yet: {error}");
            context.platform.sleep(context.intervals.fence).await;
            role.mark_changed();
        }
    }
}
