//! Resolves expired transactional locks in watched regions.
//!
//! Elsewhere, the locks of a dead client stay until a reader meets them. Here they would hide committed
//! changes from watchers, and hold back resolved timestamps.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use tinykv_command::journal::{Family, Span};
use tinykv_machine::journal::{self, current};
use tinykv_machine::probe;
use tinykv_node::regions::directory::RegionEntry;
use tinykv_transaction::Timestamp;

use super::upkeep::interval;
use crate::context::StoreContext;
use crate::context::background::published_state;
use crate::mvcc::errors::lock_info;
use crate::mvcc::gc::{by_transaction, resolve_locks};

/// Maximum number of locks of one region that are resolved concurrently.
const LOCKS_AT_ONCE: usize = 64;

/// Maximum number of regions that are swept concurrently.
const REGIONS_AT_ONCE: usize = 8;

/// Sweeps the watched regions that this store leads until it stops.
pub(crate) async fn run(context: StoreContext) {
    let watched_keys = |entry: &Arc<RegionEntry>| {
        let view = entry.view();
        let is_watched = view.leads && published_state(entry).is_watched(Family::Transactional);
        journal::span(
            Family::Transactional,
            &view.state.as_ref().filter(|_| is_watched)?.region,
        )
    };
    let rounds = async {
        loop {
            context.platform.sleep(interval(&context)).await;
            let spans: Vec<Span> = context
                .platform
                .directory()
                .needing_upkeep()
                .iter()
                .filter_map(watched_keys)
                .collect();
            let sweeps = stream::iter(spans).map(|span| sweep(&context, span));
            // A failed sweep is repeated in the next round.
            sweeps.buffer_unordered(REGIONS_AT_ONCE).count().await;
        }
    };
    tokio::select! {
        biased;
        () = context.stop.requested() => {}
        () = rounds => {}
    }
}

/// Resolves the expired locks of a range. Returns `None` if it cannot be read, or placement does not respond.
async fn sweep(context: &StoreContext, mut span: Span) -> Option<()> {
    let platform = &context.platform;
    // The transactions that are still open, or whose primary key is unavailable.
    let mut undecided = BTreeSet::new();
    while !span.is_empty() {
        let time = Timestamp::new(context.clock.at(platform.now()).0, 0);
        let (lsm, rest, skipped) = (platform.lsm().clone(), span.clone(), undecided.clone());
        let find = move || {
            let mut expired = Vec::new();
            let visited = current::for_each_write_lock(&lsm.snapshot(), &rest, |key, lock| {
                if lock.is_expired(time) && !skipped.contains(&lock.start.0) {
                    expired.push(lock_info(&Bytes::copy_from_slice(key), &lock));
                }
                expired.len() < LOCKS_AT_ONCE
            });
            visited.map(|()| expired)
        };
        let expired = platform.on_pool(find).await.ok()?.ok()?;
        let Some(last) = expired.last() else { break };
        span.start = [&last.key[..], &[0]].concat().into();
        let now = platform.timestamp().await.ok()?;
        let resolutions = by_transaction(expired).map(|locks| async move {
            (
                locks[0].lock_version,
                resolve_locks(platform.as_ref(), locks, now).await,
            )
        });
        for (start, resolved) in futures::future::join_all(resolutions).await {
            match resolved {
                Some(()) => probe::hit("watched_lock_resolved"),
                None => drop(undecided.insert(start)),
            }
        }
    }
    Some(())
}
