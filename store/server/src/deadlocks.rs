//! Pessimistic transactions that wait for each other do so for ever, or until their clients lose patience.
//!
//! No store sees that alone, so each tells placement who waits there for whom: ten times a second while anybody waits,
//! and once more when nobody does. Placement says who has to give up. Without it, waits end by themselves after a
//! second.

use std::time::Duration;

use tinykv_proto::placement;
use tinykv_transaction::Timestamp;

use crate::lock_waits::LockWait;
use crate::reporting::Reporting;

/// Time between two reports.
const REPORT_INTERVAL: Duration = Duration::from_millis(100);

/// A wait is reported once it has lasted so long: most end sooner.
const WAIT_MIN: Duration = Duration::from_millis(50);

/// Waits in one report, as placement takes them.
const WAITS_MAX: usize = 1_000;

/// Has deadlocks ended until it is told to stop.
pub async fn run(reporting: Reporting) {
    let (platform, waits) = (reporting.platform.as_ref(), &reporting.lock_waits);
    // Whether placement has answered the last report, and whether that had any waits.
    let (mut follows, mut has_told) = (false, false);
    loop {
        if waits.is_empty() && !has_told {
            tokio::select! {
                biased;
                () = reporting.stop.requested() => return,
                () = waits.entered() => {}
            }
        }
        tokio::select! {
            biased;
            () = reporting.stop.requested() => return,
            () = platform.sleep(REPORT_INTERVAL) => {}
        }
        let lasting = waits.lasting(platform.now().saturating_sub(WAIT_MIN), WAITS_MAX);
        if lasting.is_empty() && !has_told {
            continue;
        }
        has_told = !lasting.is_empty();
        let report = placement::ReportLockWaitsRequest {
            header: None,
            store_id: reporting.store.0,
            follows,
            waits: lasting.iter().map(to_proto).collect(),
        };
        // After a failure the next report begins anew, with whatever member leads placement by then.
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
