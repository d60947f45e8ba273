//! Estimates the memory that applying a command takes beyond its log entry.
//!
//! Every replica must apply a committed entry, and again after a restart, so an entry that exhausts the
//! memory cannot be refused later. A leader therefore proposes only what stays within
//! [`APPLIED_BYTES_MAX`]. Nothing here runs when an entry is applied: older entries keep their result.
//!
//! A short entry can cost much in two ways. It loads the stored records of its keys, and it writes copies:
//! of a value, or of its primary key in each lock.

use std::collections::BTreeMap;

use bytes::Bytes;
use tinykv_command::locking::{Claim, Locking};
use tinykv_command::steps::{Change, StepList};
use tinykv_command::value::StoredValue;
use tinykv_command::{Operation, Shorthand};
use tinykv_keys::engine::{self, Kind};
use tinykv_keys::{KEY_BYTES_MAX, LimitError, VALUE_BYTES_MAX};
use tinykv_transaction::Command as Percolator;
use tinykv_transaction::record::{Lock, secondaries_size};

use crate::limits::{
    APPLIED_BYTES_MAX, RequestError, SECONDARIES_BYTES_MAX, TRANSACTION_KEYS_MAX, check_key_count,
};

/// The number of keys whose transactional records always fit. Each has at most a lock with its lists, and
/// two versions with inline values.
const TRANSACTION_KEYS_UNMEASURED: usize = 16;

/// The number of raw values that always fit.
const VALUES_UNMEASURED: usize = APPLIED_BYTES_MAX / VALUE_BYTES_MAX - 1;

/// The length of a keyspace's prefix, which does not count toward the length of a key.
const KEYSPACE_PREFIX_BYTES: usize = 4;

/// Returns whether [`applied_bytes`] is worth its look-ups. If not, the operation fits in any state.
pub fn needs_measuring(operation: &Operation) -> bool {
    match operation {
        Operation::Steps(list) => {
            list.steps.len() + list.expected.len() > VALUES_UNMEASURED
                || list.steps.iter().any(|step| rewrites(&step.change))
        }
        Operation::Shorthand(update) => {
            matches!(update, Shorthand::Append { .. } | Shorthand::Expire { .. })
        }
        Operation::Percolator(command) => {
            command.keys().len() > TRANSACTION_KEYS_UNMEASURED
                || copied_bytes(command) > KEY_BYTES_MAX
        }
        Operation::Locking(Locking::Begin { claims, .. }) => claims.len() > VALUES_UNMEASURED,
        // These read at most one value, and write what their entry holds.
        Operation::AdvanceTime
        | Operation::Put(_)
        | Operation::Delete { .. }
        | Operation::BatchPut(_)
        | Operation::BatchDelete { .. }
        | Operation::DeleteRange { .. }
        | Operation::CompareAndSwap { .. }
        | Operation::RaiseSafePoint(_)
        | Operation::Destroy { .. }
        | Operation::Journal(_)
        // Stores build these themselves, in parts of a bounded size. The end of a raw transaction must not
        // be refused.
        | Operation::Locking(_)
        | Operation::DropBodies(_)
        | Operation::Ingest(_)
        | Operation::IngestNew(_)
        | Operation::Effects(_)
        | Operation::DropPages(_)
        | Operation::Draft(_)
        | Operation::Archive(_) => false,
    }
}

/// Returns the bytes that applying an operation loads or produces, given the record that `stored` returns for
/// each engine key. It stops reading once the result exceeds [`APPLIED_BYTES_MAX`].
///
/// # Errors
/// Returns the first error of `stored`.
pub fn applied_bytes<E>(
    operation: &Operation,
    mut stored: impl FnMut(&[u8]) -> Result<Option<Bytes>, E>,
) -> Result<usize, E> {
    match operation {
        Operation::Steps(list) => steps_bytes(list, &mut stored),
        Operation::Shorthand(update) => steps_bytes(&update.steps(), &mut stored),
        Operation::Percolator(command) => {
            let (mut bytes, mut buffer) = (copied_bytes(command), Vec::new());
            for key in command.keys() {
                if bytes > APPLIED_BYTES_MAX {
                    break;
                }
                for at in engine::records(key, command.start().0, &mut buffer) {
                    bytes += stored(at)?.map_or(0, |record| record_bytes(at, &record));
                }
            }
            Ok(bytes)
        }
        Operation::Locking(Locking::Begin { claims, .. }) => {
            let mut bytes = claims.len() * claims.first().map_or(0, |primary| primary.key.len());
            for Claim { key, .. } in claims {
                if bytes > APPLIED_BYTES_MAX {
                    break;
                }
                bytes += stored(&engine::raw(key))?.map_or(0, |value| value.len());
            }
            Ok(bytes)
        }
        _ => Ok(0),
    }
}

/// Refuses a transactional command that costs too much in any state.
pub fn check_percolator(command: &Percolator) -> Result<(), RequestError> {
    check_key_count(command.keys().len(), TRANSACTION_KEYS_MAX)?;
    let (primary, secondaries) = match command {
        Percolator::Prewrite(prewrite) => (&prewrite.primary, &prewrite.secondaries[..]),
        Percolator::LockKeys(lock) => (&lock.primary, &[][..]),
        _ => return Ok(()),
    };
    let bytes = primary.len();
    if bytes > KEYSPACE_PREFIX_BYTES + KEY_BYTES_MAX {
        return Err(LimitError::KeyTooLong { bytes }.into());
    }
    if secondaries_size(secondaries) > SECONDARIES_BYTES_MAX {
        return Err(RequestError::TooManySecondaries(secondaries.len()));
    }
    check(copied_bytes(command))
}

/// Refuses a cost above [`APPLIED_BYTES_MAX`].
pub fn check(bytes: usize) -> Result<(), RequestError> {
    match bytes {
        ..=APPLIED_BYTES_MAX => Ok(()),
        _ => Err(RequestError::TooCostly),
    }
}

/// Returns the bytes that steps write from stored values or return, given the lengths of those values.
pub fn produced_bytes<'a>(list: &'a StepList, mut lengths: BTreeMap<&'a Bytes, usize>) -> usize {
    let mut bytes = 0;
    for step in &list.steps {
        let before = lengths.get(&step.key).copied().unwrap_or(0);
        let (key, after) = match &step.change {
            Change::Put { payload, .. } => (&step.key, payload.len()),
            Change::Append { suffix } => (&step.key, before + suffix.len()),
            Change::Overwrite { offset, bytes } => {
                let offset = usize::try_from(*offset).unwrap_or(usize::MAX);
                // A step that exceeds the largest value fails.
                let end = Some(offset.saturating_add(bytes.len()));
                let end = end.filter(|it| *it <= VALUE_BYTES_MAX);
                (&step.key, before.max(end.unwrap_or(0)))
            }
            Change::Copy { to, .. } => (to, before),
            _ => (&step.key, before),
        };
        bytes += if step.returns_payload { before } else { 0 };
        bytes += if rewrites(&step.change) { after } else { 0 };
        // The step's condition may fail, so a value never counts as shorter.
        let length = lengths.entry(key).or_default();
        *length = after.max(*length);
    }
    bytes
}

/// Returns the bytes that a transactional command writes into its locks, beside their keys and values.
pub(crate) fn copied_bytes(command: &Percolator) -> usize {
    match command {
        Percolator::Prewrite(prewrite) => {
            // A request may name its primary key many times, and each of those locks lists the secondaries.
            let primaries = command.keys().filter(|key| **key == prewrite.primary);
            prewrite.mutations.len() * prewrite.primary.len()
                + primaries.count() * secondaries_size(&prewrite.secondaries)
        }
        Percolator::LockKeys(lock) => lock.keys.len() * lock.primary.len(),
        _ => 0,
    }
}

/// Returns the size of a transactional record once it is decoded.
pub(crate) fn record_bytes(engine_key: &[u8], record: &Bytes) -> usize {
    if Kind::of(engine_key) == Some(Kind::Lock)
        && let Ok(lock) = Lock::decode(record)
    {
        return lock.size().max(record.len());
    }
    record.len()
}

fn steps_bytes<E>(
    list: &StepList,
    stored: &mut impl FnMut(&[u8]) -> Result<Option<Bytes>, E>,
) -> Result<usize, E> {
    let (claims, mut lengths, mut loaded) = (list.claims(), BTreeMap::new(), 0);
    for Claim { key, needs_payload } in &claims {
        let Some(Ok(value)) = stored(key)?.as_ref().map(StoredValue::decode) else {
            continue;
        };
        let pages = value.paged.filter(|_| *needs_payload);
        let length = value.payload.len() + pages.map_or(0, |head| head.len as usize);
        lengths.insert(key, length);
        loaded += length;
        if loaded > APPLIED_BYTES_MAX {
            return Ok(loaded);
        }
    }
    Ok(loaded.max(produced_bytes(list, lengths)))
}

/// Returns whether a change writes bytes that its entry does not hold.
fn rewrites(change: &Change) -> bool {
    match change {
        Change::Append { .. }
        | Change::Overwrite { .. }
        | Change::Copy { .. }
        | Change::Expire { .. } => true,
        Change::Read
        | Change::Put { .. }
        | Change::Remove
        | Change::Add { .. }
        | Change::AddDecimal { .. } => false,
    }
}
