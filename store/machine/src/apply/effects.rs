//! Applies [`Effects`], and removes the pages of collections that no longer exist.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_command::Reply;
use tinykv_command::effects::{Effects, Garbage, KeyChange, PageChange, PageId, Receipt, Verdict};
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_mutants::{Mutant, planted};
use tinykv_replica::{ApplyContext, KeyRange, NeedsKeys, Refusal, Region};

use super::{advance_time, paged, region_time};
use crate::space::Space;

/// The receipts of a command, with their engine keys.
pub(super) struct KeyedReceipts<'a> {
    receipts: &'a [Receipt],
    keys: Vec<Bytes>,
}

/// Checks that the region contains all these user keys.
pub(super) fn check<'a>(
    region: &Arc<Region>,
    mut keys: impl Iterator<Item = &'a Bytes>,
) -> Result<(), Refusal> {
    match keys.find(|key| !Space::Plain.contains(region, key)) {
        None => Ok(()),
        Some(key) => Err(Refusal::KeyNotInRegion {
            key: key.clone(),
            region: Arc::clone(region),
        }),
    }
}

/// Returns the engine keys that applying the effects reads.
pub(super) fn keys_to_read(effects: &Effects) -> Vec<Bytes> {
    checked_keys(effects)
        .chain(effects.receipts.iter().map(receipt_key))
        .collect()
}

pub(super) fn apply(
    effects: Effects,
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Reply, NeedsKeys> {
    let time = region_time(context).max(now);
    let found = context.multi_get(&checked_keys(&effects).collect::<Vec<_>>())?;
    let is_late = effects.valid_until.is_some_and(|until| until <= time)
        && !planted(Mutant::FieldExpiryIgnored);
    let mut changes = effects.changes.iter();
    let precedes_journal = changes.any(|(_, change)| paged::must_be_whole(change, context));
    let receipts = KeyedReceipts::new(&effects.receipts);
    if is_late || precedes_journal || !receipts.are_new(time, context)? {
        return Ok(Reply::Effects(Verdict::Outdated));
    }
    for (check, stored) in effects.checks.into_iter().zip(found) {
        let value = match stored.as_ref().map(StoredValue::decode).transpose() {
            Ok(value) => value,
            Err(error) => return Ok(Reply::Unreadable(error)),
        };
        // Other replicas may have compacted an expired value away.
        let live = value.filter(|it| !it.expired_at(time) || planted(Mutant::ExpiredHeadCompared));
        if live.map(|it| it.digest()) != check.digest && !planted(Mutant::EffectsUnchecked) {
            return Ok(Reply::Effects(Verdict::Changed(check.key)));
        }
    }
    advance_time(now, context);
    for (key, change) in effects.changes {
        write(&key, change, context);
    }
    receipts.write(context);
    Ok(Reply::Effects(Verdict::Applied))
}

impl KeyedReceipts<'_> {
    pub(super) fn new(receipts: &[Receipt]) -> KeyedReceipts<'_> {
        let keys = receipts.iter().map(receipt_key).collect();
        KeyedReceipts { receipts, keys }
    }

    /// Returns whether none of the calls has expired at `time` or has a receipt.
    pub(super) fn are_new(
        &self,
        time: PlacementTime,
        context: &ApplyContext<'_>,
    ) -> Result<bool, NeedsKeys> {
        if self.receipts.iter().any(|it| it.call.deadline <= time) {
            return Ok(false);
        }
        let found = context.multi_get(&self.keys)?;
        Ok(found.iter().all(Option::is_none) || planted(Mutant::ReceiptUnchecked))
    }

    pub(super) fn write(self, context: &mut ApplyContext<'_>) {
        for (key, receipt) in self.keys.into_iter().zip(self.receipts) {
            context.put(key, receipt.response.clone());
        }
    }
}

pub(super) fn write(key: &[u8], change: KeyChange, context: &mut ApplyContext<'_>) {
    write_pages(key, change.pages, context);
    set(Space::Plain.engine_key(key), change.stored, context);
}

pub(super) fn write_pages(key: &[u8], pages: Vec<PageChange>, context: &mut ApplyContext<'_>) {
    for page in pages {
        set(page.id.engine_key(key), page.contents, context);
    }
}

pub(super) fn drop_pages(garbage: Vec<Garbage>, context: &mut ApplyContext<'_>) {
    for Garbage {
        key,
        generation,
        numbers,
    } in garbage
    {
        let at = |number| PageId { generation, number }.engine_key(&key);
        if numbers.is_empty() {
            let (start, end) = (at(0), at(u64::MAX));
            context.delete_range(KeyRange { start, end });
        }
        numbers.into_iter().for_each(|it| context.delete(at(it)));
    }
}

fn set(engine_key: Bytes, contents: Option<Bytes>, context: &mut ApplyContext<'_>) {
    match contents {
        Some(contents) => context.put(engine_key, contents),
        None => context.delete(engine_key),
    }
}

fn checked_keys(effects: &Effects) -> impl Iterator<Item = Bytes> {
    effects
        .checks
        .iter()
        .map(|check| Space::Plain.engine_key(&check.key))
}

fn receipt_key(receipt: &Receipt) -> Bytes {
    receipt.call.engine_key(&receipt.home)
}
