//! Compares the pairs of a backup with a region.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_backup::file;
use tinykv_command::value::StoredValue;
use tinykv_machine::mvcc::KeyRead;
use tinykv_machine::raw::read::{View, ViewError};
use tinykv_machine::space::Space;
use tinykv_proto::backup::{Family, Pair, Tally};
use tinykv_transaction::{Reader, Timestamp};

use super::BackupService;
use super::locks::is_held;
use super::restore::{BATCH_TIME_MAX, count, is_expired};
use crate::serve::ServeError;
use crate::serve::call::Destination;
use crate::serve::read::FirstAttempt;

/// Tolerance for comparing expiries. An ordinary write restores an expiry as a time to live, which
/// starts only when the write is applied.
const EXPIRY_SLACK_MS: u64 = BATCH_TIME_MAX.as_millis() as u64;

impl BackupService {
    pub(super) async fn compare_pairs(
        &self,
        to: &Destination,
        family: Family,
        pairs: Arc<[Pair]>,
    ) -> Result<Tally, ServeError> {
        let space = to.space;
        let compare = move |view: &View<'_>| {
            let mut tally = count(&pairs, view.now);
            for (pair, found) in pairs.iter().zip(look_up(view, family, space, &pairs)?) {
                let value = match found.filter(|it| !it.expired_at(view.now)) {
                    _ if is_expired(pair, view.now) => pair.value.clone(),
                    _ if file::is_lock(pair) => {
                        tally.locks += 1;
                        pair.value.clone()
                    }
                    None => continue,
                    Some(found) if is_held(&found, view.now) => {
                        tally.locks += 1;
                        continue;
                    }
                    Some(found)
                        if found.paged.is_some() && found.expired_at(view.region_time()?) =>
                    {
                        continue;
                    }
                    Some(mut found) => {
                        if found.paged.is_some() {
                            view.check_key_unlocked(&pair.key)?;
                            found = view.assemble(&pair.key, found)?;
                        }
                        let drift_ms = found
                            .expires_at
                            .unwrap_or_default()
                            .0
                            .abs_diff(pair.expires_at_ms);
                        if found.collection.is_none()
                            && found.payload == pair.value
                            && drift_ms <= EXPIRY_SLACK_MS
                        {
                            tally.equal += 1;
                        } else {
                            tally.different += 1;
                        }
                        found.payload
                    }
                };
                tally.checksum = tally
                    .checksum
                    .wrapping_add(file::checksum(&pair.key, &value));
            }
            Ok(tally)
        };
        self.read(
            &to.target,
            to.deadline,
            FirstAttempt::Disk,
            |_| Ok(()),
            compare,
            |_, _| {},
        )
        .await
    }
}

/// Returns the newest committed value of each pair's key, without reading any pages.
pub(super) fn look_up(
    view: &View<'_>,
    family: Family,
    space: Space,
    pairs: &[Pair],
) -> Result<Vec<Option<StoredValue>>, ViewError> {
    let engine_key = |pair: &Pair| match family {
        Family::Transactional => tinykv_keys::engine::newest(&pair.key).into(),
        _ => space.engine_key(&pair.key),
    };
    let records = view
        .snapshot
        .multi_get(&pairs.iter().map(engine_key).collect::<Vec<Bytes>>())?;
    let reader = Reader {
        version: Timestamp::MAX,
        ..Reader::default()
    };
    let value = |(pair, record): (&Pair, Option<Bytes>)| match family {
        Family::Transactional => Ok(match view.read_visible(&reader, &pair.key, None, record)? {
            KeyRead::Value(payload, _) => Some(StoredValue {
                collection: None,
                paged: None,
                expires_at: None,
                payload,
            }),
            KeyRead::Nothing | KeyRead::Locked(_) => None,
        }),
        _ => Ok(record.as_ref().map(StoredValue::decode).transpose()?),
    };
    pairs.iter().zip(records).map(value).collect()
}
