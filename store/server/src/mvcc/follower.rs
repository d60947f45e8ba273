//! MVCC reads at followers.
//!
//! The leader must learn a read's timestamp before it chooses another commit timestamp (T4), and the read
//! must wait for the leader's open commits (X1). A scan of the same keys with a limit of zero does both.
//! The follower asks for the commit index only afterwards, so that index covers those commits, and any
//! split that gave some of the keys to another leader.

use std::time::Duration;

use bytes::Bytes;
use tinykv_keys::engine::{self, Kind};
use tinykv_machine::mvcc::KeyRange;
use tinykv_machine::{probe, space};
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::kvrpcpb::ScanRequest;
use tinykv_replica::Region;
use tinykv_transaction::Timestamp;

use super::MvccService;
use super::commits::ReadKeys;
use crate::context::platform::{RegionAnswer, RegionCall};
use crate::serve::ServeError;
use crate::serve::call::Destination;
use crate::serve::read::ANSWER_TIME_MAX;

impl MvccService {
    /// Like [`MvccService::await_commits`], at any replica. Returns the destination for the snapshot.
    pub(super) async fn register_read(
        &self,
        mut to: Destination,
        version: Timestamp,
        wanted: &ReadKeys,
    ) -> Result<Destination, ServeError> {
        let followed = match to.target.staleness_max {
            Some(_) => self.check_local_replica(&to.target)?.1,
            None => None,
        };
        // A read that is registered here must fail if this store turns out not to lead.
        to.target.staleness_max = followed.is_some().then_some(Duration::ZERO);
        match followed {
            None => self.await_commits(&to, version, wanted).await?,
            Some(_) if version == Timestamp::MAX || planted(Mutant::FollowerReadUnregistered) => {}
            Some(region) => {
                let range =
                    covering_range(wanted, &region).ok_or_else(|| self.redirect(&to.target))?;
                Box::pin(self.register_at_leader(&to, version, range)).await?;
            }
        }
        Ok(to)
    }

    async fn register_at_leader(
        &self,
        to: &Destination,
        version: Timestamp,
        range: KeyRange,
    ) -> Result<(), ServeError> {
        let scan = RegionCall::Scan(ScanRequest {
            start_key: range.lower.clone(),
            end_key: range.upper,
            version: version.0,
            limit: 0,
            ..ScanRequest::default()
        });
        let deadline = to.deadline.min(self.deadline(ANSWER_TIME_MAX));
        match self
            .shared
            .platform
            .call_leader(range.lower, scan, deadline)
            .await
        {
            Some(RegionAnswer::Scan(answer)) if answer.error.is_none() => {
                probe::hit("follower_registered_a_read");
                Ok(())
            }
            _ => Err(self.redirect(&to.target).into()),
        }
    }
}

/// Returns a range that has all the region's wanted keys and does not start before the region, or `None`
/// if there can be no such keys.
fn covering_range(wanted: &ReadKeys, region: &Region) -> Option<KeyRange> {
    let (lower, upper) = match wanted {
        ReadKeys::Keys(keys) => (
            keys.iter().min()?,
            [&keys.iter().max()?[..], &[0]].concat().into(),
        ),
        ReadKeys::Range(range) => (&range.lower, range.upper.clone()),
    };
    let locks = engine::region_range(Kind::Lock, &space::bounds(region))?;
    let lower = Bytes::from(locks.start).slice(1..).max(lower.clone());
    Some(KeyRange { lower, upper })
}
