//! The encoding of locking commands on raw keys, and of their answers and records.
//!
//! ```text
//! locking = 0 nonce:u64 count:u32 claim* | 1 owner count:u32 claim*
//!         | 2 count:u32 (bytes serial:u64 intent)* | 3 owner decision:u8
//!         | 4 owner committed:u8 count:u32 bytes* | 5 serial:u64
//!         | 6 nonce:u64 bytes | 7 owner count:u32 claim* | 8 bytes serial:u64 index:u32 pages
//!         | 9 time:u64 count:u32 (bytes serial:u64 intent)*
//!         | 10 owner count:u32 bytes* count:u32 receipt*
//! answer  = 0 owner time:u64 count:u32 (serial:u64 optional)* | 1 count:u32 | 2 status:u8 | 3 | 4
//! lock    = version:u8 serial:u64 owner intent
//! record  = version:u8 serial:u64 nonce:u64 committed:u8 count:u32 bytes*
//! owner   = bytes serial:u64
//! claim   = bytes needs_payload:u8
//! intent  = 0 | 1 bytes | 2 | 3 staged:u32 change
//! ```

use bytes::{BufMut, Bytes, BytesMut};

use super::steps::decode_stored;
use super::{
    CommandError, Input, VERSION, bytes_len, effects, put_bytes, put_each, put_len, put_optional,
};
use crate::locking::{
    Answer, Blocker, Claim, Decision, Intent, Lock, Locking, Owner, Preparation, Record, Serial,
    Status,
};
use crate::value::{PlacementTime, StoredValue, ValueError};

/// The decisions, indexed by their encoded number.
const DECISIONS: [Decision; 4] = [
    Decision::Ask,
    Decision::Commit,
    Decision::RollBack,
    Decision::Forget,
];
const STATUSES: [Status; 3] = [Status::Open, Status::Committed, Status::Over];

pub(super) fn len(command: &Locking) -> usize {
    let keys: usize = command.keys().into_iter().map(bytes_len).sum();
    let owner_len = |owner: &Owner| bytes_len(&owner.primary) + 8;
    let intents_len = |locks: &[Preparation]| {
        let each = locks.iter().map(|lock| 8 + lock.intent.encoded_len());
        4 + each.sum::<usize>()
    };
    let rest = match command {
        Locking::Begin { claims, .. } => 8 + 4 + claims.len(),
        Locking::Lock { owner, claims } | Locking::TryLock { owner, claims } => {
            owner_len(owner) + 4 + claims.len()
        }
        Locking::Prepare(locks) => intents_len(locks),
        Locking::PrepareAt(_, locks) => 8 + intents_len(locks),
        Locking::Open { .. } => 8,
        Locking::Stage { pages, .. } => 8 + 4 + effects::pages_len(pages),
        Locking::Commit { keys, receipts, .. } => {
            8 + 4 + keys.iter().map(bytes_len).sum::<usize>() + effects::receipts_len(receipts)
        }
        Locking::Decide(..) => 8 + 1,
        Locking::Finish { owner, .. } => owner_len(owner) + 1 + 4,
        Locking::Clear(_) => 8,
    };
    1 + keys + rest
}

pub(super) fn put(out: &mut BytesMut, command: &Locking) {
    match command {
        Locking::Begin { nonce, claims } => {
            out.put_u8(0);
            out.put_u64_le(*nonce);
            put_each(out, claims, put_claim);
        }
        Locking::Lock { owner, claims } => {
            out.put_u8(1);
            put_owner(out, owner);
            put_each(out, claims, put_claim);
        }
        Locking::Prepare(locks) => {
            out.put_u8(2);
            put_each(out, locks, put_preparation);
        }
        Locking::Decide(owner, decision) => {
            out.put_u8(3);
            put_owner(out, owner);
            out.put_u8(*decision as u8);
        }
        Locking::Finish {
            owner,
            is_committed,
            keys,
        } => {
            out.put_u8(4);
            put_owner(out, owner);
            out.put_u8((*is_committed).into());
            put_each(out, keys, put_bytes);
        }
        Locking::Clear(serial) => {
            out.put_u8(5);
            out.put_u64_le(serial.0);
        }
        Locking::Open { nonce, primary } => {
            out.put_u8(6);
            out.put_u64_le(*nonce);
            put_bytes(out, primary);
        }
        Locking::TryLock { owner, claims } => {
            out.put_u8(7);
            put_owner(out, owner);
            put_each(out, claims, put_claim);
        }
        Locking::Stage {
            key,
            serial,
            index,
            pages,
        } => {
            out.put_u8(8);
            put_bytes(out, key);
            out.put_u64_le(serial.0);
            out.put_u32_le(*index);
            effects::put_pages(out, pages);
        }
        Locking::PrepareAt(time, locks) => {
            out.put_u8(9);
            out.put_u64_le(time.0);
            put_each(out, locks, put_preparation);
        }
        Locking::Commit {
            owner,
            keys,
            receipts,
        } => {
            out.put_u8(10);
            put_owner(out, owner);
            put_each(out, keys, put_bytes);
            put_each(out, receipts, effects::put_receipt);
        }
    }
}

pub(super) fn get(input: &mut Input) -> Result<Locking, CommandError> {
    let claim = |input: &mut Input| {
        Ok(Claim {
            key: input.bytes()?,
            needs_payload: input.tag()?,
        })
    };
    Ok(match input.u8()? {
        0 => Locking::Begin {
            nonce: input.u64()?,
            claims: input.list(claim)?,
        },
        1 => Locking::Lock {
            owner: get_owner(input)?,
            claims: input.list(claim)?,
        },
        2 => Locking::Prepare(input.list(get_preparation)?),
        3 => Locking::Decide(get_owner(input)?, decode_variant(input, &DECISIONS)?),
        4 => Locking::Finish {
            owner: get_owner(input)?,
            is_committed: input.tag()?,
            keys: input.list(Input::bytes)?,
        },
        5 => Locking::Clear(Serial(input.u64()?)),
        6 => Locking::Open {
            nonce: input.u64()?,
            primary: input.bytes()?,
        },
        7 => Locking::TryLock {
            owner: get_owner(input)?,
            claims: input.list(claim)?,
        },
        8 => Locking::Stage {
            key: input.bytes()?,
            serial: Serial(input.u64()?),
            index: input.u32()?,
            pages: input.list(effects::get_page)?,
        },
        9 => Locking::PrepareAt(PlacementTime(input.u64()?), input.list(get_preparation)?),
        10 => Locking::Commit {
            owner: get_owner(input)?,
            keys: input.list(Input::bytes)?,
            receipts: input.list(effects::get_receipt)?,
        },
        other => return Err(CommandError::Operation(other)),
    })
}

impl Answer {
    /// Encodes the answer for sending to another store.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Answer::Locked { owner, time, found } => {
                out.put_u8(0);
                put_owner(&mut out, owner);
                out.put_u64_le(time.0);
                put_each(&mut out, found, |out, (serial, value)| {
                    out.put_u64_le(serial.0);
                    put_optional(out, value.as_ref().map(StoredValue::encode).as_ref());
                });
            }
            Answer::Served(count) => {
                out.put_u8(1);
                put_len(&mut out, *count);
            }
            Answer::Status(status) => out.put_slice(&[2, *status as u8]),
            Answer::LockLost => out.put_u8(3),
            Answer::TooLong => out.put_u8(4),
        }
        out.freeze()
    }

    /// Decodes the output of [`Answer::encode`].
    pub fn decode(input: &Bytes) -> Result<Answer, CommandError> {
        let input = &mut Input::new(input.clone());
        Ok(match input.u8()? {
            0 => Answer::Locked {
                owner: get_owner(input)?,
                time: PlacementTime(input.u64()?),
                found: input.list(|input| {
                    let serial = Serial(input.u64()?);
                    Ok((serial, input.optional()?.map(decode_stored).transpose()?))
                })?,
            },
            1 => Answer::Served(input.u32()? as usize),
            2 => Answer::Status(decode_variant(input, &STATUSES)?),
            3 => Answer::LockLost,
            4 => Answer::TooLong,
            other => return Err(CommandError::Operation(other)),
        })
    }
}

impl Intent {
    /// Returns the encoded length in bytes.
    pub fn encoded_len(&self) -> usize {
        match self {
            Intent::Keep | Intent::Delete => 1,
            Intent::Put(stored) => 1 + bytes_len(stored),
            Intent::Change { change, .. } => 1 + 4 + change.encoded_len(),
        }
    }
}

impl Lock {
    /// Encodes the lock in its stored form.
    pub fn encode(&self) -> Bytes {
        let mut out = encode_header(self.serial);
        put_owner(&mut out, &self.owner);
        put_intent(&mut out, &self.intent);
        out.freeze()
    }

    /// Decodes a stored lock.
    pub fn decode(stored: &Bytes) -> Result<Lock, ValueError> {
        decode_with_header(stored, |serial, input| {
            Ok(Lock {
                serial,
                owner: get_owner(input)?,
                intent: get_intent(input)?,
            })
        })
    }
}

impl Record {
    /// Encodes the record in its stored form.
    pub fn encode(&self) -> Bytes {
        let mut out = encode_header(self.serial);
        out.put_u64_le(self.nonce);
        out.put_u8(self.is_committed.into());
        put_each(&mut out, &self.keys, put_bytes);
        out.freeze()
    }

    /// Decodes a stored record.
    pub fn decode(stored: &Bytes) -> Result<Record, ValueError> {
        decode_with_header(stored, |serial, input| {
            Ok(Record {
                serial,
                nonce: input.u64()?,
                is_committed: input.tag()?,
                keys: input.list(Input::bytes)?,
            })
        })
    }
}

impl Blocker {
    /// Decodes the lock or record stored at `engine_key`.
    pub fn decode(engine_key: &[u8], stored: &Bytes) -> Result<Blocker, ValueError> {
        let engine_key = Bytes::copy_from_slice(engine_key);
        decode_with_header(stored, |serial, _| Ok(Blocker { engine_key, serial }))
    }
}

/// Encodes the header that locks and records share.
fn encode_header(serial: Serial) -> BytesMut {
    let mut out = BytesMut::new();
    out.put_u8(VERSION);
    out.put_u64_le(serial.0);
    out
}

fn decode_with_header<T>(
    stored: &Bytes,
    rest: impl FnOnce(Serial, &mut Input) -> Result<T, CommandError>,
) -> Result<T, ValueError> {
    let mut input = Input::new(stored.clone());
    match input.u8()? {
        VERSION => Ok(rest(Serial(input.u64()?), &mut input)?),
        other => Err(CommandError::Version(other).into()),
    }
}

fn put_owner(out: &mut BytesMut, owner: &Owner) {
    put_bytes(out, &owner.primary);
    out.put_u64_le(owner.serial.0);
}

fn get_owner(input: &mut Input) -> Result<Owner, CommandError> {
    Ok(Owner {
        primary: input.bytes()?,
        serial: Serial(input.u64()?),
    })
}

fn put_claim(out: &mut BytesMut, claim: &Claim) {
    put_bytes(out, &claim.key);
    out.put_u8(claim.needs_payload.into());
}

fn put_preparation(out: &mut BytesMut, lock: &Preparation) {
    put_bytes(out, &lock.key);
    out.put_u64_le(lock.serial.0);
    put_intent(out, &lock.intent);
}

fn get_preparation(input: &mut Input) -> Result<Preparation, CommandError> {
    Ok(Preparation {
        key: input.bytes()?,
        serial: Serial(input.u64()?),
        intent: get_intent(input)?,
    })
}

fn put_intent(out: &mut BytesMut, intent: &Intent) {
    match intent {
        Intent::Keep => out.put_u8(0),
        Intent::Put(stored) => put_optional(out, Some(stored)),
        Intent::Delete => out.put_u8(2),
        Intent::Change { change, staged } => {
            out.put_u8(3);
            out.put_u32_le(*staged);
            effects::put_change(out, change);
        }
    }
}

fn get_intent(input: &mut Input) -> Result<Intent, CommandError> {
    match input.u8()? {
        0 => Ok(Intent::Keep),
        1 => {
            let value = input.bytes()?;
            decode_stored(value.clone()).map(|_| Intent::Put(value))
        }
        2 => Ok(Intent::Delete),
        3 => Ok(Intent::Change {
            staged: input.u32()?,
            change: effects::get_change(input)?,
        }),
        other => Err(CommandError::Operation(other)),
    }
}

fn decode_variant<T: Copy>(input: &mut Input, all: &[T]) -> Result<T, CommandError> {
    let number = input.u8()?;
    let known = all.get(usize::from(number)).copied();
    known.ok_or(CommandError::Operation(number))
}
