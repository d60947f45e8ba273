//! `DEL`, `UNLINK` and `WATCH`, which use one unit for each region and so need no locks.

use bytes::Bytes;
use futures::future::join_all;
use tinykv_types::number;
use tinykv_types::unit::Unit;

use super::Runner;
use super::draft::{only_reply, ran};
use crate::command::{Watched, Work, raw_key};
use crate::keyspace::Keyspace;
use crate::perform::{Outcome, refused};
use crate::refusal;
use crate::reply::Reply;
use crate::units::{SendError, Sent};

/// Maximum number of keys in one of the units. A much larger unit would exceed a turn and take locks.
const KEYS_MAX: usize = 1_024;

/// Maximum number of concurrent units for one command.
const UNITS_AT_ONCE: usize = 16;

impl Runner<'_> {
    /// Returns the units of a valid `DEL` or `UNLINK` that needs more than one.
    pub(super) async fn split_removal(&self, work: &Work) -> Option<Vec<Unit>> {
        let command = match work {
            Work::Command(it) if it.words.len() > 2 && it.is(&["del", "unlink"]) => it,
            _ => return None,
        };
        let keys = command.words[1..]
            .iter()
            .map(|key| raw_key(command.database, key));
        let keys = keys.collect::<Option<_>>()?;
        let groups = self
            .group(keys)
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
                return Err(refusal::of_unit(error));
            }
            match only_reply(sent).and_then(count) {
                Ok(count) => removed += count,
                Err(error) => failure = Some(error),
            }
        }
        match failure {
            None => Ok(Reply::Integer(removed)),
            Some(error) if removed == 0 => Err(error),
            Some(error) => Err(refusal::partial(
                &format!("{removed} keys were removed"),
                error,
            )),
        }
    }

    /// Records the current state of raw keys in `watched`.
    pub(super) async fn watch(&self, keys: &[Bytes], watched: &Watched) -> Outcome {
        let fail = |_: &Reply| watched.0.lock().is_incomplete = true;
        let groups = self.group(keys.to_vec()).await.inspect_err(fail)?;
        let units: Vec<_> = groups
            .into_iter()
            .map(|observed| Unit {
                observed,
                ..Unit::default()
            })
            .collect();
        for sent in self.send_all(&units).await {
            for check in ran(sent).inspect_err(fail)?.observed {
                watched
                    .0
                    .lock()
                    .checks
                    .entry(check.key.clone())
                    .or_insert(check);
            }
        }
        Ok(Reply::Simple("OK"))
    }

    /// Groups raw keys by region.
    async fn group(&self, mut keys: Vec<Bytes>) -> Result<Vec<Vec<Bytes>>, Reply> {
        keys.sort_unstable();
        let runs = self
            .server
            .stores
            .sender
            .runs(&keys, |key| Some(key))
            .await
            .map_err(refused)?;
        Ok(runs
            .iter()
            .flat_map(|run| run.chunks(KEYS_MAX))
            .map(<[Bytes]>::to_vec)
            .collect())
    }

    /// Runs units concurrently. After a failed call, no further units start.
    async fn send_all(&self, units: &[Unit]) -> Vec<Sent> {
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
fn count(encoded: Bytes) -> Result<i64, Reply> {
    let line = encoded.trim_ascii_end().get(1..).unwrap_or_default();
    number::parse(line).ok_or_else(|| Reply::Error(String::from_utf8_lossy(line).into_owned()))
}
