//! A region's state machine, which applies commands to the region's data.
//!
//! Every decision is made here, when a committed command is applied, from state that all replicas
//! share: the stored values, the command, and the region's small metadata ([`MachineState`]). The
//! region's time in that metadata advances to the command's time only when a decision depends on
//! it, that is, when an expiring value is read or written. Regions without expiring values
//! therefore never rewrite it.

mod archive;
mod draft;
mod effects;
mod ingest;
mod integer;
mod journal;
mod locking;
mod paged;
mod percolator;
mod shorthand;
mod state;
mod steps;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tinykv_command::Shorthand;
use tinykv_command::archive::Mode;
use tinykv_command::value::{PlacementTime, StoredValue, ValueError};
use tinykv_command::{Command, Operation, Reply, Swap, Write};
use tinykv_keys::engine::{self, Kind};
use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{EntryId, GroupId};
use tinykv_replica::{
    ApplyContext, KeyRange, NeedsKeys, ReadError, Reader, Refusal, Region, RegionState, Reshape,
    StateMachine,
};
use tinykv_transaction::{Slot, Timestamp};

use crate::space;

pub use paged::skip_unread_pages;
pub use percolator::is_garbage;
pub use state::MachineState;
pub use steps::{execute_steps, find_wrong_type};

/// Applies commands on raw and transactional keys. It is stateless: all state is in the LSM tree
/// and in the region's state.
#[derive(Clone, Copy, Debug, Default)]
pub struct StoreMachine;

impl StateMachine for StoreMachine {
    type Reply = Reply;
    type Command = Command;

    fn needs_upkeep(machine: &[u8]) -> bool {
        MachineState::decode(machine).is_ok_and(|it| it.may_have_locks() || it.has_journal())
    }

    fn state_key(group: GroupId) -> Bytes {
        Bytes::copy_from_slice(&space::region_state_key(group))
    }

    fn ranges(region: &Region) -> Vec<KeyRange> {
        space::ranges(region)
    }

    fn decode(command: &Bytes) -> Result<Command, Refusal> {
        Command::decode(command).map_err(|_| Refusal::Malformed {
            problem: "this version cannot decode the command",
        })
    }

    fn check(region: &Arc<Region>, command: &Command) -> Result<(), Refusal> {
        let outside = |key: &Bytes| Refusal::KeyNotInRegion {
            key: space::display_key(key),
            region: Arc::clone(region),
        };
        let inside = |key: &Bytes| {
            if space::contains(region, key) {
                Ok(())
            } else {
                Err(outside(key))
            }
        };
        let plain = |stored: &Bytes| {
            if StoredValue::is_plain(stored) {
                Ok(())
            } else {
                Err(Refusal::Malformed {
                    problem: "a value is not in its stored form without expiry",
                })
            }
        };
        let fine = |write: &Write| inside(&write.key).and_then(|()| plain(&write.stored));
        match &command.operation {
            Operation::AdvanceTime | Operation::RaiseSafePoint(_) | Operation::Destroy { .. } => {
                Ok(())
            }
            Operation::Put(write) => fine(write),
            Operation::Delete { key } => inside(key),
            Operation::CompareAndSwap { key, swap, .. } => match swap {
                Swap::Put { stored, .. } => inside(key).and_then(|()| plain(stored)),
                Swap::Delete => inside(key),
            },
            Operation::BatchPut(writes) => writes.iter().try_for_each(fine),
            Operation::BatchDelete { keys } => keys.iter().try_for_each(inside),
            Operation::Shorthand(Shorthand::PutIf { key, stored, .. }) => {
                inside(key).and_then(|()| plain(stored))
            }
            Operation::Shorthand(update) => update.keys().iter().try_for_each(inside),
            Operation::Steps(list) => list.keys().try_for_each(inside),
            Operation::Effects(effects) => {
                let homes = effects.receipts.iter().map(|receipt| &receipt.home);
                effects::check(region, effects.keys().chain(homes))
            }
            Operation::Draft(change) => inside(&change.key),
            Operation::DropPages(garbage) => {
                effects::check(region, garbage.iter().map(|it| &it.key))
            }
            Operation::Journal(command) => journal::check(region, command),
            Operation::Archive(command) => archive::check(region, command),
            Operation::Locking(command) => locking::check(region, command),
            Operation::Percolator(command) => percolator::check(region, command),
            Operation::Ingest(tables) | Operation::IngestNew(tables) => {
                ingest::check(region, tables)
            }
            Operation::DropBodies(keys) => keys
                .iter()
                .try_for_each(|key| percolator::check_in_region(region, key)),
            Operation::DeleteRange { start, end } => match start < end {
                false => Err(Refusal::Malformed {
                    problem: "the range must end after its start",
                }),
                true if space::encloses(region, start, end) => Ok(()),
                true => Err(outside(start)),
            },
        }
    }

    fn keys_to_read(command: &Command) -> Vec<Bytes> {
        match &command.operation {
            Operation::CompareAndSwap { key, .. } => vec![key.clone()],
            Operation::Shorthand(update) => update.keys().to_vec(),
            Operation::Steps(list) => {
                let keys: BTreeSet<Bytes> = list.keys().cloned().collect();
                keys.into_iter().collect()
            }
            Operation::Percolator(command) => Slot::keys_to_read(command),
            Operation::DropBodies(keys) => keys.clone(),
            Operation::Effects(effects) => effects::keys_to_read(effects),
            Operation::Draft(change) => draft::keys_to_read(change),
            _ => Vec::new(),
        }
    }

    fn may_merge_at(border: &[u8]) -> bool {
        !tinykv_keys::is_bootstrap_edge(border)
    }

    fn may_merge(target: &[u8], source: &[u8]) -> bool {
        let [target, source] =
            [target, source].map(|it| MachineState::decode(it).unwrap_or_default().archive);
        archive::may_merge(target, source)
    }

    /// Excludes obsolete records, because compactions drop them at different times on each replica. A
    /// command may copy or remove those that remain, so the records for an archive may differ too.
    fn is_content(state: &RegionState, key: &[u8], value: &Bytes) -> bool {
        !crate::archive::is_record(key)
            && !is_obsolete(key, value, || MachineState::decode(&state.machine).ok())
    }

    /// Combines both states so that no decision of either region is undone. An undecodable state is
    /// kept, so that the corruption is detected later.
    fn merge_data(target: &Bytes, source: &Bytes) -> Bytes {
        match (MachineState::decode(target), MachineState::decode(source)) {
            (Ok(of_target), Ok(of_source)) => match of_target.join(of_source) {
                joined if joined == of_target => target.clone(),
                joined => joined.encode(),
            },
            (Ok(_), Err(_)) => source.clone(),
            _ => target.clone(),
        }
    }

    fn on_reshape(reshape: &Reshape<'_>, part: &Region) -> Vec<(Bytes, Bytes)> {
        journal::hand_over(reshape, part)
    }

    fn restore(&mut self, state: &RegionState, _reader: &dyn Reader) -> Result<(), ReadError> {
        MachineState::decode(&state.machine).map(|_| ())
    }

    fn apply(
        &mut self,
        region: &Arc<Region>,
        entry: EntryId,
        command: Command,
        context: &mut ApplyContext<'_>,
    ) -> Result<Reply, NeedsKeys> {
        let state = load_state(context);
        if !state.has_journal() && state.archive.mode == Mode::Off
            || matches!(command.operation, Operation::Archive(_))
        {
            return execute(region, entry, command, &state, context);
        }
        if state.is_closed() {
            return Ok(Reply::Closed);
        }
        let reply = if state.has_journal() {
            execute_watched(region, entry, command, &state, context)?
        } else {
            execute(region, entry, command, &state, context)?
        };
        if state.archive.mode == Mode::Recording {
            archive::record(region, entry, context);
        }
        Ok(reply)
    }
}

fn execute_watched(
    region: &Region,
    entry: EntryId,
    command: Command,
    state: &MachineState,
    context: &mut ApplyContext<'_>,
) -> Result<Reply, NeedsKeys> {
    let events = journal::Events::of(region, &command.operation, context)?;
    // A locked key was read earlier, so the present time says nothing about its previous value.
    let was_locked = matches!(command.operation, Operation::Locking(_));
    let reply = execute(region, entry, command, state, context)?;
    let time = if was_locked {
        PlacementTime(0)
    } else {
        region_time(context)
    };
    journal::record(region, entry, time, &events, context);
    Ok(reply)
}

fn execute(
    region: &Region,
    entry: EntryId,
    Command { now, operation }: Command,
    state: &MachineState,
    context: &mut ApplyContext<'_>,
) -> Result<Reply, NeedsKeys> {
    let may_have_locks = state.may_have_locks();
    if may_have_locks
        && !planted(Mutant::RawLockOverwritten)
        && let Err(obstacle) = locking::check_unlocked(&operation, context)
    {
        return obstacle.reply(operation);
    }
    match operation {
        Operation::Locking(ref command) => {
            return match locking::execute(region, command, now, context) {
                Ok(answer) => Ok(Reply::Locking(answer)),
                Err(obstacle) => obstacle.reply(operation),
            };
        }
        Operation::AdvanceTime => {
            advance_time(now, context);
        }
        Operation::Put(write) => put(write, now, context),
        Operation::Delete { key } => context.delete(key),
        Operation::BatchPut(writes) => {
            let skipped = usize::from(planted(Mutant::BatchTorn));
            for write in writes.into_iter().skip(skipped) {
                put(write, now, context);
            }
        }
        Operation::BatchDelete { keys } => {
            for key in keys {
                context.delete(key);
            }
        }
        Operation::DeleteRange { start, end } => {
            let range = KeyRange { start, end };
            if may_have_locks && let Some(locks) = space::raw_lock_range(&range) {
                context.delete_range(locks);
            }
            context.delete_range(range);
        }
        Operation::CompareAndSwap {
            key,
            expected,
            swap,
        } => return compare_and_swap(key, expected, swap, now, context),
        Operation::Shorthand(update) => return shorthand::apply(&update, now, context),
        Operation::Steps(list) => {
            return steps::apply(list, now, context);
        }
        Operation::Percolator(command) => return percolator::execute(&command, context),
        Operation::DropBodies(keys) => return percolator::drop_bodies(&keys, context),
        Operation::Ingest(tables) => return ingest::execute(tables, now, context),
        Operation::IngestNew(tables) => return ingest::execute_if_new(tables, now, context),
        Operation::Destroy { start, end } => {
            for range in space::transactional_ranges(region, &start, &end) {
                context.delete_range(range);
            }
            return Ok(Reply::Destroyed(space::resume_key(region, &end)));
        }
        Operation::Effects(effects) => return effects::apply(*effects, now, context),
        Operation::Draft(change) => return draft::apply(*change, now, context),
        Operation::Archive(command) => return Ok(archive::execute(region, *command, context)),
        Operation::DropPages(garbage) => effects::drop_pages(garbage, context),
        Operation::RaiseSafePoint(safe_point) => raise_safe_point(safe_point, context),
        Operation::Journal(command) => journal::execute(region, entry, &command, now, context),
    }
    Ok(Reply::Done)
}

/// Returns whether a record is an expired value or receipt, or a version below the safe point. `state`
/// returns the state of the record's region, if it is known.
pub fn is_obsolete(key: &[u8], value: &[u8], state: impl Fn() -> Option<MachineState>) -> bool {
    if matches!(Kind::of(key), Some(Kind::Newest | Kind::Past)) {
        return is_garbage(key, value, || state().map(|it| it.safe_point));
    }
    deadline(key, value).is_some_and(|at| state().is_some_and(|it| it.has_reached(key, at)))
}

/// Returns the safe point from which a transactional record is obsolete, or the time for any other record.
pub fn deadline(key: &[u8], value: &[u8]) -> Option<u64> {
    match Kind::of(key)? {
        Kind::Raw | Kind::KeyspaceRaw => StoredValue::expiry_of(value).map(|it| it.0),
        Kind::Receipt => engine::attached_numbers(key).map(|[end, _]| end),
        _ => percolator::garbage_from(key, value).map(|it| it.0.max(1)),
    }
}

/// Advances the region's time to the command's time and returns the result. Called when a decision
/// depends on the time.
fn advance_time(now: PlacementTime, context: &mut ApplyContext<'_>) -> PlacementTime {
    let state = load_state(context);
    if state.time < now {
        context.set_machine(MachineState { time: now, ..state }.encode());
    }
    state.time.max(now)
}

fn raise_safe_point(safe_point: Timestamp, context: &mut ApplyContext<'_>) {
    let state = load_state(context);
    if state.safe_point < safe_point {
        let raised = MachineState {
            safe_point,
            ..state
        };
        context.set_machine(raised.encode());
    }
}

/// Returns the region's time.
fn region_time(context: &ApplyContext<'_>) -> PlacementTime {
    load_state(context).time
}

fn load_state(context: &ApplyContext<'_>) -> MachineState {
    MachineState::decode(context.machine()).expect("restored and written by us")
}

fn put(write: Write, now: PlacementTime, context: &mut ApplyContext<'_>) {
    let stored = match write.ttl_ms {
        0 => write.stored,
        ttl_ms => {
            let expires_at = advance_time(now, context).plus_ms(ttl_ms);
            let payload = write.stored.slice(StoredValue::PLAIN_HEADER_LEN..);
            StoredValue {
                collection: None,
                paged: None,
                expires_at: Some(expires_at),
                payload,
            }
            .encode()
        }
    };
    context.put(write.key, stored);
}

fn compare_and_swap(
    key: Bytes,
    expected: Option<Bytes>,
    swap: Swap,
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Reply, NeedsKeys> {
    let stored = context.get(&key)?;
    let previous = match decode_live(stored, now, context) {
        Ok(Some(value)) if let Some(head) = value.collection => {
            return Ok(Reply::WrongType(head.kind));
        }
        Ok(Some(value)) => match paged::assemble(&key[1..], value, Vec::new(), context)? {
            Ok(value) => Some(value.payload),
            Err(error) => return Ok(Reply::Unreadable(error)),
        },
        Ok(None) => None,
        Err(error) => return Ok(Reply::Unreadable(error)),
    };
    let succeeded = previous == expected;
    if succeeded {
        match swap {
            Swap::Put { stored, ttl_ms } => {
                let write = Write {
                    key,
                    stored,
                    ttl_ms,
                };
                put(write, now, context);
            }
            Swap::Delete => context.delete(key),
        }
    }
    Ok(Reply::Swapped {
        succeeded,
        previous,
    })
}

/// Decodes a stored value, returning `None` if it has expired.
fn decode_live(
    stored: Option<Bytes>,
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Option<StoredValue>, ValueError> {
    let Some(stored) = stored else {
        return Ok(None);
    };
    let value = StoredValue::decode(&stored)?;
    if value.ends_at().is_none() {
        return Ok(Some(value));
    }
    // An already expired value must not affect the result, because other replicas may have
    // compacted it away.
    if value.expired_at(region_time(context)) {
        return Ok(None);
    }
    let time = advance_time(now, context);
    Ok((!value.expired_at(time)).then_some(value))
}

#[cfg(test)]
mod tests;
