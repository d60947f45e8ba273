//! `DEL`, `UNLINK` and `WATCH`, which use one unit for each region and so need no locks.

use bytes::Bytes;
use futures::future::join_all;
use tinykv_types::number;
use tinykv_types::reply::Reply;
use tinykv_types::unit::Unit;

use super::Runner;
use super::prepared::{only_reply, require_completed};
use crate::cluster::keyspace::Keyspace;
use crate::cluster::refusal;
use crate::cluster::refusal::{Outcome, error_reply};
use crate::cluster::units::{SendError, SendResult};
use crate::plan::{Job, WatchedKeys, raw_key};

/// Maximum number of keys in one of the units. A much larger unit would exceed a turn and take locks.
const KEYS_MAX: usize = 1_024;

/// Maximum number of concurrent units for one command.
const UNITS_AT_ONCE: usize = 16;

impl Runner<'_> {
    /// Returns the units of a valid `DEL` or `UNLINK` that needs more than one.
    pub(super) async fn split_removal(&self, job: &Job) -> Option<Vec<Unit>> {
        let command = match job {
            _ if self.executor.shared.is_atomic => return None,
            Job::Command(it) if it.words.len() > 2 && it.is_any_of(&["del", "unlink"]) => it,
            _ => return None,
        };
        let keys = command.words[1..]
            .iter()
            .map(|key| raw_key(command.database, key));
        let keys = keys.collect::<Option<_>>()?;
        let groups = self
            .group_by_region(keys)
            .await
            .ok()
            .filter(|groups| groups.len() > 1)?;
        let units = groups.iter().map(|keys| {
            let names = keys
                .iter()
                .map(|key| Keyspace::Database(command.database).name(key));
            let words = std::iter::once(command.words[0].clone()).chain(names);
            self.unit(vec![words.collect()], command.database)
        });
        Some(units.collect())
    }

    /// Runs the units of a removal, and adds up their counts.
    pub(super) async fn remove(&self, units: Vec<Unit>) -> Outcome {
        let (mut removed, mut failure) = (0, None);
        for sent in self.send_all(&units).await {
            if let Err(error @ SendError::Undetermined(_)) = sent {
                return Err(refusal::from_unit_error(error));
            }
            match only_reply(sent).and_then(decode_count) {
                Ok(count) => removed += count,
                Err(error) => failure = Some(error),
            }
        }
        match failure {
            None => Ok(Reply::Integer(removed)),
            Some(error) if removed == 0 => Err(error),
            Some(error) => Err(refusal::partial_failure_reply(
                &format!("{removed} keys were removed"),
                error,
            )),
        }
    }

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
            for check in require_completed(sent).inspect_err(fail)?.observed {
                watched
                    .0
                    .lock()
                    .checks
                    .entry(check.key.clone())
                    .or_insert(check);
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

/// Decodes a reply that is an integer or an error.
fn decode_count(encoded: Bytes) -> Result<i64, Reply> {
    let line = encoded.trim_ascii_end().get(1..).unwrap_or_default();
    number::parse(line)
        .ok_or_else(|| Reply::coded_error(String::from_utf8_lossy(line).into_owned()))
}
