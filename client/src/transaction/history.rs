//! How far back keys can be read, and holds that keep it so.

use std::time::Duration;

use tinykv_proto::pdpb;

use super::{Timestamp, TransactionClient, TransactionError};
use crate::error::Error;

/// The state of garbage collection.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct History {
    /// Snapshots from this moment on can be read.
    pub safe_point: Timestamp,
    /// Stores may have removed the versions that were replaced before this moment.
    pub cleared: Timestamp,
    /// The holds, by name.
    pub holds: Vec<Hold>,
}

/// Keeps the safe point from passing a moment.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Hold {
    /// Its name.
    pub name: String,
    /// The moment.
    pub at: Timestamp,
    /// Time until it ends by itself.
    pub left: Duration,
}

impl TransactionClient {
    /// Keeps the snapshot of a moment readable for some time, for a backup for example. A hold of the same name is
    /// replaced.
    ///
    /// # Errors
    /// [`TransactionError::TooOld`] if the safe point has passed the moment.
    pub async fn hold(
        &self,
        name: &str,
        at: Timestamp,
        time: Duration,
    ) -> Result<(), TransactionError> {
        let seconds = i64::try_from(time.as_millis().div_ceil(1_000)).unwrap_or(i64::MAX);
        match self.update_hold(name, at, seconds.max(1)).await? <= at {
            true => Ok(()),
            false => Err(TransactionError::TooOld),
        }
    }

    /// Ends a hold before its time; a missing one is fine.
    pub async fn release(&self, name: &str) -> Result<(), TransactionError> {
        self.update_hold(name, Timestamp::ZERO, 0).await?;
        Ok(())
    }

    /// How far back keys can be read.
    pub async fn history(&self) -> Result<History, TransactionError> {
        let (cluster, request) = (&self.cluster, pdpb::GetGcSafePointRequest::default());
        let answer = cluster
            .driver
            .ask_placement(request, cluster.deadline())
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

    /// Returns the earliest moment that stays readable.
    async fn update_hold(&self, name: &str, at: Timestamp, ttl: i64) -> Result<Timestamp, Error> {
        if name == "gc_worker" || !(1..=256).contains(&name.len()) {
            return Err(Error::bad_request(
                "the name of a hold has 1 to 256 bytes and is not `gc_worker`",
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
            .ask_placement(request, self.cluster.deadline());
        Ok(Timestamp(answer.await?.min_safe_point))
    }
}
