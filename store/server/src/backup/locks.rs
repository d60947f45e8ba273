//! Finds the keys that clients hold as locks. A restore neither replaces nor removes them.
//!
//! The check precedes the write. A lock that is acquired between the two can only be hit if its key is also
//! that of ordinary data, and its holder's fenced writes then fail.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_client::lock::is_lock_value;
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_machine::raw::read::View;
use tinykv_proto::backup::{Family, Pair};

use super::BackupService;
use super::compare::look_up;
use crate::mvcc::commands::KEYS_MAX;
use crate::serve::ServeError;
use crate::serve::call::Destination;
use crate::serve::read::FirstAttempt;

impl BackupService {
    /// Returns those keys of the pairs that are locks in the region.
    pub(super) async fn held_locks(
        &self,
        to: &Destination,
        family: Family,
        pairs: Arc<[Pair]>,
    ) -> Result<BTreeSet<Bytes>, ServeError> {
        if family == Family::Transactional {
            return Ok(BTreeSet::new());
        }
        let space = to.space;
        let read = move |view: &View<'_>| {
            let mut held = BTreeSet::new();
            for part in pairs.chunks(KEYS_MAX) {
                for (pair, found) in part.iter().zip(look_up(view, family, space, part)?) {
                    if found.is_some_and(|it| is_held(&it, view.now)) {
                        held.insert(pair.key.clone());
                    }
                }
            }
            Ok(held)
        };
        self.read(
            &to.target,
            to.deadline,
            FirstAttempt::Disk,
            |_| Ok(()),
            read,
            |_, _| {},
        )
        .await
    }
}

/// Returns whether a stored value is a lock that has not expired.
pub(super) fn is_held(value: &StoredValue, now: PlacementTime) -> bool {
    value.expires_at.is_some() && !value.expired_at(now) && is_lock_value(&value.payload)
}
