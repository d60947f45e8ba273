//! The encoding of records.
//!
//! ```text
//! lock   = 1 kind:u8 flags:u8 start:u64 ttl_ms:u64 for_update:u64 min_commit:u64 size:u64
//!          primary:bytes count:u32 secondary:bytes* value
//! newest = 1 kind:u8 commit:u64 start:u64 touched:u64 value
//! past   = 1 kind:u8 commit:u64 until:u64 value
//! gone   = 1 until:u64
//! bytes  = length:u32 byte*
//! value  = byte* | length:u32        (the second if 0x80 is part of the kind: the value is a body)
//! ```
//!
//! | record | kinds |
//! | --- | --- |
//! | lock | 0 put, 1 delete, 2 lock only, 3 pessimistic |
//! | newest | 0 never had a value, 1 put, 2 delete |
//! | past | 0 rolled back, 1 committed as lock only, 2 replaced put, 3 replaced delete |
//!
//! Integers are little-endian. Flag 1 of a lock means "asynchronous commit". Fields that a kind
//! does not use must be zero. Otherwise the record is rejected, because a newer build may have
//! given them a meaning.

use bytes::{Buf, BufMut, Bytes};

use crate::Timestamp;
use crate::record::{Change, Gone, Intent, Lock, Newest, Past, Value, Version};

/// The format version of all records.
const FORMAT: u8 = 1;
/// The bit of a kind that marks the value as stored in a separate body.
const BODY_FLAG: u8 = 0x80;
/// The flag of a lock whose transaction commits asynchronously.
const ASYNC_FLAG: u8 = 1;

/// An error from decoding a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The format is unknown: the record was written by a newer build, or is damaged.
    #[error("record format {0} is unknown to this build")]
    Format(u8),
    /// The kind is unknown: the record was written by a newer build, or is damaged.
    #[error("a record of kind {0:#04x} is unknown to this build")]
    Kind(u8),
    /// The record is truncated.
    #[error("the record is cut short")]
    CutShort,
    /// This number of extra bytes follows the record.
    #[error("{0} bytes follow the record")]
    Trailing(usize),
}

impl Newest {
    /// Encodes the record for storage.
    pub fn encode(&self) -> Bytes {
        let (kind, value) = match &self.version {
            None => (0, None),
            Some(version) => change_parts(&version.change, 1),
        };
        let at = self.version.as_ref();
        let mut out = header(kind, 24, value);
        out.put_u64_le(at.map_or(0, |version| version.commit.0));
        out.put_u64_le(at.map_or(0, |version| version.start.0));
        out.put_u64_le(self.touched.0);
        put_value(out, value)
    }

    /// Decodes a record produced by [`Newest::encode`].
    pub fn decode(record: &Bytes) -> Result<Newest, RecordError> {
        let mut input = Input::open(record)?;
        let kind = input.u8()?;
        let (commit, start) = (decode_timestamp(&mut input)?, decode_timestamp(&mut input)?);
        let touched = decode_timestamp(&mut input)?;
        let version = match kind {
            0 if (commit, start) == (Timestamp::ZERO, Timestamp::ZERO) => None,
            0 => return Err(RecordError::Kind(kind)),
            _ => Some(Version {
                commit,
                start,
                change: decode_change(kind, 1, &mut input)?,
            }),
        };
        input.close()?;
        Ok(Newest { version, touched })
    }
}

impl Past {
    /// Encodes the record for storage.
    pub fn encode(&self) -> Bytes {
        let (kind, commit, until, value) = match self {
            Past::RolledBack => (0, Timestamp::ZERO, Timestamp::ZERO, None),
            Past::LockOnly { commit } => (1, *commit, Timestamp::ZERO, None),
            Past::Replaced {
                commit,
                until,
                change,
            } => {
                let (kind, value) = change_parts(change, 2);
                (kind, *commit, *until, value)
            }
        };
        let mut out = header(kind, 16, value);
        out.put_u64_le(commit.0);
        out.put_u64_le(until.0);
        put_value(out, value)
    }

    /// Decodes a record produced by [`Past::encode`].
    pub fn decode(record: &Bytes) -> Result<Past, RecordError> {
        let mut input = Input::open(record)?;
        let kind = input.u8()?;
        let (commit, until) = (decode_timestamp(&mut input)?, decode_timestamp(&mut input)?);
        let past = match (kind, commit, until) {
            (0, Timestamp::ZERO, Timestamp::ZERO) => Past::RolledBack,
            (1, _, Timestamp::ZERO) => Past::LockOnly { commit },
            (0 | 1, _, _) => return Err(RecordError::Kind(kind)),
            _ => Past::Replaced {
                commit,
                until,
                change: decode_change(kind, 2, &mut input)?,
            },
        };
        input.close()?;
        Ok(past)
    }
}

impl Lock {
    /// Encodes the lock for storage.
    pub fn encode(&self) -> Bytes {
        let (kind, value) = match &self.intent {
            Intent::Change(change) => change_parts(change, 0),
            Intent::LockOnly => (2, None),
            Intent::Pessimistic => (3, None),
        };
        let keys = self.secondaries.iter().map(|key| 4 + key.len());
        let keys = 4 + self.primary.len() + 4 + keys.sum::<usize>();
        let mut out = header(kind, 1 + 40 + keys, value);
        out.put_u8(if self.is_async { ASYNC_FLAG } else { 0 });
        out.put_u64_le(self.start.0);
        out.put_u64_le(self.ttl_ms);
        out.put_u64_le(self.for_update.0);
        out.put_u64_le(self.min_commit.0);
        out.put_u64_le(self.size);
        put_bytes(&mut out, &self.primary);
        put_len(&mut out, self.secondaries.len());
        for secondary in &self.secondaries {
            put_bytes(&mut out, secondary);
        }
        put_value(out, value)
    }

    /// Decodes a record produced by [`Lock::encode`].
    pub fn decode(record: &Bytes) -> Result<Lock, RecordError> {
        let mut input = Input::open(record)?;
        let kind = input.u8()?;
        let flags = input.u8()?;
        if flags & !ASYNC_FLAG != 0 {
            return Err(RecordError::Kind(flags));
        }
        let start = decode_timestamp(&mut input)?;
        let ttl_ms = input.u64()?;
        let for_update = decode_timestamp(&mut input)?;
        let min_commit = decode_timestamp(&mut input)?;
        let size = input.u64()?;
        let primary = input.bytes()?;
        // Not preallocated, so that a corrupt count cannot cause a huge allocation.
        let mut secondaries = Vec::new();
        for _ in 0..input.u32()? {
            secondaries.push(input.bytes()?);
        }
        let intent = match kind {
            2 => Intent::LockOnly,
            3 => Intent::Pessimistic,
            _ => Intent::Change(decode_change(kind, 0, &mut input)?),
        };
        input.close()?;
        Ok(Lock {
            intent,
            start,
            ttl_ms,
            for_update,
            min_commit,
            size,
            primary,
            is_async: flags == ASYNC_FLAG,
            secondaries,
        })
    }
}

impl Gone {
    /// Encodes the record for storage.
    pub fn encode(self) -> Bytes {
        let mut out = Vec::with_capacity(9);
        out.put_u8(FORMAT);
        out.put_u64_le(self.until.0);
        Bytes::from(out)
    }

    /// Decodes a record produced by [`Gone::encode`].
    pub fn decode(record: &Bytes) -> Result<Gone, RecordError> {
        let mut input = Input::open(record)?;
        let until = decode_timestamp(&mut input)?;
        input.close()?;
        Ok(Gone { until })
    }
}

/// Returns a change's kind byte and value. `put` is the kind byte of a put in this type of record.
fn change_parts(change: &Change, put: u8) -> (u8, Option<&Value>) {
    match change {
        Change::Put(value @ Value::Inline(_)) => (put, Some(value)),
        Change::Put(value @ Value::Body { .. }) => (put | BODY_FLAG, Some(value)),
        Change::Delete => (put + 1, None),
    }
}

/// Decodes a change from its kind byte and the rest of the record.
fn decode_change(kind: u8, put: u8, input: &mut Input) -> Result<Change, RecordError> {
    if kind == put {
        Ok(Change::Put(Value::Inline(input.rest())))
    } else if kind == put | BODY_FLAG {
        let len = input.u32()?;
        Ok(Change::Put(Value::Body { len }))
    } else if kind == put + 1 {
        Ok(Change::Delete)
    } else {
        Err(RecordError::Kind(kind))
    }
}

fn header(kind: u8, fields: usize, value: Option<&Value>) -> Vec<u8> {
    let value_len = match value {
        None => 0,
        Some(Value::Inline(value)) => value.len(),
        Some(Value::Body { .. }) => 4,
    };
    let mut out = Vec::with_capacity(2 + fields + value_len);
    out.put_u8(FORMAT);
    out.put_u8(kind);
    out
}

fn put_value(mut out: Vec<u8>, value: Option<&Value>) -> Bytes {
    match value {
        None => {}
        Some(Value::Inline(value)) => out.put_slice(value),
        Some(Value::Body { len }) => out.put_u32_le(*len),
    }
    Bytes::from(out)
}

fn decode_timestamp(input: &mut Input) -> Result<Timestamp, RecordError> {
    input.u64().map(Timestamp)
}

/// The bytes that remain to be decoded.
struct Input(Bytes);

impl Input {
    /// Starts decoding a record after checking that its format byte is the current one.
    fn open(record: &Bytes) -> Result<Input, RecordError> {
        let mut input = Input(record.clone());
        match input.u8()? {
            FORMAT => Ok(input),
            other => Err(RecordError::Format(other)),
        }
    }

    fn u8(&mut self) -> Result<u8, RecordError> {
        self.0.try_get_u8().map_err(|_| RecordError::CutShort)
    }

    fn u32(&mut self) -> Result<u32, RecordError> {
        self.0.try_get_u32_le().map_err(|_| RecordError::CutShort)
    }

    fn u64(&mut self) -> Result<u64, RecordError> {
        self.0.try_get_u64_le().map_err(|_| RecordError::CutShort)
    }

    fn bytes(&mut self) -> Result<Bytes, RecordError> {
        match self.u32()? as usize {
            len if len <= self.0.len() => Ok(self.0.split_to(len)),
            _ => Err(RecordError::CutShort),
        }
    }

    /// Takes all remaining bytes.
    fn rest(&mut self) -> Bytes {
        std::mem::take(&mut self.0)
    }

    /// Finishes decoding, and returns an error if any bytes remain.
    fn close(self) -> Result<(), RecordError> {
        match self.0.len() {
            0 => Ok(()),
            left => Err(RecordError::Trailing(left)),
        }
    }
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_len(out, bytes.len());
    out.put_slice(bytes);
}

fn put_len(out: &mut Vec<u8>, len: usize) {
    out.put_u32_le(u32::try_from(len).expect("requests are far smaller than 4 GiB"));
}
