//! Reads the values and locks of a snapshot in which a page has reached the end of its journal.
//!
//! Values are listed without regard to locks, because the journal records a locked write when it takes
//! effect. Locks only limit the claim that a watcher has seen everything. The exception is a paged string
//! whose pages a transaction may be writing.

use bytes::Bytes;
use tinykv_command::journal::{Change, ChangeKind, Family, Span};
use tinykv_command::locking::{self, Blocker, Intent, Serial};
use tinykv_command::value::{StoredValue, ValueError};
use tinykv_keys::engine::{self, Kind};
use tinykv_lsm::{Iter, LsmError, Snapshot};
use tinykv_mutants::{Mutant, planted};
use tinykv_transaction::Timestamp;
use tinykv_transaction::record::{Lock, Newest};

use super::page::{Page, SCANNED_BYTES_MAX};
use crate::raw::read::{View, ViewError};

/// The current values of consecutive keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing {
    /// A put for each key that has a value.
    pub values: Vec<Change>,
    /// The first key that is not covered; empty means unbounded.
    pub end: Bytes,
    /// The latest commit on the covered keys, including deletes.
    pub commit_max: Timestamp,
}

impl Page {
    /// Returns the cursor's keys that are next to be listed, if any.
    pub fn unlisted_span(&self) -> Option<Span> {
        let span = &self.cursor.span;
        let start = self
            .selection
            .unlisted
            .clone()
            .filter(|key| span.contains(key))?;
        Some(Span {
            start,
            end: span.end.clone(),
        })
    }
}

impl View<'_> {
    /// Lists as many unlisted values as fit into the rest of a page.
    pub fn list(&self, page: &Page) -> Result<Option<Listing>, ViewError> {
        let Some(span) = page.unlisted_span() else {
            return Ok(None);
        };
        let (family, state) = (page.cursor.journal.family, self.machine_state()?);
        let mut iter = iter(self.snapshot, super::value_kind(family), &span)?;
        // Deletes up to the safe point may have been collected.
        let commit_max = if family == Family::Raw {
            Timestamp::ZERO
        } else {
            state.safe_point
        };
        let mut listing = Listing {
            values: Vec::new(),
            end: span.end,
            commit_max,
        };
        let (mut bytes, mut scanned) = (page.bytes, 0);
        while iter.next()? {
            let (key, stored) = (Bytes::copy_from_slice(&iter.key()[1..]), iter.value());
            if bytes >= page.selection.bytes_max || scanned >= SCANNED_BYTES_MAX {
                listing.end = key;
                break;
            }
            scanned += key.len() + stored.len();
            let change = match family {
                Family::Raw => {
                    let mut value = StoredValue::decode(&stored)?;
                    if value.paged.is_some()
                        && !page.selection.keys_only
                        && !value.expired_at(state.time.max(self.now))
                    {
                        self.check_pages_settled(&key)?;
                        value = self.assemble(&key, value)?;
                    }
                    super::raw_put(key, value)
                }
                Family::Transactional => {
                    match Newest::decode(&stored).map_err(ValueError::from)?.version {
                        Some(version) => super::committed_change(key, version),
                        None => continue,
                    }
                }
            };
            listing.commit_max = listing.commit_max.max(change.commit);
            match change.kind {
                ChangeKind::Delete => {}
                ChangeKind::Put {
                    expires_at: Some(at),
                    ..
                } if at <= state.time.max(self.now) => {}
                _ => {
                    let change = page.selection.project(change);
                    bytes += change.size();
                    listing.values.push(change);
                }
            }
        }
        Ok(Some(listing))
    }

    /// Fails if a key's lock holds a change. Its staged pages are written before its head.
    fn check_pages_settled(&self, key: &[u8]) -> Result<(), ViewError> {
        let at = engine::raw_lock(key);
        if let Some(lock) = self.lookup(&at)?
            && matches!(locking::Lock::decode(&lock)?.intent, Intent::Change { .. })
        {
            return Err(ViewError::Blocked(Blocker::decode(&at, &lock)?));
        }
        Ok(())
    }

    /// Returns the serial of the region's latest raw lock.
    pub fn latest_lock(&self) -> Result<Serial, ViewError> {
        Ok(self.machine_state()?.locked)
    }

    /// Fails if a raw key of the range has a lock up to `latest`, which may hold an acknowledged write.
    pub fn check_released(&self, span: &Span, latest: Serial) -> Result<(), ViewError> {
        if self.may_have_locks {
            let mut locks = iter(self.snapshot, Kind::RawLock, span)?;
            while locks.next()? {
                let blocker = Blocker::decode(locks.key(), &locks.value())?;
                if blocker.serial <= latest {
                    return Err(ViewError::Blocked(blocker));
                }
            }
        }
        Ok(())
    }

    /// Returns a timestamp above which all further changes of the range commit. The snapshot must be
    /// one that a reader at `version` may use, so only locked keys can still commit at or below that.
    pub fn resolved_timestamp(
        &self,
        span: &Span,
        version: Timestamp,
    ) -> Result<Timestamp, ViewError> {
        let mut resolved = version;
        for_each_write_lock(self.snapshot, span, |_, lock| {
            resolved = resolved.min(lock.start.max(lock.min_commit.previous()));
            true
        })?;
        Ok(if planted(Mutant::ResolvedWithoutLocks) {
            version
        } else {
            resolved
        })
    }
}

/// Calls `visit` with the transactional keys of a range whose locks hold a change, until it returns `false`.
pub fn for_each_write_lock(
    snapshot: &Snapshot,
    span: &Span,
    mut visit: impl FnMut(&[u8], Lock) -> bool,
) -> Result<(), ViewError> {
    let mut locks = iter(snapshot, Kind::Lock, span)?;
    while locks.next()? {
        let lock = Lock::decode(&locks.value()).map_err(ValueError::from)?;
        if lock.intent.change().is_some() && !visit(&locks.key()[1..], lock) {
            break;
        }
    }
    Ok(())
}

/// Iterates over a kind of record whose engine keys hold the user key unencoded.
fn iter(snapshot: &Snapshot, kind: Kind, span: &Span) -> Result<Iter, LsmError> {
    let at = |key: &[u8]| [&[kind as u8], key].concat();
    let end = if span.end.is_empty() {
        kind.range().end
    } else {
        at(&span.end)
    };
    snapshot.iter(&at(&span.start), &end)
}
