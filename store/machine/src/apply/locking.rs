//! Applies the commands of [`tinykv_command::locking`] to a region.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_command::effects::{KeyChange, PageChange, Receipt};
use tinykv_command::locking::{
    Answer, Blocker, Claim, Decision, Intent, Lock, Locking, Owner, Preparation, Record, Serial,
    Status,
};
use tinykv_command::value::{PlacementTime, StoredValue, ValueError};
use tinykv_command::{Operation, Reply};
use tinykv_keys::engine::{self, Kind};
use tinykv_mutants::{Mutant, planted};
use tinykv_replica::{ApplyContext, NeedsKeys, Refusal, Region};

use super::{MachineState, advance_time, effects, load_state, paged};
use crate::limits::ANSWER_BYTES_MAX;
use crate::space::Space;

/// Bytes of [`Intent::Change`] after which a `Finish` stops. This is part of the log's format.
const FINISH_BYTES_MAX: usize = 4 << 20;

/// The reason a command cannot be applied at present.
pub(super) enum LockingError {
    Blocked(Blocker),
    Unreadable(ValueError),
    OnDisk(NeedsKeys),
}

impl LockingError {
    pub(super) fn reply(self, operation: Operation) -> Result<Reply, NeedsKeys> {
        match self {
            LockingError::Blocked(blocker) => Ok(Reply::Blocked(Box::new((blocker, operation)))),
            LockingError::Unreadable(error) => Ok(Reply::Unreadable(error)),
            LockingError::OnDisk(keys) => Err(keys),
        }
    }

    fn at(engine_key: Vec<u8>, serial: Serial) -> LockingError {
        let engine_key = engine_key.into();
        LockingError::Blocked(Blocker { engine_key, serial })
    }
}

/// Checks that the keys ascend and that the region contains the first one.
pub(super) fn check(region: &Arc<Region>, command: &Locking) -> Result<(), Refusal> {
    let keys = command.keys();
    match keys.first() {
        Some(key) if !Space::Plain.contains(region, key) => Err(Refusal::KeyNotInRegion {
            key: (*key).clone(),
            region: Arc::clone(region),
        }),
        Some(_) if keys.is_sorted_by(|one, next| one < next) => Ok(()),
        None if matches!(command, Locking::Clear(_)) => Ok(()),
        _ => Err(Refusal::Malformed {
            problem: "the keys to lock are missing or do not ascend",
        }),
    }
}

/// Rejects an ordinary operation that accesses a locked key.
pub(super) fn check_unlocked(
    operation: &Operation,
    context: &ApplyContext<'_>,
) -> Result<(), LockingError> {
    let keys = operation.raw_keys().into_iter();
    let plain = keys.filter(|key| Kind::of(key) == Some(Kind::Raw));
    let mut keys: Vec<&[u8]> = plain.map(|key| &key[1..]).collect();
    if let Operation::Effects(effects) = operation
        && !planted(Mutant::EffectsIgnoreLock)
    {
        keys.extend(effects.keys().map(|key| &key[..]));
        keys.sort_unstable();
        keys.dedup();
    }
    let locks = load(&keys, engine::raw_lock, Lock::decode, context)?;
    let mut locks = keys.iter().zip(locks);
    let first = locks.find_map(|(key, lock)| Some((key, lock?.serial)));
    first.map_or(Ok(()), |(key, serial)| {
        Err(LockingError::at(engine::raw_lock(key), serial))
    })
}

pub(super) fn execute(
    region: &Region,
    command: &Locking,
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Answer, LockingError> {
    let keys = command.keys().into_iter();
    let here = keys
        .take_while(|key| Space::Plain.contains(region, key))
        .count();
    match command {
        Locking::Begin { nonce, claims } => {
            begin(*nonce, &command.keys(), &claims[..here], now, context)
        }
        Locking::Open { nonce, primary } => begin(*nonce, &[primary], &[], now, context),
        Locking::Lock { owner, claims } => lock(owner.clone(), &claims[..here], now, context),
        Locking::TryLock { owner, claims } => {
            match lock(owner.clone(), &claims[..here], now, context) {
                Err(LockingError::Blocked(_)) => Ok(Answer::LockLost),
                answer => answer,
            }
        }
        Locking::Stage {
            key,
            serial,
            index,
            pages,
        } => {
            let lock = load(&[key], engine::raw_lock, Lock::decode, context)?.remove(0);
            if !lock.is_some_and(|it| it.serial == *serial && it.intent == Intent::Keep) {
                return Ok(Answer::LockLost);
            }
            let at = serial.staged_page(*index).engine_key(key);
            context.put(at, PageChange::encode_all(pages));
            Ok(Answer::Served(1))
        }
        Locking::Prepare(locks) => prepare(&locks[..here], context),
        Locking::PrepareAt(time, locks) => {
            let answer = prepare(&locks[..here], context)?;
            advance_time(*time, context);
            Ok(answer)
        }
        Locking::Decide(owner, decision) => decide(owner, *decision, context).map(Answer::Status),
        Locking::Commit {
            owner,
            keys,
            receipts,
        } => commit(region, owner, keys, receipts, context).map(Answer::Status),
        Locking::Finish {
            owner,
            is_committed,
            keys,
        } => {
            let status = if *is_committed {
                Status::Committed
            } else {
                Status::Over
            };
            finish(owner, status, &keys[..here], context).map(Answer::Served)
        }
        Locking::Clear(upto) => {
            let state = load_state(context);
            let cleared = state.cleared.max(state.locked.min(*upto));
            context.set_machine(MachineState { cleared, ..state }.encode());
            Ok(Answer::Served(0))
        }
    }
}

/// Writes a record that lists `keys` at the first of them, and locks the claimed keys.
fn begin(
    nonce: u64,
    keys: &[&Bytes],
    claims: &[Claim],
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Answer, LockingError> {
    let primary = keys[0].clone();
    let at = engine::raw_record(&primary);
    let record = match load_record(&primary, context)? {
        Some(record) if record.nonce == nonce => record,
        Some(other) => return Err(LockingError::at(at, other.serial)),
        None => Record {
            serial: next_serial(context),
            nonce,
            is_committed: false,
            keys: keys.iter().copied().cloned().collect(),
        },
    };
    let serial = record.serial;
    let answer = lock(Owner { primary, serial }, claims, now, context)?;
    if answer != Answer::TooLong {
        context.put(at.into(), record.encode());
    }
    Ok(answer)
}

/// Locks and reads either all of the claimed keys or none.
fn lock(
    owner: Owner,
    claims: &[Claim],
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Answer, LockingError> {
    let keys: Vec<&Bytes> = claims.iter().map(|claim| &claim.key).collect();
    let locks = load(&keys, engine::raw_lock, Lock::decode, context)?;
    // This lets a transaction remove or replace a damaged string. It comes after the locks, which must be read
    // whole. Only the answer depends on the payload of a single key, and its leader completes a collection's head.
    if matches!(claims, [only] if !only.needs_payload) {
        context.omit_payloads();
    }
    let values = load(&keys, engine::raw, StoredValue::decode, context)?;
    let (state, locked) = (load_state(context), next_serial(context));
    let time = state.time.max(now);
    let (mut found, mut bytes) = (Vec::with_capacity(keys.len()), 0);
    for ((claim, lock), value) in claims.iter().zip(locks).zip(values) {
        let serial = match lock {
            None => locked,
            Some(lock) if lock.owner == owner => lock.serial,
            Some(lock) => return Err(LockingError::at(engine::raw_lock(&claim.key), lock.serial)),
        };
        let mut value = value.filter(|value| !value.expired_at(time));
        match &mut value {
            Some(value) if claim.needs_payload || value.collection.is_some() => {
                bytes += value.payload.len()
            }
            Some(value) => value.payload = Bytes::new(),
            None => {}
        }
        found.push((serial, value));
    }
    if bytes > ANSWER_BYTES_MAX {
        return Ok(Answer::TooLong);
    }
    let new = Lock {
        serial: locked,
        owner: owner.clone(),
        intent: Intent::Keep,
    };
    let new = new.encode();
    for (key, (serial, _)) in keys.iter().zip(&found) {
        if *serial == locked {
            context.put(engine::raw_lock(key).into(), new.clone());
        }
    }
    let state = MachineState {
        time,
        locked,
        ..state
    };
    context.set_machine(state.encode());
    Ok(Answer::Locked { owner, time, found })
}

fn prepare(wanted: &[Preparation], context: &mut ApplyContext<'_>) -> Result<Answer, LockingError> {
    let keys: Vec<&Bytes> = wanted.iter().map(|it| &it.key).collect();
    let locks = load(&keys, engine::raw_lock, Lock::decode, context)?;
    for (wanted, lock) in wanted.iter().zip(locks) {
        let Some(mut lock) = lock.filter(|lock| lock.serial == wanted.serial) else {
            if planted(Mutant::LostRawLockPrepared) {
                continue;
            }
            return Ok(Answer::LockLost);
        };
        // A late copy must not reset the count of staged parts.
        if lock.intent != wanted.intent && !matches!(lock.intent, Intent::Change { .. }) {
            lock.intent = wanted.intent.clone();
            context.put(engine::raw_lock(&wanted.key).into(), lock.encode());
        }
    }
    Ok(Answer::Served(wanted.len()))
}

fn decide(
    owner: &Owner,
    decision: Decision,
    context: &mut ApplyContext<'_>,
) -> Result<Status, LockingError> {
    let record = load_record(&owner.primary, context)?;
    let Some(mut record) = record.filter(|record| record.serial == owner.serial) else {
        return Ok(Status::Over);
    };
    let at = Bytes::from(engine::raw_record(&owner.primary));
    Ok(match (decision, record.is_committed) {
        (Decision::Commit, false) => {
            record.is_committed = true;
            context.put(at, record.encode());
            Status::Committed
        }
        (Decision::RollBack, false) | (Decision::Forget, true) => {
            context.delete(at);
            Status::Over
        }
        (Decision::Ask | Decision::Commit | Decision::RollBack, true) => Status::Committed,
        (Decision::Ask | Decision::Forget, false) => Status::Open,
    })
}

fn commit(
    region: &Region,
    owner: &Owner,
    keys: &[Bytes],
    receipts: &[Receipt],
    context: &mut ApplyContext<'_>,
) -> Result<Status, LockingError> {
    let record = load_record(&owner.primary, context)?;
    let Some(mut record) = record.filter(|record| record.serial == owner.serial) else {
        return Ok(Status::Over);
    };
    if record.is_committed {
        return Ok(Status::Committed);
    }
    let is_here = |receipt: &Receipt| Space::Plain.contains(region, &receipt.home);
    let keyed = effects::KeyedReceipts::new(receipts);
    if !receipts.iter().all(is_here)
        || !keyed
            .are_new(load_state(context).time, context)
            .map_err(LockingError::OnDisk)?
    {
        return Ok(Status::Open);
    }
    (record.is_committed, record.keys) = (true, keys.to_vec());
    context.put(engine::raw_record(&owner.primary).into(), record.encode());
    keyed.write(context);
    Ok(Status::Committed)
}

/// Removes a decided transaction's locks, and returns the number of leading keys that are finished.
fn finish(
    owner: &Owner,
    status: Status,
    keys: &[Bytes],
    context: &mut ApplyContext<'_>,
) -> Result<usize, LockingError> {
    let locks = load(keys, engine::raw_lock, Lock::decode, context)?;
    let mut bytes = 0;
    for (finished, (key, lock)) in keys.iter().zip(locks).enumerate() {
        let Some(mut lock) = lock.filter(|lock| lock.owner == *owner) else {
            continue;
        };
        if bytes > FINISH_BYTES_MAX {
            return Ok(finished);
        }
        let at = Bytes::from(engine::raw_lock(key));
        if status != Status::Committed {
            lock.intent = Intent::Keep;
        }
        match lock.intent {
            Intent::Keep => {}
            Intent::Put(stored) => context.put(engine::raw(key).into(), stored),
            Intent::Delete => context.delete(engine::raw(key).into()),
            Intent::Change {
                mut change,
                staged: 0,
            } => {
                if paged::must_be_whole(&change, context) {
                    make_whole(key, &mut change, context)?;
                }
                bytes += change.encoded_len();
                effects::write(key, change, context);
            }
            Intent::Change { ref mut staged, .. } => {
                *staged -= 1;
                let part = lock.serial.staged_page(*staged).engine_key(key);
                let encoded = context.get(&part).map_err(LockingError::OnDisk)?;
                let pages = PageChange::decode_all(&encoded.unwrap_or_default())
                    .map_err(|error| LockingError::Unreadable(error.into()))?;
                effects::write_pages(key, pages, context);
                context.delete(part);
                context.put(at, lock.encode());
                return Ok(finished);
            }
        }
        context.delete(at);
    }
    Ok(keys.len())
}

/// Turns the change of a paged string into a put of the whole value.
fn make_whole(
    key: &[u8],
    change: &mut KeyChange,
    context: &ApplyContext<'_>,
) -> Result<(), LockingError> {
    if let Some(stored) = &mut change.stored {
        let head = StoredValue::decode(stored).map_err(LockingError::Unreadable)?;
        let whole = paged::assemble(key, head, std::mem::take(&mut change.pages), context);
        *stored = whole
            .map_err(LockingError::OnDisk)?
            .map_err(LockingError::Unreadable)?
            .encode();
    }
    Ok(())
}

fn next_serial(context: &ApplyContext<'_>) -> Serial {
    Serial(load_state(context).locked.0 + 1)
}

fn load_record(
    primary: &Bytes,
    context: &ApplyContext<'_>,
) -> Result<Option<Record>, LockingError> {
    let mut records = load(&[primary], engine::raw_record, Record::decode, context)?;
    Ok(records.pop().flatten())
}

/// Reads and decodes, for each key, the entry at the engine key that `place` maps it to.
fn load<T>(
    keys: &[impl AsRef<[u8]>],
    place: fn(&[u8]) -> Vec<u8>,
    decode: fn(&Bytes) -> Result<T, ValueError>,
    context: &ApplyContext<'_>,
) -> Result<Vec<Option<T>>, LockingError> {
    let keys: Vec<Bytes> = keys.iter().map(|key| place(key.as_ref()).into()).collect();
    let stored = context.multi_get(&keys).map_err(LockingError::OnDisk)?;
    let decoded = stored.iter().map(|it| it.as_ref().map(decode).transpose());
    decoded
        .collect::<Result<_, _>>()
        .map_err(LockingError::Unreadable)
}
