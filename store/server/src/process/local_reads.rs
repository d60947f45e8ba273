//! The Redis server's reads of the regions that this store leads.

use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::Expiry;
use tinykv_machine::raw::read::{Values, require_string};
use tinykv_proto::kvrpcpb::RawGetRequest;
use tinykv_proto::store::RawGetExpiryRequest;
use tinykv_redis::{LocalReads, WouldWait};

use super::services::Services;
use crate::raw::RawService;
use crate::raw::keys::time_left;
use crate::serve::read::Freshness;

/// Serves reads inside a lease on the calling thread. Each is recorded like the request that the
/// client would have sent for it.
pub(super) struct LeaseReads(RawService);

impl LeaseReads {
    pub(super) fn new(services: &Services) -> LeaseReads {
        LeaseReads(RawService::clone(services.as_ref()))
    }
}

impl fmt::Debug for LeaseReads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LeaseReads").finish_non_exhaustive()
    }
}

impl LocalReads for LeaseReads {
    fn get(&self, key: &Bytes) -> Result<Option<Bytes>, WouldWait> {
        let found = self
            .0
            .get_at_once::<RawGetRequest>(key, Values::Included, Freshness::Leader);
        let found = found
            .map_err(|_| WouldWait)?
            .map(|(value, _)| require_string(value));
        found.transpose().map_err(|_| WouldWait)
    }

    fn expiry(&self, key: &Bytes) -> Result<Expiry, WouldWait> {
        let found =
            self.0
                .get_at_once::<RawGetExpiryRequest>(key, Values::Omitted, Freshness::Leader);
        match found.map_err(|_| WouldWait)?.map(time_left) {
            None => Ok(Expiry::NotFound),
            Some(Ok(None)) => Ok(Expiry::Never),
            Some(Ok(Some(ms))) => Ok(Expiry::In(Duration::from_millis(ms))),
            // Placement's time is not known yet.
            Some(Err(_)) => Err(WouldWait),
        }
    }

    fn batch_get(&self, keys: &[Bytes]) -> Result<Vec<(Bytes, Bytes)>, WouldWait> {
        self.0
            .batch_get_at_once(keys, Freshness::Leader)
            .map_err(|_| WouldWait)
    }
}
