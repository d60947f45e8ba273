//! Deadlock detection for pessimistic transactions, which would otherwise wait for each other until
//! their clients time out.
//!
//! No single store can see a deadlock, so each reports its lock waits to placement: ten times a
//! second while there are any, and once more after the last one ends. Placement decides which
//! transaction must abort. If placement is unavailable, waits time out after a second.

use std::time::Duration;

use tinykv_proto::placement;
use tinykv_transaction::Timestamp;

use super::MvccService;
use crate::context::StoreContext;
use crate::serve::lock_waits::LockWait;

/// Interval between two reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// Minimum age of a wait before it is reported. Most waits end sooner.
const WAIT_MIN: Duration = Duration::from_millis(50);

/// Maximum number of waits that placement accepts in one report.
const WAITS_MAX: usize = 1_000;

/// Maximum size of the keys in one report. Placement accepts requests of up to 4 MiB.
const KEY_BYTES_MAX: usize = 2 << 20;

/// Reports lock waits and breaks deadlocks until the store stops.
pub(crate) async fn run(context: StoreContext, mvcc: MvccService) {
    let (platform, waits) = (context.platform.as_ref(), &mvcc.state.lock_waits);
    // Whether placement answered the last report, and whether that report contained any waits.
    let (mut follows, mut has_told) = (false, false);
    loop {
        if waits.is_empty() && !has_told {
            tokio::select! {
                biased;
                () = context.stop.requested() => return,
                () = waits.waiter_added() => {}
            }
        }
        tokio::select! {
            biased;
            () = context.stop.requested() => return,
            () = platform.sleep(REPORT_INTERVAL) => {}
        }
        let lasting = waits.waiting_since(platform.now().saturating_sub(WAIT_MIN), WAITS_MAX);
        if lasting.is_empty() && !has_told {
            continue;
        }
        has_told = !lasting.is_empty();
        let mut key_bytes = 0;
        let fitting = lasting.iter().take_while(|wait| {
            key_bytes += wait.key.len();
            key_bytes <= KEY_BYTES_MAX
        });
        let report = placement::ReportLockWaitsRequest {
            header: None,
            store_id: context.store.0,
            follows,
            waits: fitting.map(to_proto).collect(),
        };
        // After a failure, the next report starts a new sequence with the current placement leader.
        let found = platform.report_lock_waits(report).await;
        follows = found.is_ok();
        for deadlock in found.unwrap_or_default() {
            let circle: Vec<LockWait> = deadlock.waits.into_iter().map(from_proto).collect();
            waits.on_deadlock(&circle);
        }
    }
}

fn to_proto(wait: &LockWait) -> placement::LockWait {
    placement::LockWait {
        waiter: wait.waiter.0,
        holder: wait.holder.0,
        key: wait.key.clone(),
    }
}

fn from_proto(wait: placement::LockWait) -> LockWait {
    LockWait {
        waiter: Timestamp(wait.waiter),
        holder: Timestamp(wait.holder),
        key: wait.key,
    }
}
