//! Ingestion of prebuilt tables from a log entry. Tables are ingested only if they conflict with no
//! lock and no version, and if no journal would miss them.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_command::Reply;
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_keys::engine::{self, Kind};
use tinykv_lsm::TableImage;
use tinykv_mutants::{Mutant, planted};
use tinykv_replica::{ApplyContext, NeedsKeys, Refusal, Region};

use super::{advance_time, is_garbage, load_state};
use crate::space;

/// Checks that each table is contained in one of the region's engine ranges.
pub(super) fn check(region: &Arc<Region>, tables: &[Bytes]) -> Result<(), Refusal> {
    let ranges = space::data_ranges(region);
    for bytes in tables {
        let table = TableImage::parse(bytes.clone()).map_err(|_| Refusal::Malformed {
            problem: "the bytes are not a valid table",
        })?;
        let [first, last] = table.bounds();
        if !ranges
            .iter()
            .any(|range| range.contains(first) && range.contains(last))
        {
            return Err(Refusal::KeyNotInRegion {
                key: space::display_key(last),
                region: Arc::clone(region),
            });
        }
    }
    Ok(())
}

pub(super) fn execute(
    tables: Vec<Bytes>,
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Reply, NeedsKeys> {
    if load_state(context).has_journal() && !planted(Mutant::WatchedIngestAccepted) {
        return Ok(Reply::Stored(false));
    }
    let tables: Vec<_> = tables
        .into_iter()
        .map(|it| TableImage::parse(it).expect("it was checked"))
        .collect();
    for table in &tables {
        let is_free = match Kind::of(table.bounds()[0]) {
            Some(Kind::Raw) => !load_state(context).may_have_locks(),
            Some(Kind::KeyspaceRaw | Kind::Body) => true,
            Some(Kind::Newest) => are_keys_new(table, context)?,
            _ => false,
        };
        if !is_free {
            return Ok(Reply::Stored(false));
        }
    }
    advance_time(now, context);
    tables.into_iter().for_each(|table| context.ingest(table));
    Ok(Reply::Stored(true))
}

/// Ingests the tables unless one of their raw keys has a value.
pub(super) fn execute_if_new(
    tables: Vec<Bytes>,
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Reply, NeedsKeys> {
    let mut keys = Vec::new();
    for bytes in &tables {
        let Ok(pairs) = TableImage::parse(bytes.clone()).and_then(|table| table.pairs()) else {
            return Ok(Reply::Stored(false));
        };
        keys.extend(
            pairs
                .into_iter()
                .map(|(key, _)| key)
                .filter(|key| space::is_raw(key)),
        );
    }
    // An expired value counts as absent, because a compaction may have dropped it on another
    // replica.
    let time = load_state(context).time;
    let is_gone = |stored: &Bytes| StoredValue::expiry_of(stored).is_some_and(|at| at <= time);
    if context.multi_get_new(&keys)?.iter().flatten().all(is_gone) {
        execute(tables, now, context)
    } else {
        Ok(Reply::Stored(false))
    }
}

/// Returns whether all keys in a table of versions are free of locks and of versions that a reader
/// may need.
fn are_keys_new(table: &TableImage, context: &ApplyContext<'_>) -> Result<bool, NeedsKeys> {
    let Ok(pairs) = table.pairs() else {
        return Ok(false);
    };
    let (locks, keys): (Vec<Bytes>, Vec<Bytes>) = pairs
        .into_iter()
        .map(|(key, _)| (engine::lock(&key[1..]).into(), key))
        .unzip();
    if context.multi_get_new(&locks)?.iter().any(Option::is_some) {
        return Ok(false);
    }
    let safe_point = load_state(context).safe_point;
    let mut records = keys.iter().zip(context.multi_get_new(&keys)?);
    Ok(records
        .all(|(key, record)| record.is_none_or(|it| is_garbage(key, &it, || Some(safe_point)))))
}
