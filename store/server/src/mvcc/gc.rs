//! Garbage collection of old versions of transactional keys.
//!
//! Placement sets the *safe point*, before which history may be removed. Collection then proceeds
//! in three steps:
//!
//! 1. The store that leads the first region scans all regions for locks of transactions that began
//!    before the safe point, checks their status at their primary keys, and resolves them.
//!    Transactions that are still open are rolled back, since their reads could no longer be served
//!    either. Once no such lock is left, the store reports this to placement.
//! 2. Placement notifies all stores that the history is *cleared*. Each store raises the safe point
//!    of the regions it leads through their logs, so that all replicas treat the same records as
//!    removed.
//! 3. Compactions drop those records. Long values are stored separately and are removed by a
//!    command.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::Operation;
use tinykv_keys::engine::{self, Kind};
use tinykv_lsm::{Lsm, LsmError};
use tinykv_machine::space;
use tinykv_node::regions::directory::RegionEntry;
use tinykv_proto::kvrpcpb as pb;
use tinykv_raft::GroupId;
use tinykv_replica::Region;
use tinykv_transaction::Timestamp;
use tinykv_transaction::record::Gone;

use super::commands::LOCKS_PAGE;
use crate::context::StoreContext;
use crate::context::background::{forget_unled, published_state};
use crate::context::background::{leads_first_region, propose, read_region};
use crate::context::platform::{Platform, RegionAnswer, RegionCall};
use crate::context::task_failures::Task;

/// Maximum number of locks scanned in one call.
const LOCKS_AT_ONCE: u32 = 256;

/// Maximum number of long values that one command removes.
const BODIES_AT_ONCE: usize = 256;

/// Timeout for one call or command.
const TIME_MAX: Duration = Duration::from_secs(10);

/// Collects garbage periodically until the store stops.
pub(crate) async fn run(context: StoreContext) {
    let platform = context.platform.as_ref();
    // The regions that are collected, each with the safe point and its applied index at that time.
    let (mut collected, mut last) = (BTreeMap::new(), GroupId(0));
    while !context.stop.is_requested() {
        tokio::select! {
            biased;
            () = context.stop.requested() => return,
            () = platform.sleep(context.intervals.gc) => {}
        }
        let (safe_point, cleared) = context.cluster.gc_watermarks();
        if safe_point > cleared.max(context.cluster.resolved_locally())
            && leads_first_region(platform)
        {
            // A failure is retried in the next round.
            if end_transactions(platform, safe_point).await.is_some() {
                context.cluster.set_resolved_locally(safe_point);
            }
        }
        if cleared > Timestamp::ZERO {
            forget_unled(platform, &mut collected);
            for entry in platform.directory().round_of_led(last) {
                last = entry.group();
                let mark = (cleared, platform.engine().applied(last));
                if collected.get(&last) != Some(&mark)
                    && collect(&context, &entry, cleared).await.is_some()
                {
                    collected.insert(last, mark);
                }
            }
        }
    }
}

/// Resolves all transactions that began before the safe point. Returns `None` if some remain.
async fn end_transactions(platform: &dyn Platform, safe_point: Timestamp) -> Option<()> {
    let mut start_key = Bytes::new();
    loop {
        let call = RegionCall::ScanLock(pb::ScanLockRequest {
            max_version: safe_point.0,
            start_key: start_key.clone(),
            limit: LOCKS_AT_ONCE,
            bytes_max: LOCKS_PAGE.bytes as u32,
            ..pb::ScanLockRequest::default()
        });
        let answer = call_leader(platform, &start_key, call).await?;
        let RegionAnswer::ScanLock(found) = answer else {
            return None;
        };
        if found.error.is_some() {
            return None;
        }
        for locks in by_transaction(found.locks) {
            resolve_locks(platform, locks, Timestamp::MAX).await?;
        }
        // Resume at the key that the region returns, because placement may not yet know of a split.
        if found.resume_key.is_empty() {
            return Some(());
        }
        start_key = found.resume_key;
    }
}

/// Groups the locks that one command can resolve.
pub(crate) fn by_transaction(locks: Vec<pb::LockInfo>) -> impl Iterator<Item = Vec<pb::LockInfo>> {
    let mut groups = BTreeMap::<_, Vec<_>>::new();
    for lock in locks {
        let is_reserved = lock.lock_type() == pb::Op::PessimisticLock;
        groups
            .entry((lock.lock_version, lock.primary_lock.clone(), is_reserved))
            .or_default()
            .push(lock);
    }
    groups.into_values()
}

/// Resolves a [group](by_transaction) of locks in one region, and rolls their transaction back if that has
/// expired at `now`. Returns `None` if a lock may remain.
pub(crate) async fn resolve_locks(
    platform: &dyn Platform,
    locks: Vec<pb::LockInfo>,
    now: Timestamp,
) -> Option<()> {
    let lock = locks.first()?;
    let is_reserved = lock.lock_type() == pb::Op::PessimisticLock;
    let call = RegionCall::CheckTxnStatus(pb::CheckTxnStatusRequest {
        primary_key: lock.primary_lock.clone(),
        lock_ts: lock.lock_version,
        current_ts: now.0,
        rollback_if_not_exist: true,
        verify_is_primary: true,
        ..pb::CheckTxnStatusRequest::default()
    });
    let RegionAnswer::CheckTxnStatus(status) =
        call_leader(platform, &lock.primary_lock, call).await?
    else {
        return None;
    };
    let (key, start_version) = (lock.key.clone(), lock.lock_version);
    let keys = locks.iter().map(|it| it.key.clone()).collect();
    let call = match is_reserved {
        true => RegionCall::PessimisticRollback(pb::PessimisticRollbackRequest {
            start_version,
            for_update_ts: locks.iter().map(|it| it.lock_for_update_ts).max()?,
            keys,
            ..pb::PessimisticRollbackRequest::default()
        }),
        false if status.error.is_some() || status.lock_ttl > 0 => return None,
        false => RegionCall::ResolveLock(pb::ResolveLockRequest {
            start_version,
            commit_version: status.commit_version,
            keys,
            ..pb::ResolveLockRequest::default()
        }),
    };
    let is_resolved = match call_leader(platform, &key, call).await? {
        RegionAnswer::ResolveLock(answer) => answer.error.is_none(),
        RegionAnswer::PessimisticRollback(answer) => answer.errors.is_empty(),
        _ => false,
    };
    is_resolved.then_some(())
}

async fn call_leader(
    platform: &dyn Platform,
    key: &Bytes,
    call: RegionCall,
) -> Option<RegionAnswer> {
    let deadline = platform.env().now() + TIME_MAX;
    platform.call_leader(key.clone(), call, deadline).await
}

/// Collects the garbage older than `cleared` in a region. Returns `None` if this store does not lead it,
/// or if a step fails.
async fn collect(context: &StoreContext, entry: &RegionEntry, cleared: Timestamp) -> Option<()> {
    let (view, task) = (entry.view(), Task::VersionCollection);
    let region = &view.state.as_ref().filter(|_| view.leads)?.region;
    if !read_region(context, task, region, has_versions).await? {
        return Some(());
    }
    if published_state(entry).safe_point < cleared {
        propose(context, task, region, Operation::RaiseSafePoint(cleared))
            .await
            .then_some(())?;
    }
    let mut from = Bytes::new();
    loop {
        let find = move |lsm: &Lsm, region: &Region| replaced_bodies(lsm, region, &from, cleared);
        let gone = read_region(context, task, region, find).await?;
        let Some(last) = gone.last() else {
            return Some(());
        };
        from = [&last[..], &[0]].concat().into();
        propose(context, task, region, Operation::DropBodies(gone))
            .await
            .then_some(())?;
    }
}

/// Returns whether a region has transactional keys, rollback records or obsolete long values.
fn has_versions(lsm: &Lsm, region: &Region) -> Result<bool, LsmError> {
    let snapshot = lsm.snapshot();
    for kind in [Kind::Newest, Kind::Past, Kind::Gone] {
        if let Some(range) = engine::region_range(kind, &space::bounds(region))
            && snapshot.iter(&range.start, &range.end)?.next()?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the keys of the records that mark a region's long values as obsolete at `cleared`.
fn replaced_bodies(
    lsm: &Lsm,
    region: &Region,
    from: &[u8],
    cleared: Timestamp,
) -> Result<Vec<Bytes>, LsmError> {
    let mut found = Vec::new();
    if let Some(range) = engine::region_range(Kind::Gone, &space::bounds(region)) {
        let mut iter = lsm.snapshot().iter(from.max(&range.start), &range.end)?;
        while found.len() < BODIES_AT_ONCE && iter.next()? {
            if Gone::decode(&iter.value()).is_ok_and(|gone| gone.until <= cleared) {
                found.push(Bytes::copy_from_slice(iter.key()));
            }
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use tinykv_env::OsEnv;
    use tinykv_lsm::{LsmOptions, WriteBatch};

    use super::*;

    /// Compactions drop versions without regard to the long values that await their removal.
    #[test]
    fn a_region_with_only_obsolete_long_values_is_collected() {
        let dir = tempfile::tempdir().expect("a directory");
        let lsm = Lsm::open(OsEnv::shared(), dir.path(), LsmOptions::default()).expect("a tree");
        let region = Region::default();
        assert!(!has_versions(&lsm, &region).expect("read"));

        let key = [&Kind::Gone.range().start[..], b"key"].concat();
        lsm.write(WriteBatch::new().put(key, "")).expect("written");
        assert!(has_versions(&lsm, &region).expect("read"));
    }
}
