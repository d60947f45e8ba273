//! Applies Percolator commands. A command's records are read in one batch, and `tinykv-transaction`
//! decides the outcome.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_command::Reply;
use tinykv_keys::engine::{self, Kind};
use tinykv_replica::{ApplyContext, NeedsKeys, Refusal, Region};
use tinykv_transaction::record::{Gone, Newest, Past};
use tinykv_transaction::{Command, Slot, Timestamp, Write, decide};

use super::load_state;
use crate::space;

/// Checks that the region contains all keys of a command.
pub(super) fn check(region: &Arc<Region>, command: &Command) -> Result<(), Refusal> {
    let bounds = space::bounds(region);
    match command.keys().find(|key| !bounds.contains_encoded(key)) {
        None => Ok(()),
        Some(key) => Err(Refusal::KeyNotInRegion {
            key: key.clone(),
            region: Arc::clone(region),
        }),
    }
}

/// Checks that the record of an obsolete long value belongs to a key in the region.
pub(super) fn check_in_region(region: &Arc<Region>, gone: &Bytes) -> Result<(), Refusal> {
    let key = engine::user_key_and_start(gone).map(|(key, _)| key);
    match key.filter(|_| Kind::of(gone) == Some(Kind::Gone)) {
        Some(key) if space::bounds(region).contains_encoded(&key) => Ok(()),
        Some(key) => Err(Refusal::KeyNotInRegion {
            key: Bytes::from(key),
            region: Arc::clone(region),
        }),
        None => Err(Refusal::Malformed {
            problem: "there is no record about a long value at such a key",
        }),
    }
}

/// Removes long values that no reader at the safe point or after it needs.
pub(super) fn drop_bodies(
    keys: &[Bytes],
    context: &mut ApplyContext<'_>,
) -> Result<Reply, NeedsKeys> {
    let records = context.multi_get(keys)?;
    let safe_point = load_state(context).safe_point;
    for (key, record) in keys.iter().zip(records) {
        let gone = record.as_ref().and_then(|record| Gone::decode(record).ok());
        if let Some((user_key, start)) = engine::user_key_and_start(key)
            && gone.is_some_and(|gone| gone.until <= safe_point)
        {
            crate::probe::hit("body_dropped");
            context.delete(Bytes::from(engine::body(&user_key, start)));
            context.delete(key.clone());
        }
    }
    Ok(Reply::Done)
}

pub(super) fn execute(
    command: &Command,
    context: &mut ApplyContext<'_>,
) -> Result<Reply, NeedsKeys> {
    let mut on_disk = Vec::new();
    let slots = Slot::load(command, load_state(context).safe_point, |keys| {
        context.get_each(keys).map(|record| {
            record.unwrap_or_else(|NeedsKeys(keys)| {
                on_disk.extend(keys);
                None
            })
        })
    });
    if !on_disk.is_empty() {
        crate::probe::hit("transaction_parked_its_group");
        return Err(NeedsKeys(on_disk));
    }
    let slots = match slots {
        Ok(slots) => slots,
        Err(error) => return Ok(Reply::Unreadable(error.into())),
    };
    Ok(Reply::Percolated(decide(command, &slots).map(|decision| {
        for write in decision.writes {
            match write {
                Write::Put { key, value } => context.put(key, value),
                Write::Delete { key } => context.delete(key),
            }
        }
        decision.answer
    })))
}

/// Returns whether a record is obsolete at the region's safe point. Without a safe point, no record
/// is.
pub fn is_garbage(
    key: &[u8],
    record: &[u8],
    safe_point: impl FnOnce() -> Option<Timestamp>,
) -> bool {
    let kind = Kind::of(key).filter(|kind| matches!(kind, Kind::Newest | Kind::Past));
    let safe_point = kind.and_then(|_| safe_point());
    let Some(safe_point) = safe_point.filter(|it| *it != Timestamp::ZERO) else {
        return false;
    };
    garbage_from(key, record).is_some_and(|from| from <= safe_point)
}

/// Returns the first safe point at which a record is obsolete, if there is one.
pub(super) fn garbage_from(key: &[u8], record: &[u8]) -> Option<Timestamp> {
    let record = || Bytes::copy_from_slice(record);
    match Kind::of(key)? {
        Kind::Newest => Newest::decode(&record()).ok()?.garbage_from(),
        Kind::Past => {
            let (_, start) = engine::user_key_and_start(key)?;
            Some(Past::decode(&record()).ok()?.garbage_from(Timestamp(start)))
        }
        _ => None,
    }
}
