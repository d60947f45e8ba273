//! Applies the commands of [`tinykv_command::locking`] to a region.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_command::locking::{
    Answer, Blocker, Claim, Decision, Intent, Lock, Locking, Owner, Preparation, Record, Serial,
    Status,
};
use tinykv_command::value::{PlacementTime, StoredValue, ValueError};
use tinykv_command::{Operation, Reply};
use tinykv_keys::engine::{self, Kind};
use tinykv_mutants::{Mutant, planted};
use tinykv_replica::{ApplyContext, NeedsKeys, Refusal, Region};

use super::{MachineState, state};
use crate::limits::ANSWER_BYTES_MAX;
use crate::space::Space;

/// The reason a command cannot be applied at present.
pub(super) enum Obstacle {
    Blocked(Blocker),
    Unreadable(ValueError),
    OnDisk(NeedsKeys),
}

impl Obstacle {
    pub(super) fn reply(self, operation: Operation) -> Result<Reply, NeedsKeys> {
        match self {
            Obstacle::Blocked(blocker) => Ok(Reply::Blocked(Box::new((blocker, operation)))),
            Obstacle::Unreadable(error) => Ok(Reply::Unreadable(error)),
            Obstacle::OnDisk(keys) => Err(keys),
        }
    }

    fn at(engine_key: Vec<u8>, serial: Serial) -> Obstacle {
        let engine_key = engine_key.into();
        Obstacle::Blocked(Blocker { engine_key, serial })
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
) -> Result<(), Obstacle> {
    let keys = operation.raw_keys().into_iter();
    let plain = keys.filter(|key| Kind::of(key) == Some(Kind::Raw));
    let keys: Vec<&[u8]> = plain.map(|key| &key[1..]).collect();
    let locks = load(&keys, engine::raw_lock, Lock::decode, context)?;
    let mut locks = keys.iter().zip(locks);
    let first = locks.find_map(|(key, lock)| Some((key, lock?.serial)));
    first.map_or(Ok(()), |(key, serial)| {
        Err(Obstacle::at(engine::raw_lock(key), serial))
    })
}

pub(super) fn execute(
    region: &Region,
    command: &Locking,
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Answer, Obstacle> {
    let keys = command.keys().into_iter();
    let here = keys
        .take_while(|key| Space::Plain.contains(region, key))
        .count();
    match command {
        Locking::Begin { nonce, claims } => {
            let primary = claims[0].key.clone();
            let at = engine::raw_record(&primary);
            let record = match load_record(&primary, context)? {
                Some(record) if record.nonce == *nonce => record,
                Some(other) => return Err(Obstacle::at(at, other.serial)),
                None => Record {
                    serial: next_serial(context),
                    nonce: *nonce,
                    is_committed: false,
                    keys: claims.iter().map(|claim| claim.key.clone()).collect(),
                },
            };
            let serial = record.serial;
            let answer = lock(Owner { primary, serial }, &claims[..here], now, context)?;
            if answer != Answer::TooLong {
                context.put(at.into(), record.encode());
            }
            Ok(answer)
        }
        Locking::Lock { owner, claims } => lock(owner.clone(), &claims[..here], now, context),
        Locking::Prepare(locks) => prepare(&locks[..here], context),
        Locking::Decide(owner, decision) => decide(owner, *decision, context).map(Answer::Status),
        Locking::Finish {
            owner,
            is_committed,
            keys,
        } => {
            let locks = load(&keys[..here], engine::raw_lock, Lock::decode, context)?;
            for (key, lock) in keys.iter().zip(locks) {
                let Some(lock) = lock.filter(|lock| lock.owner == *owner) else {
                    continue;
                };
                context.delete(engine::raw_lock(key).into());
                match lock.intent {
                    Intent::Put(stored) if *is_committed => {
                        context.put(engine::raw(key).into(), stored)
                    }
                    Intent::Delete if *is_committed => context.delete(engine::raw(key).into()),
                    _ => {}
                }
            }
            Ok(Answer::Served(here))
        }
        Locking::Clear(upto) => {
            let state = state(context);
            let cleared = state.cleared.max(state.locked.min(*upto));
            context.set_machine(MachineState { cleared, ..state }.encode());
            Ok(Answer::Served(0))
        }
    }
}

/// Locks and reads either all of the claimed keys or none.
fn lock(
    owner: Owner,
    claims: &[Claim],
    now: PlacementTime,
    context: &mut ApplyContext<'_>,
) -> Result<Answer, Obstacle> {
    let keys: Vec<&Bytes> = claims.iter().map(|claim| &claim.key).collect();
    let locks = load(&keys, engine::raw_lock, Lock::decode, context)?;
    let values = load(&keys, engine::raw, StoredValue::decode, context)?;
    let (state, locked) = (state(context), next_serial(context));
    let time = state.time.max(now);
    let (mut found, mut bytes) = (Vec::with_capacity(keys.len()), 0);
    for ((claim, lock), value) in claims.iter().zip(locks).zip(values) {
        let serial = match lock {
            None => locked,
            Some(lock) if lock.owner == owner => lock.serial,
            Some(lock) => return Err(Obstacle::at(engine::raw_lock(&claim.key), lock.serial)),
        };
        let mut value = value.filter(|value| !value.expired_at(time));
        match &mut value {
            Some(value) if claim.needs_payload => bytes += value.payload.len(),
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

fn prepare(wanted: &[Preparation], context: &mut ApplyContext<'_>) -> Result<Answer, Obstacle> {
    let keys: Vec<&Bytes> = wanted.iter().map(|it| &it.key).collect();
    let locks = load(&keys, engine::raw_lock, Lock::decode, context)?;
    for (wanted, lock) in wanted.iter().zip(locks) {
        let Some(mut lock) = lock.filter(|lock| lock.serial == wanted.serial) else {
            if planted(Mutant::LostRawLockPrepared) {
                continue;
            }
            return Ok(Answer::LockLost);
        };
        if lock.intent != wanted.intent {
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
) -> Result<Status, Obstacle> {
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

fn next_serial(context: &ApplyContext<'_>) -> Serial {
    Serial(state(context).locked.0 + 1)
}

fn load_record(primary: &Bytes, context: &ApplyContext<'_>) -> Result<Option<Record>, Obstacle> {
    let mut records = load(&[primary], engine::raw_record, Record::decode, context)?;
    Ok(records.pop().flatten())
}

/// Reads and decodes, for each key, the entry at the engine key that `place` maps it to.
fn load<T>(
    keys: &[impl AsRef<[u8]>],
    place: fn(&[u8]) -> Vec<u8>,
    decode: fn(&Bytes) -> Result<T, ValueError>,
    context: &ApplyContext<'_>,
) -> Result<Vec<Option<T>>, Obstacle> {
    let keys: Vec<Bytes> = keys.iter().map(|key| place(key.as_ref()).into()).collect();
    let stored = context.multi_get(&keys).map_err(Obstacle::OnDisk)?;
    let decoded = stored.iter().map(|it| it.as_ref().map(decode).transpose());
    decoded
        .collect::<Result<_, _>>()
        .map_err(Obstacle::Unreadable)
}
