//! The RPC with which stores report lock waits and receive detected deadlocks.

use tinykv_proto::{pdpb, placement};
use tinykv_replica::StoreId;
use tonic::Status;

use super::stores::check_sender;
use super::{Service, error_header};
use crate::deadlocks::LockWait;

/// Maximum number of waits in one report. A store reports further ones after others have ended.
const WAITS_MAX: usize = 1_000;

impl Service {
    pub(super) async fn find_deadlocks(
        &self,
        message: placement::ReportLockWaitsRequest,
    ) -> Result<placement::ReportLockWaitsResponse, Status> {
        let leadership = self.require_leadership().await?;
        let header = self.header(message.header.as_ref())?;
        let refuse = |kind, sentence| {
            Ok(placement::ReportLockWaitsResponse {
                header: Some(error_header(header.clone(), kind, sentence)),
                deadlocks: Vec::new(),
            })
        };
        let (group, store) = (self.group(), StoreId(message.store_id));
        let sender = check_sender(&group.state().read(), message.header.as_ref(), store);
        if let Err((kind, sentence)) = sender {
            return refuse(kind, sentence);
        }
        if message.waits.len() > WAITS_MAX {
            let count = message.waits.len();
            let sentence =
                format!("{count} waits are too many for one report: {WAITS_MAX} at most");
            return refuse(pdpb::ErrorType::InvalidValue, sentence);
        }
        let waits = message.waits.into_iter().map(|wait| LockWait {
            waiter: wait.waiter,
            holder: wait.holder,
            key: wait.key,
        });
        let (waits, now) = (waits.collect(), group.now());
        let mut lock_waits = leadership.lock_waits.lock();
        let circles = lock_waits.on_report(store, waits, message.follows, now);
        drop(lock_waits);
        Ok(placement::ReportLockWaitsResponse {
            header: Some(header),
            deadlocks: circles.into_iter().map(deadlock_to_proto).collect(),
        })
    }
}

fn deadlock_to_proto(circle: Vec<LockWait>) -> placement::Deadlock {
    let waits = circle.into_iter().map(|wait| placement::LockWait {
        waiter: wait.waiter,
        holder: wait.holder,
        key: wait.key,
    });
    placement::Deadlock {
        waits: waits.collect(),
    }
}
