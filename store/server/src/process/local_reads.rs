//! The Redis server's reads of this store's replicas.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use tinykv_client::Expiry;
use tinykv_machine::raw::read::{Values, require_string};
use tinykv_machine::space::Space;
use tinykv_proto::kvrpcpb::RawGetRequest;
use tinykv_proto::store::RawGetExpiryRequest;
use tinykv_redis::{Freshness, LocalReads, RegionVersion, ReplicaPosition, WouldWait};
use tinykv_types::reader::ReadCommand;
use tinykv_types::reply::Reply;

use super::services::Services;
use crate::raw::RawService;
use crate::raw::keys::time_left;
use crate::serve::read::{self, Arrival, NotAtOnce};
use crate::units::UnitService;

/// Serves reads on the calling thread. Each is recorded like the request that the client would have
/// sent for it.
pub(super) struct OwnReplicas {
    raw: RawService,
    units: UnitService,
}

impl OwnReplicas {
    pub(super) fn new(services: &Services) -> OwnReplicas {
        OwnReplicas {
            raw: RawService::clone(services.as_ref()),
            units: UnitService::clone(services.as_ref()),
        }
    }

    fn convert(&self, freshness: Freshness) -> read::Freshness {
        match freshness {
            Freshness::Latest => read::Freshness::Since(self.raw.arrival()),
            Freshness::Confirmed(arrival) => read::Freshness::Since(Arrival(arrival)),
            Freshness::Within(bound) => read::Freshness::Within(bound),
        }
    }
}

impl fmt::Debug for OwnReplicas {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("OwnReplicas").finish_non_exhaustive()
    }
}

impl From<NotAtOnce> for WouldWait {
    fn from(reason: NotAtOnce) -> WouldWait {
        match reason {
            NotAtOnce::Unconfirmed => WouldWait::Unconfirmed,
            NotAtOnce::Other => WouldWait::NeedsCall,
        }
    }
}

impl LocalReads for OwnReplicas {
    fn get(&self, key: &Bytes, freshness: Freshness) -> Result<Option<Bytes>, WouldWait> {
        let found = self.raw.get_at_once::<RawGetRequest>(
            key,
            Values::Included,
            self.convert(freshness),
        )?;
        let found = found.map(|(value, _)| require_string(value));
        found.transpose().map_err(|_| WouldWait::NeedsCall)
    }

    fn expiry(&self, key: &Bytes, freshness: Freshness) -> Result<Expiry, WouldWait> {
        let found = self.raw.get_at_once::<RawGetExpiryRequest>(
            key,
            Values::Omitted,
            self.convert(freshness),
        )?;
        match found.map(|(value, now)| time_left(&value, now)) {
            None => Ok(Expiry::NotFound),
            Some(Ok(None)) => Ok(Expiry::Never),
            Some(Ok(Some(ms))) => Ok(Expiry::In(Duration::from_millis(ms))),
            // Placement's time is not known yet.
            Some(Err(_)) => Err(WouldWait::NeedsCall),
        }
    }

    fn batch_get(
        &self,
        keys: &[Bytes],
        freshness: Freshness,
    ) -> Result<Vec<(Bytes, Bytes)>, WouldWait> {
        Ok(self.raw.batch_get_at_once(keys, self.convert(freshness))?)
    }

    fn command(
        &self,
        home: &Bytes,
        command: &ReadCommand<'_>,
        freshness: Freshness,
    ) -> Result<Reply, WouldWait> {
        Ok(self
            .units
            .run_at_once(home, command, self.convert(freshness))?)
    }

    fn position(&self, key: &Bytes) -> Option<ReplicaPosition> {
        let entry = self.raw.shared.platform.directory().find_nearest(key)?;
        let (progress, is_visible) = entry
            .reads()
            .with(|it| (it.progress(), it.is_visible_everywhere()));
        let view = entry.view();
        let region = &view.state.as_ref()?.region;
        let leads = view.leads && view.term >= progress.commit.term;
        Space::Plain
            .contains(region, key)
            .then_some(ReplicaPosition {
                region: RegionVersion {
                    id: region.id.0,
                    version: region.epoch.version,
                },
                visible: (leads || is_visible).then_some(progress.applied.0),
                commit: progress.commit.index.0,
            })
    }

    fn confirm(&self, keys: Vec<Bytes>) -> BoxFuture<'_, Freshness> {
        let arrival = self.raw.arrival();
        Box::pin(async move {
            // The reads find out whether it has succeeded.
            join_all(keys.iter().map(|key| self.raw.confirm(key, arrival))).await;
            Freshness::Confirmed(arrival.0)
        })
    }
}
