//! The garbage collection safe point, and holds that keep it from advancing.

use std::time::Duration;

use tinykv_proto::pdpb;

use super::{Timestamp, TransactionClient, TransactionError};
use crate::error::Error;

/// The state of garbage collection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct History {
    /// The earliest timestamp at which snapshots can be read.
    pub safe_point: Timestamp,
    /// Stores may have removed the versions that were replaced before this timestamp.
    pub cleared: Timestamp,
    /// The holds, by name.
    pub holds: Vec<Hold>,
}

/// A hold that keeps the safe point from passing a timestamp.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hold {
    /// The hold's name.
    pub name: String,
    /// The timestamp that stays readable.
    pub at: Timestamp,
    /// Time until the hold expires.
    pub left: Duration,
}

impl TransactionClient {
    /// Keeps the snapshot at `at` readable for `time`, for example during a backup. Replaces any
    /// hold with the same name.
    ///
    /// # Errors
    /// Returns [`TransactionError::TooOld`] if the safe point has already passed `at`.
    pub async fn hold(
        &self,
        name: &str,
        at: Timestamp,
        time: Duration,
    ) -> Result<(), TransactionError> {
        let seconds = i64::try_from(time.as_millis().div_ceil(1_000)).unwrap_or(i64::MAX);
        if self.update_hold(name, at, seconds.max(1)).await? <= at {
            Ok(())
        } else {
            Err(TransactionError::TooOld)
        }
    }

    /// Releases a hold before it expires. Succeeds even if the hold does not exist.
    pub async fn release(&self, name: &str) -> Result<(), TransactionError> {
        self.update_hold(name, Timestamp::ZERO, 0).await?;
        Ok(())
    }

    /// Returns the safe point and the active holds.
    pub async fn history(&self) -> Result<History, TransactionError> {
        let (cluster, request) = (&self.cluster, pdpb::GetGcSafePointRequest::default());
        let answer = cluster
            .driver
            .call_placement(request, cluster.deadline())
            .await?;
        let hold = |hold: pdpb::HistoryHold| Hold {
            name: hold.name,
            at: Timestamp(hold.at),
            left: Duration::from_millis(hold.left_ms),
        };
        Ok(History {
            safe_point: Timestamp(answer.safe_point),
            cleared: Timestamp(answer.cleared),
            holds: answer.holds.into_iter().map(hold).collect(),
        })
    }

    /// Sets or releases a hold, and returns the earliest timestamp that stays readable.
    async fn update_hold(&self, name: &str, at: Timestamp, ttl: i64) -> Result<Timestamp, Error> {
        if name == "gc_worker" || !(1..=256).contains(&name.len()) {
            return Err(Error::bad_request(
                "the name of a hold must have 1 to 256 bytes and must not be `gc_worker`",
            ));
        }
        let request = pdpb::UpdateServiceGcSafePointRequest {
            header: None,
            service_id: name.to_owned().into(),
            ttl,
            safe_point: at.0,
        };
        let answer = self
            .cluster
            .driver
            .call_placement(request, self.cluster.deadline());
        Ok(Timestamp(answer.await?.min_safe_point))
    }
}
