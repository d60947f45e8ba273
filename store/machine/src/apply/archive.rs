//! Records a region's writes for an archive, and applies the commands of [`tinykv_command::archive`].

use std::mem::take;

use bytes::BytesMut;
use tinykv_command::Reply;
use tinykv_command::archive::{
    Action, ArchiveCommand, ArchiveState, EngineWrite, LogPosition, Mode, Watermarks,
};
use tinykv_command::locking::Serial;
use tinykv_keys::engine::Kind;
use tinykv_mutants::{Mutant, planted};
use tinykv_raft::EntryId;
use tinykv_replica::{ApplyContext, KeyRange, Refusal, Region, Write};

use super::{MachineState, journal, load_state};
use crate::{archive, space};

/// Maximum size of a record with several writes.
const RECORD_BYTES_MAX: usize = 1 << 20;

/// Checks that a command changes only the region's own keys.
pub(super) fn check(region: &Region, command: &ArchiveCommand) -> Result<(), Refusal> {
    let is_inside = match &command.action {
        Action::Enter { .. } | Action::Abandon => true,
        Action::Trim(anchors) => anchors.iter().all(|(anchor, _)| region.contains(anchor)),
        Action::Replay { writes, .. } => {
            let ranges = space::data_ranges(region);
            let range_of = |key: &[u8]| {
                ranges
                    .iter()
                    .find(|it| it.start.first() == key.first() && it.contains(key))
            };
            writes.iter().all(|write| match write {
                EngineWrite::Put(key, _) | EngineWrite::Delete(key) => range_of(key).is_some(),
                EngineWrite::DeleteRange(start, end) => {
                    range_of(start).is_some_and(|it| *end <= it.end)
                        || planted(Mutant::ReplayNotClipped)
                }
                EngineWrite::Table(_) => false,
            })
        }
    };
    is_inside.ok_or(Refusal::Malformed {
        problem: "an archive's command has keys of another region",
    })
}

/// Returns whether two regions may merge. A merge thus never lowers a key's series or position.
pub(super) fn may_merge(one: ArchiveState, other: ArchiveState) -> bool {
    match (one.mode, other.mode) {
        (Mode::Off, Mode::Off) => true,
        (Mode::Recording, Mode::Recording) => one.series == other.series,
        _ => planted(Mutant::MergeIgnoresSeries),
    }
}

pub(super) fn execute(
    region: &Region,
    ArchiveCommand { series, action }: ArchiveCommand,
    context: &mut ApplyContext<'_>,
) -> Reply {
    let own = load_state(context).archive;
    match action {
        Action::Enter {
            mode,
            clears_data,
            watermarks,
        } if own.may_enter(series, mode) || planted(Mutant::LateStartAccepted) => {
            let mode = match (own.mode, mode) {
                (_, Mode::Standby) if clears_data => {
                    space::data_ranges(region)
                        .into_iter()
                        .for_each(|it| context.delete_range(it));
                    mode
                }
                (Mode::Off | Mode::Recording | Mode::Detached, Mode::Standby) => Mode::Detached,
                _ => mode,
            };
            if own.mode.is_closed() && !mode.is_closed() {
                promote(watermarks, context);
            }
            enter(
                region,
                ArchiveState {
                    series,
                    mode,
                    ..ArchiveState::default()
                },
                context,
            );
        }
        _ if series != own.series => return Reply::Stored(false),
        Action::Abandon => {
            let mode = if own.mode.is_closed() {
                Mode::Detached
            } else {
                Mode::Off
            };
            enter(region, ArchiveState { mode, ..own }, context);
        }
        Action::Trim(anchors) => {
            for (anchor, last) in anchors {
                context.delete_range(archive::between(&anchor, LogPosition::default(), last));
            }
        }
        Action::Replay {
            from,
            to,
            watermarks,
            writes,
        } if own.mode == Mode::Standby
            && (from == own.replayed || planted(Mutant::ReplayRepeated)) =>
        {
            for write in writes {
                match write {
                    EngineWrite::Put(key, value) => context.put(key, value),
                    EngineWrite::Delete(key) => context.delete(key),
                    EngineWrite::DeleteRange(start, end) => {
                        context.delete_range(KeyRange { start, end })
                    }
                    EngineWrite::Table(_) => unreachable!("the check refuses tables"),
                }
            }
            let mut state = advance(load_state(context), watermarks);
            state.archive.replayed = to;
            context.set_machine(state.encode());
        }
        Action::Enter { .. } | Action::Replay { .. } => return Reply::Stored(false),
    }
    Reply::Stored(true)
}

/// Records the writes of the command that was just executed.
pub(super) fn record(region: &Region, entry: EntryId, context: &mut ApplyContext<'_>) {
    let position = LogPosition {
        version: region.epoch.version,
        index: entry.index.0,
    };
    let key = |part| archive::record_key(&region.start, position, part);
    let (mut record, mut part) = (BytesMut::new(), 0);
    for at in 0..context.writes().len() {
        let Some(write) = to_archived(&context.writes()[at]) else {
            continue;
        };
        if !record.is_empty() && record.len() + write.encoded_len() > RECORD_BYTES_MAX {
            context.put(key(part), take(&mut record).freeze());
            part += 1;
        }
        record.reserve(write.encoded_len());
        write.encode_into(&mut record);
    }
    if !record.is_empty() {
        context.put(key(part), record.freeze());
    }
}

fn to_archived(write: &Write) -> Option<EngineWrite> {
    let is_archived = |key: &[u8]| match Kind::of(key) {
        Some(Kind::Page) if planted(Mutant::PagesNotRecorded) => false,
        Some(Kind::Body) if planted(Mutant::BodiesNotRecorded) => false,
        _ => archive::is_archived(key),
    };
    match write {
        Write::Put(key, value) => {
            is_archived(key).then(|| EngineWrite::Put(key.clone(), value.clone()))
        }
        Write::Delete(key) => is_archived(key).then(|| EngineWrite::Delete(key.clone())),
        Write::DeleteRange(KeyRange { start, end }) => {
            is_archived(start).then(|| EngineWrite::DeleteRange(start.clone(), end.clone()))
        }
        Write::Ingest(_) if planted(Mutant::IngestNotRecorded) => None,
        Write::Ingest(table) => Some(EngineWrite::Table(table.bytes().clone())),
    }
}

fn enter(region: &Region, next: ArchiveState, context: &mut ApplyContext<'_>) {
    if next.mode.is_closed() {
        // Watchers would miss the replayed writes.
        journal::end_all(region, context);
    }
    let mut state = load_state(context);
    if state.archive.mode.has_records() && next.mode != Mode::Sealed {
        context.delete_range(archive::range(&space::bounds(region)));
    }
    state.archive = next;
    context.set_machine(state.encode());
}

/// Makes the state valid for the keys and locks of any region of a cut.
fn promote(watermarks: Watermarks, context: &mut ApplyContext<'_>) {
    let mut state = advance(load_state(context), watermarks);
    if !planted(Mutant::PromotionKeepsSerial) {
        (state.locked, state.cleared) = (state.locked.max(watermarks.locked), Serial(0));
    }
    context.set_machine(state.encode());
}

fn advance(state: MachineState, watermarks: Watermarks) -> MachineState {
    MachineState {
        time: state.time.max(watermarks.time),
        safe_point: state.safe_point.max(watermarks.safe_point),
        ..state
    }
}
