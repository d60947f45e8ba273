//! The encoding of Percolator commands.
//!
//! ```text
//! 13 prewrite           start primary number{6} flags keys mutation*
//! 14 commit             start commit:u64 keys
//! 15 roll back          start keys
//! 16 lock keys          start primary number{3} flags count:u32 (bytes assertion:u8)*
//! 17 unlock keys        start for_update:u64 keys
//! 18 heartbeat          start primary ttl_ms:u64
//! 19 check status       start primary caller:u64 now:u64 flags
//! 20 check secondaries  start keys
//! 21 resolve            start commit:u64 keys       (commit 0: rolled back)
//! start, number = u64
//! primary  = bytes
//! keys     = count:u32 bytes*
//! flags    = u8, one bit per boolean, in field order
//! mutation = bytes action:u8 value:bytes check:u8 assertion:u8
//! ```
//!
//! Numbers also appear in field order. Actions are 0 put, 1 insert, 2 delete, 3 lock, 4 check that
//! there is no value. Checks are 0 conflicts, 1 locked, 2 nothing. Assertions are 0 none, 1 exists,
//! 2 does not exist.

use bytes::{BufMut, Bytes, BytesMut};
use tinykv_transaction::Timestamp;
use tinykv_transaction::command::{
    Action, Assertion, Check, CheckStatus, Command, LockKeys, Mutation, Prewrite,
};

use super::{CommandError, Input, bytes_len, put_bytes, put_len};

const PREWRITE: u8 = 13;
const COMMIT: u8 = 14;
const ROLL_BACK: u8 = 15;
const LOCK_KEYS: u8 = 16;
const UNLOCK_KEYS: u8 = 17;
const HEARTBEAT: u8 = 18;
const CHECK_STATUS: u8 = 19;
const CHECK_SECONDARIES: u8 = 20;
const RESOLVE: u8 = 21;

/// Returns the encoded length of the command after its kind byte.
pub(super) fn len(command: &Command) -> usize {
    const NUMBER_LEN: usize = 8;
    const FLAGS_LEN: usize = 1;
    let rest = match command {
        Command::Prewrite(it) => {
            let mutation =
                |it: &Mutation| bytes_len(&it.key) + 1 + 4 + mutation_value(it).len() + 2;
            let mutations = it.mutations.iter().map(mutation);
            bytes_len(&it.primary)
                + 6 * NUMBER_LEN
                + FLAGS_LEN
                + keys_len(&it.secondaries)
                + 4
                + mutations.sum::<usize>()
        }
        Command::LockKeys(it) => {
            let keys = it.keys.iter().map(|(key, _)| bytes_len(key) + 1);
            bytes_len(&it.primary) + 3 * NUMBER_LEN + FLAGS_LEN + 4 + keys.sum::<usize>()
        }
        Command::CheckStatus(it) => bytes_len(&it.primary) + 2 * NUMBER_LEN + FLAGS_LEN,
        Command::Heartbeat { primary, .. } => bytes_len(primary) + NUMBER_LEN,
        Command::Commit { keys, .. }
        | Command::UnlockKeys { keys, .. }
        | Command::Resolve { keys, .. } => NUMBER_LEN + keys_len(keys),
        Command::RollBack { keys, .. } | Command::CheckSecondaries { keys, .. } => keys_len(keys),
    };
    NUMBER_LEN + rest
}

pub(super) fn put(out: &mut BytesMut, command: &Command) {
    out.put_u8(match command {
        Command::Prewrite(_) => PREWRITE,
        Command::Commit { .. } => COMMIT,
        Command::RollBack { .. } => ROLL_BACK,
        Command::LockKeys(_) => LOCK_KEYS,
        Command::UnlockKeys { .. } => UNLOCK_KEYS,
        Command::Heartbeat { .. } => HEARTBEAT,
        Command::CheckStatus(_) => CHECK_STATUS,
        Command::CheckSecondaries { .. } => CHECK_SECONDARIES,
        Command::Resolve { .. } => RESOLVE,
    });
    out.put_u64_le(command.start().0);
    match command {
        Command::Prewrite(it) => put_prewrite(out, it),
        Command::LockKeys(it) => {
            put_bytes(out, &it.primary);
            put_numbers(out, [it.ttl_ms, it.for_update.0, it.min_commit.0]);
            put_flags(out, [it.only_if_exists]);
            put_len(out, it.keys.len());
            for (key, assertion) in &it.keys {
                put_bytes(out, key);
                out.put_u8(encode_assertion(*assertion));
            }
        }
        Command::CheckStatus(it) => {
            put_bytes(out, &it.primary);
            put_numbers(out, [it.caller.0, it.now.0]);
            put_flags(
                out,
                [
                    it.rolls_back_missing,
                    it.is_forced_sync,
                    it.is_about_pessimistic,
                    it.verifies_primary,
                ],
            );
        }
        Command::Heartbeat {
            primary, ttl_ms, ..
        } => {
            put_bytes(out, primary);
            out.put_u64_le(*ttl_ms);
        }
        Command::Commit { commit, keys, .. } => {
            out.put_u64_le(commit.0);
            put_keys(out, keys);
        }
        Command::UnlockKeys {
            for_update, keys, ..
        } => {
            out.put_u64_le(for_update.0);
            put_keys(out, keys);
        }
        Command::Resolve { commit, keys, .. } => {
            out.put_u64_le(commit.unwrap_or_default().0);
            put_keys(out, keys);
        }
        Command::RollBack { keys, .. } | Command::CheckSecondaries { keys, .. } => {
            put_keys(out, keys);
        }
    }
}

fn put_prewrite(out: &mut BytesMut, it: &Prewrite) {
    put_bytes(out, &it.primary);
    let timestamps = [it.for_update, it.min_commit, it.max_commit, it.chosen];
    put_numbers(out, [it.ttl_ms, it.size]);
    put_numbers(out, timestamps.map(|timestamp| timestamp.0));
    put_flags(out, [it.is_one_phase, it.is_async]);
    put_keys(out, &it.secondaries);
    put_len(out, it.mutations.len());
    for mutation in &it.mutations {
        put_bytes(out, &mutation.key);
        out.put_u8(match mutation.action {
            Action::Put(_) => 0,
            Action::Insert(_) => 1,
            Action::Delete => 2,
            Action::Lock => 3,
            Action::CheckNotExists => 4,
        });
        put_bytes(out, &mutation_value(mutation));
        out.put_u8(match mutation.check {
            Check::Conflicts => 0,
            Check::Locked => 1,
            Check::Nothing => 2,
        });
        out.put_u8(encode_assertion(mutation.assertion));
    }
}

/// Returns the value that a mutation stores, or empty bytes if it stores none.
fn mutation_value(mutation: &Mutation) -> Bytes {
    match &mutation.action {
        Action::Put(value) | Action::Insert(value) => value.clone(),
        Action::Delete | Action::Lock | Action::CheckNotExists => Bytes::new(),
    }
}

fn encode_assertion(assertion: Option<Assertion>) -> u8 {
    match assertion {
        None => 0,
        Some(Assertion::Exists) => 1,
        Some(Assertion::NotExists) => 2,
    }
}

fn keys_len(keys: &[Bytes]) -> usize {
    4 + keys.iter().map(bytes_len).sum::<usize>()
}

fn put_keys(out: &mut BytesMut, keys: &[Bytes]) {
    put_len(out, keys.len());
    keys.iter().for_each(|key| put_bytes(out, key));
}

fn put_numbers<const N: usize>(out: &mut BytesMut, numbers: [u64; N]) {
    numbers
        .into_iter()
        .for_each(|number| out.put_u64_le(number));
}

fn put_flags<const N: usize>(out: &mut BytesMut, flags: [bool; N]) {
    let bits = flags.into_iter().rev();
    out.put_u8(bits.fold(0, |all, bit| all << 1 | u8::from(bit)));
}

/// Decodes the command body that follows the kind byte.
pub(super) fn get(kind: u8, input: &mut Input) -> Result<Command, CommandError> {
    if !(PREWRITE..=RESOLVE).contains(&kind) {
        return Err(CommandError::Operation(kind));
    }
    let start = get_timestamp(input)?;
    Ok(match kind {
        PREWRITE => Command::Prewrite(get_prewrite(start, input)?),
        COMMIT => Command::Commit {
            start,
            commit: get_timestamp(input)?,
            keys: input.list(Input::bytes)?,
        },
        ROLL_BACK => Command::RollBack {
            start,
            keys: input.list(Input::bytes)?,
        },
        LOCK_KEYS => {
            let primary = input.bytes()?;
            let ttl_ms = input.u64()?;
            let (for_update, min_commit) = (get_timestamp(input)?, get_timestamp(input)?);
            let [only_if_exists] = get_flags(input)?;
            Command::LockKeys(LockKeys {
                start,
                primary,
                ttl_ms,
                for_update,
                min_commit,
                only_if_exists,
                keys: input.list(|input| Ok((input.bytes()?, get_assertion(input)?)))?,
            })
        }
        UNLOCK_KEYS => Command::UnlockKeys {
            start,
            for_update: get_timestamp(input)?,
            keys: input.list(Input::bytes)?,
        },
        HEARTBEAT => Command::Heartbeat {
            start,
            primary: input.bytes()?,
            ttl_ms: input.u64()?,
        },
        CHECK_STATUS => {
            let primary = input.bytes()?;
            let (caller, now) = (get_timestamp(input)?, get_timestamp(input)?);
            let [missing, sync, pessimistic, verifies] = get_flags(input)?;
            Command::CheckStatus(CheckStatus {
                start,
                primary,
                caller,
                now,
                rolls_back_missing: missing,
                is_forced_sync: sync,
                is_about_pessimistic: pessimistic,
                verifies_primary: verifies,
            })
        }
        CHECK_SECONDARIES => Command::CheckSecondaries {
            start,
            keys: input.list(Input::bytes)?,
        },
        _ => Command::Resolve {
            start,
            commit: Some(get_timestamp(input)?).filter(|commit| *commit != Timestamp::ZERO),
            keys: input.list(Input::bytes)?,
        },
    })
}

fn get_prewrite(start: Timestamp, input: &mut Input) -> Result<Prewrite, CommandError> {
    let primary = input.bytes()?;
    let (ttl_ms, size) = (input.u64()?, input.u64()?);
    let (for_update, min_commit) = (get_timestamp(input)?, get_timestamp(input)?);
    let (max_commit, chosen) = (get_timestamp(input)?, get_timestamp(input)?);
    let [is_one_phase, is_async] = get_flags(input)?;
    Ok(Prewrite {
        start,
        primary,
        ttl_ms,
        size,
        for_update,
        min_commit,
        max_commit,
        chosen,
        is_one_phase,
        is_async,
        secondaries: input.list(Input::bytes)?,
        mutations: input.list(get_mutation)?,
    })
}

fn get_mutation(input: &mut Input) -> Result<Mutation, CommandError> {
    let key = input.bytes()?;
    let action = input.u8()?;
    let value = input.bytes()?;
    let action = match action {
        0 => Action::Put(value),
        1 => Action::Insert(value),
        2 if value.is_empty() => Action::Delete,
        3 if value.is_empty() => Action::Lock,
        4 if value.is_empty() => Action::CheckNotExists,
        other => return Err(CommandError::Condition(other)),
    };
    let check = match input.u8()? {
        0 => Check::Conflicts,
        1 => Check::Locked,
        2 => Check::Nothing,
        other => return Err(CommandError::Condition(other)),
    };
    Ok(Mutation {
        key,
        action,
        check,
        assertion: get_assertion(input)?,
    })
}

fn get_assertion(input: &mut Input) -> Result<Option<Assertion>, CommandError> {
    match input.u8()? {
        0 => Ok(None),
        1 => Ok(Some(Assertion::Exists)),
        2 => Ok(Some(Assertion::NotExists)),
        other => Err(CommandError::Condition(other)),
    }
}

fn get_timestamp(input: &mut Input) -> Result<Timestamp, CommandError> {
    input.u64().map(Timestamp)
}

fn get_flags<const N: usize>(input: &mut Input) -> Result<[bool; N], CommandError> {
    match input.u8()? {
        bits if bits >> N == 0 => Ok(std::array::from_fn(|at| bits >> at & 1 == 1)),
        other => Err(CommandError::Condition(other)),
    }
}
