//! Writes a region's journals.
//!
//! Records are derived from a command's writes, so no operation can bypass them. Those writes must then be
//! the same on all replicas, even if a compaction has dropped an expired value on some.

mod events;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_command::journal::{
    Change, ChangeKind, Family, JournalCommand, JournalId, Mark, Record, Span,
};
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_keys::engine::Kind;
use tinykv_mutants::{Mutant, planted};
use tinykv_raft::EntryId;
use tinykv_replica::{
    ApplyContext, KeyRange, Observation, Refusal, Region, RegionState, Reshape, Write,
};
use tinykv_transaction::Timestamp;
use tinykv_transaction::record::Newest;

use super::{MachineState, load_state};
use crate::journal::signal::JournalSignal;
use crate::journal::{self, record_key, span};

pub(super) use events::Events;

/// Maximum size of a record with several changes. This is part of the log's format.
const RECORD_BYTES_MAX: usize = 4 << 20;

/// Checks that the region holds the journal that a command names.
pub(super) fn check(region: &Arc<Region>, command: &JournalCommand) -> Result<(), Refusal> {
    match command {
        JournalCommand::Trim(JournalId { family, anchor }, _)
            if !span(*family, region).is_some_and(|own| own.contains(anchor)) =>
        {
            Err(Refusal::KeyNotInRegion {
                key: anchor.clone(),
                region: Arc::clone(region),
            })
        }
        _ => Ok(()),
    }
}

pub(super) fn execute(
    region: &Region,
    entry: EntryId,
    command: &JournalCommand,
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) {
    let mut state = load_state(context);
    match *command {
        JournalCommand::Renew(family) if state.renewed[family as usize] < now => {
            if !state.is_watched(family) {
                append(
                    region,
                    family,
                    entry_mark(region, entry),
                    Vec::new(),
                    context,
                );
            }
            state.renewed[family as usize] = now;
            context.set_machine(state.encode());
        }
        JournalCommand::End(family, renewed) if state.renewed[family as usize] <= renewed => {
            end(region, family, context)
        }
        JournalCommand::Trim(ref journal, mark) => context.delete_range(KeyRange {
            start: journal::range(journal).start,
            end: record_key(journal, mark),
        }),
        JournalCommand::Renew(_) | JournalCommand::End(..) => {}
    }
}

/// Removes the journals of all watched families.
pub(super) fn end_all(region: &Region, context: &mut ApplyContext<'_>) {
    let state = load_state(context);
    for family in Family::ALL.into_iter().filter(|it| state.is_watched(*it)) {
        end(region, family, context);
    }
}

fn end(region: &Region, family: Family, context: &mut ApplyContext<'_>) {
    if let Some(range) = journal::region_range(family, region) {
        context.delete_range(range);
    }
    let mut state = load_state(context);
    state.renewed[family as usize] = PlacementTime(0);
    context.set_machine(state.encode());
    signal(context, JournalSignal::Ended);
}

/// Records the writes of the command that was just executed.
pub(super) fn record(
    region: &Region,
    entry: EntryId,
    time: PlacementTime,
    events: &Events,
    context: &mut ApplyContext<'_>,
) {
    let state = load_state(context);
    for family in Family::ALL.into_iter().filter(|it| state.is_watched(*it)) {
        let (mut mark, mut changes, mut bytes) = (entry_mark(region, entry), Vec::new(), 0);
        for at in 0..context.writes().len() {
            let Some(mut change) = write_to_change(family, &context.writes()[at]) else {
                continue;
            };
            (change.time, change.events) = (time, events.for_key(&change.key));
            if bytes > 0 && bytes + change.size() > RECORD_BYTES_MAX {
                append(region, family, mark, std::mem::take(&mut changes), context);
                (mark.part, bytes) = (mark.part + 1, 0);
            }
            bytes += change.size();
            changes.push(change);
        }
        if !changes.is_empty() {
            append(region, family, mark, changes, context);
        }
    }
}

/// Returns the hand-overs for the journals that `part` holds after a split or merge.
pub(super) fn hand_over(reshape: &Reshape<'_>, part: &Region) -> Vec<(Bytes, Bytes)> {
    let mark = Mark {
        index: 0,
        ..entry_mark(part, reshape.entry)
    };
    let mut records = Vec::new();
    for family in Family::ALL {
        let is_watched = |it: &&RegionState| {
            MachineState::decode(&it.machine).is_ok_and(|it| it.is_watched(family))
        };
        let watched: Vec<_> = reshape.before.iter().copied().filter(is_watched).collect();
        let Some(own) = span(family, part).filter(|_| !watched.is_empty()) else {
            continue;
        };
        let parts: Vec<Span> = reshape
            .after
            .iter()
            .filter_map(|it| span(family, it))
            .collect();
        let anchors: BTreeSet<Bytes> = watched
            .iter()
            .filter_map(|it| Some(span(family, &it.region)?.start))
            .collect();
        let at = |anchor| record_key(&JournalId { family, anchor }, mark);
        if !anchors.contains(&own.start) {
            records.push((at(own.start.clone()), Record::Changes(Vec::new()).encode()));
        }
        for anchor in anchors {
            if own.contains(&anchor) && !planted(Mutant::HandOverLeftOut) {
                records.push((at(anchor), Record::HandOver(parts.clone()).encode()));
            }
        }
    }
    records
}

fn append(
    region: &Region,
    family: Family,
    mark: Mark,
    changes: Vec<Change>,
    context: &mut ApplyContext<'_>,
) {
    if let Some(Span { start: anchor, .. }) = span(family, region) {
        context.put(
            record_key(&JournalId { family, anchor }, mark),
            Record::Changes(changes).encode(),
        );
        signal(context, JournalSignal::Appended);
    }
}

fn signal(context: &mut ApplyContext<'_>, signal: JournalSignal) {
    let Observation { key, kind } = signal.into();
    context.observe(key, kind);
}

fn entry_mark(region: &Region, entry: EntryId) -> Mark {
    Mark {
        version: region.epoch.version,
        index: entry.index.0,
        part: 0,
        stamp: entry.term.0 << 32 | region.epoch.conf_ver & u64::from(u32::MAX),
    }
}

/// Returns the change that a write makes to the family's keys, if any. A value that cannot be decoded is
/// no change, because no read returns it either.
fn write_to_change(family: Family, write: &Write) -> Option<Change> {
    let user_key =
        |key: &Bytes| (Kind::of(key) == Some(journal::value_kind(family))).then(|| key.slice(1..));
    match (write, family) {
        (Write::Put(key, stored), Family::Raw) => Some(journal::raw_put(
            user_key(key)?,
            StoredValue::decode(stored).ok()?,
        )),
        (Write::Put(key, stored), Family::Transactional) => {
            let (key, newest) = (user_key(key)?, Newest::decode(stored).ok()?);
            let is_change =
                newest.touched == Timestamp::ZERO || planted(Mutant::LockOnlyCommitReported);
            Some(journal::committed_change(
                key,
                newest.version.filter(|_| is_change)?,
            ))
        }
        (Write::Delete(key), _) => Some(Change::new(user_key(key)?, ChangeKind::Delete)),
        (Write::DeleteRange(range), _) => {
            let (start, end) = (user_key(&range.start)?, journal::user_span(range).end);
            Some(Change::new(start, ChangeKind::DeleteRange { end }))
        }
        // A watched region ingests nothing.
        (Write::Ingest(_), _) => None,
    }
}
