//! The Redis server's reads of this store's replicas.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use tinykv_client::Expiry;
use tinykv_command::stamp::Stamp;
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_lsm::Sequence;
use tinykv_machine::raw::read::{Values, View, ViewError, require_string};
use tinykv_machine::space::Space;
use tinykv_proto::kvrpcpb::RawGetRequest;
use tinykv_proto::store::{RawGetExpiryRequest, RawValidateRequest};
use tinykv_redis::{Freshness, LocalReads, RegionVersion, ReplicaPosition, WouldWait};
use tinykv_types::reader::ReadCommand;
use tinykv_types::reply::Reply;

use super::services::Services;
use crate::context::background::published_state;
use crate::raw::RawService;
use crate::raw::keys::{check_in_region, time_left};
use crate::serve::read::{self, Arrival, NotAtOnce};
use crate::units::UnitService;

/// Serves reads on the calling thread. Each is recorded like the request that the client would have
/// sent for it.
pub struct OwnReplicas {
    raw: RawService,
    units: UnitService,
}

impl OwnReplicas {
    /// Creates the reads of the store with these services.
    pub fn new(services: &Services) -> OwnReplicas {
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

    fn count_in_region(&self, keys: &[Bytes]) -> usize {
        let directory = self.raw.shared.platform.directory();
        let view = keys
            .first()
            .and_then(|key| Some(directory.find_nearest(key)?.view()));
        let Some(state) = view.as_ref().and_then(|it| it.state.as_ref()) else {
            return 0;
        };
        let is_inside = |key: &&Bytes| Space::Plain.contains(&state.region, key);
        keys.iter().take_while(is_inside).count()
    }

    fn stamp(&self) -> Stamp {
        Stamp {
            tree: self.raw.tree(),
            sequence: self.raw.shared.platform.lsm().snapshot().stamp().0,
            ..Stamp::default()
        }
    }

    fn are_unchanged(&self, keys: &[Bytes], stamp: Stamp, time: PlacementTime) -> bool {
        let Some(first) = keys.first() else {
            return true;
        };
        let checked = self.raw.read_at_once::<RawValidateRequest, _>(
            first,
            read::Freshness::Unconfirmed,
            |region| check_in_region(Space::Plain, region, keys),
            |view| is_unchanged(view, keys, stamp, time),
            |_, _| {},
        );
        checked == Ok(true)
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
                time: published_state(&entry).time,
            })
    }

    fn confirm(&self, keys: Vec<Bytes>) -> BoxFuture<'_, Freshness> {
        let arrival = self.raw.arrival();
        Box::pin(async move {
            // The reads find out whether it has succeeded.
            if let [key] = &keys[..] {
                self.raw.confirm(key, arrival).await;
            } else {
                join_all(keys.iter().map(|key| self.raw.confirm(key, arrival))).await;
            }
            Freshness::Confirmed(arrival.0)
        })
    }
}

/// Returns whether no key was written since a stamp of this store, or has expired after `time`.
fn is_unchanged(
    view: &View<'_>,
    keys: &[Bytes],
    stamp: Stamp,
    time: PlacementTime,
) -> Result<bool, ViewError> {
    // A compaction can drop a value that has expired meanwhile, once the region's new time is flushed.
    if view.snapshot.has_flushed_since(Sequence(stamp.sequence)) {
        return Ok(false);
    }
    for key in keys {
        let stored = view.get_stored_metadata(Space::Plain, key)?;
        let value = stored.as_ref().map(StoredValue::decode).transpose()?;
        let end = value.and_then(|it| it.ends_at()).filter(|end| *end > time);
        if view.has_changed(stamp.tree, key, stamp.until(end))? {
            return Ok(false);
        }
    }
    Ok(true)
}
