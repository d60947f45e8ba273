//! `WATCH`, which uses one unit for each region and so needs no locks.

use bytes::Bytes;
use futures::future::join_all;
use tinykv_types::reply::Reply;
use tinykv_types::unit::Unit;

use super::Runner;
use super::prepared::require_completed;
use crate::cluster::refusal::{Outcome, error_reply};
use crate::cluster::units::SendResult;
use crate::plan::{WatchedKey, WatchedKeys};

/// Maximum number of keys in one of the units. A much larger unit would exceed a turn and take locks.
const KEYS_MAX: usize = 1_024;

/// Maximum number of concurrent units for one command.
const UNITS_AT_ONCE: usize = 16;

impl Runner<'_> {
    /// Records the current state of raw keys in `watched`.
    pub(super) async fn watch(&self, keys: &[Bytes], watched: &WatchedKeys) -> Outcome {
        let fail = |_: &Reply| watched.0.lock().is_incomplete = true;
        let groups = self
            .group_by_region(keys.to_vec())
            .await
            .inspect_err(fail)?;
        let units: Vec<_> = groups
            .into_iter()
            .map(|observed| Unit {
                observed,
                ..Unit::default()
            })
            .collect();
        for sent in self.send_all(&units).await {
            let result = require_completed(sent).inspect_err(fail)?;
            let (mut stamps, keys) = (result.stamps.into_iter(), &mut watched.0.lock().keys);
            for check in result.observed {
                let stamp = stamps.next();
                keys.entry(check.key.clone())
                    .or_insert(WatchedKey { check, stamp });
            }
        }
        Ok(Reply::OK)
    }

    /// Groups raw keys by region.
    async fn group_by_region(&self, mut keys: Vec<Bytes>) -> Result<Vec<Vec<Bytes>>, Reply> {
        keys.sort_unstable();
        let runs = self
            .executor
            .sender
            .split_by_region(&keys, |key| Some(key))
            .await
            .map_err(error_reply)?;
        Ok(runs
            .iter()
            .flat_map(|run| run.chunks(KEYS_MAX))
            .map(<[Bytes]>::to_vec)
            .collect())
    }

    /// Runs units concurrently. After a failed call, no further units start.
    async fn send_all(&self, units: &[Unit]) -> Vec<SendResult> {
        let mut results = Vec::with_capacity(units.len());
        for units in units.chunks(UNITS_AT_ONCE) {
            results.extend(join_all(units.iter().map(|unit| self.send(unit.clone()))).await);
            if results.iter().any(Result::is_err) {
                break;
            }
        }
        results
    }
}
