//! The encoding of commands.
//!
//! ```text
//! command   = version:u8 now_ms:u64 kind:u8 body
//! body of   0 advance time       (nothing)
//!           1 put                write
//!           2 delete             bytes
//!           3 batch put          count:u32 write*
//!           4 batch delete       count:u32 bytes*
//!           5 delete range       bytes bytes
//!           6 compare and swap   bytes optional swap
//!           7 increment          delta:i64 bytes
//!           8 append             bytes bytes
//!           9 put if             condition:u8 expiry bytes bytes
//!          10 remove             count:u32 bytes*
//!          11 expire             ttl_ms:u64 bytes
//!          12 steps              (see `steps`)
//!          13 to 21              (see `percolator`)
//!          22 raise safe point   timestamp:u64
//!          23 drop bodies        count:u32 bytes*
//!          24 destroy            bytes bytes
//!          25 locking            (see `locking`)
//!          26 ingest             count:u32 bytes*
//!          27 ingest new         count:u32 bytes*
//!          28 effects            (see `effects`)
//!          29 drop pages         count:u32 garbage*
//!          30 journal            (see `journal`)
//!          31 draft              (see `draft`)
//!          32 archive            (see `archive`)
//! write     = ttl_ms:u64 bytes bytes
//! swap      = 0 | 1 ttl_ms:u64 bytes
//! optional  = 0 | 1 bytes
//! expiry    = 0 ttl_ms:u64 | 1
//! bytes     = length:u32 byte*
//! ```
//!
//! A condition is 0 (always), 1 (if absent) or 2 (if present).
//!
//! Integers are little-endian. Decoding slices the input and copies nothing. It never panics and
//! never allocates more than the length of the input.

mod archive;
mod draft;
mod effects;
mod journal;
mod locking;
mod percolator;
mod steps;

use bytes::{Buf, BufMut, Bytes, BytesMut};

use tinykv_transaction::Timestamp;

use super::{Command, Condition, NewExpiry, Operation, Swap, Write};
use crate::Shorthand;
use crate::limits::REQUEST_LISTS_BYTES_MAX;
use crate::value::PlacementTime;

/// The format this build writes, and the only one it reads.
const VERSION: u8 = 1;

const ADVANCE_TIME: u8 = 0;
const PUT: u8 = 1;
const DELETE: u8 = 2;
const BATCH_PUT: u8 = 3;
const BATCH_DELETE: u8 = 4;
const DELETE_RANGE: u8 = 5;
const COMPARE_AND_SWAP: u8 = 6;
const INCREMENT: u8 = 7;
const APPEND: u8 = 8;
const PUT_IF: u8 = 9;
const REMOVE: u8 = 10;
const EXPIRE: u8 = 11;
const STEPS: u8 = 12;
const RAISE_SAFE_POINT: u8 = 22;
const DROP_BODIES: u8 = 23;
const DESTROY: u8 = 24;
const LOCKING: u8 = 25;
const INGEST: u8 = 26;
const INGEST_NEW: u8 = 27;
const EFFECTS: u8 = 28;
const DROP_PAGES: u8 = 29;
const JOURNAL: u8 = 30;
const DRAFT: u8 = 31;
const ARCHIVE: u8 = 32;

/// An error decoding a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CommandError {
    /// The format version is unknown, so a newer build wrote the command.
    #[error("command format {0} is unknown to this build")]
    Version(u8),
    /// The operation is unknown: a newer build wrote the command, or it is corrupt.
    #[error("operation {0} is unknown to this build")]
    Operation(u8),
    /// A tag that must be 0 or 1 is neither.
    #[error("tag {0} where 0 or 1 is expected")]
    Tag(u8),
    /// The condition number is unknown.
    #[error("condition {0} is unknown to this build")]
    Condition(u8),
    /// The input ends in the middle of the command.
    #[error("the command is cut short")]
    CutShort,
    /// The input has trailing bytes after the command.
    #[error("{0} bytes follow the command")]
    Trailing(usize),
    /// The lists of a command in a request take more than [`REQUEST_LISTS_BYTES_MAX`].
    #[error("the command has too many items; send it in parts")]
    TooManyItems,
}

impl Command {
    /// Appends the encoded command, [`Command::encoded_len`] bytes, to `out`.
    pub fn encode_into(&self, out: &mut BytesMut) {
        let before = out.len();
        out.put_u8(VERSION);
        out.put_u64_le(self.now.0);
        match &self.operation {
            Operation::AdvanceTime => out.put_u8(ADVANCE_TIME),
            Operation::Put(write) => {
                out.put_u8(PUT);
                put_write(out, write);
            }
            Operation::Delete { key } => {
                out.put_u8(DELETE);
                put_bytes(out, key);
            }
            Operation::BatchPut(writes) => {
                out.put_u8(BATCH_PUT);
                put_len(out, writes.len());
                writes.iter().for_each(|write| put_write(out, write));
            }
            Operation::BatchDelete { keys } => put_tagged_list(out, BATCH_DELETE, keys),
            Operation::DeleteRange { start, end } => {
                out.put_u8(DELETE_RANGE);
                put_bytes(out, start);
                put_bytes(out, end);
            }
            Operation::CompareAndSwap {
                key,
                expected,
                swap,
            } => {
                out.put_u8(COMPARE_AND_SWAP);
                put_bytes(out, key);
                put_optional(out, expected.as_ref());
                put_swap(out, swap);
            }
            Operation::Shorthand(update) => put_shorthand(out, update),
            Operation::Effects(effects) => {
                out.put_u8(EFFECTS);
                effects::put(out, effects);
            }
            Operation::Archive(command) => {
                out.put_u8(ARCHIVE);
                archive::put(out, command);
            }
            Operation::Draft(change) => {
                out.put_u8(DRAFT);
                draft::put(out, change);
            }
            Operation::DropPages(list) => {
                out.put_u8(DROP_PAGES);
                put_each(out, list, effects::put_garbage);
            }
            Operation::Journal(command) => {
                out.put_u8(JOURNAL);
                journal::put(out, command);
            }
            Operation::Steps(list) => {
                out.put_u8(STEPS);
                steps::put(out, list);
            }
            Operation::Locking(command) => {
                out.put_u8(LOCKING);
                locking::put(out, command);
            }
            Operation::Percolator(command) => percolator::put(out, command),
            Operation::DropBodies(keys) => put_tagged_list(out, DROP_BODIES, keys),
            Operation::Ingest(tables) => put_tagged_list(out, INGEST, tables),
            Operation::IngestNew(tables) => put_tagged_list(out, INGEST_NEW, tables),
            Operation::Destroy { start, end } => {
                out.put_u8(DESTROY);
                put_bytes(out, start);
                put_bytes(out, end);
            }
            Operation::RaiseSafePoint(safe_point) => {
                out.put_u8(RAISE_SAFE_POINT);
                out.put_u64_le(safe_point.0);
            }
        }
        debug_assert_eq!(
            out.len() - before,
            self.encoded_len(),
            "the length was computed for other bytes"
        );
    }

    /// Returns the length of the encoded command in bytes.
    pub fn encoded_len(&self) -> usize {
        const HEADER: usize = 1 + 8 + 1;
        HEADER
            + match &self.operation {
                Operation::AdvanceTime => 0,
                Operation::Put(write) => write_len(write),
                Operation::Delete { key } => bytes_len(key),
                Operation::BatchPut(writes) => 4 + writes.iter().map(write_len).sum::<usize>(),
                Operation::BatchDelete { keys }
                | Operation::Shorthand(Shorthand::Remove { keys }) => {
                    4 + keys.iter().map(bytes_len).sum::<usize>()
                }
                Operation::DeleteRange { start, end } | Operation::Destroy { start, end } => {
                    bytes_len(start) + bytes_len(end)
                }
                Operation::CompareAndSwap {
                    key,
                    expected,
                    swap,
                } => {
                    let swap_len = match swap {
                        Swap::Put { stored, .. } => 1 + 8 + bytes_len(stored),
                        Swap::Delete => 1,
                    };
                    bytes_len(key) + 1 + expected.as_ref().map_or(0, bytes_len) + swap_len
                }
                Operation::Shorthand(Shorthand::Increment { key, .. })
                | Operation::Shorthand(Shorthand::Expire { key, .. }) => 8 + bytes_len(key),
                Operation::Shorthand(Shorthand::Append { key, suffix }) => {
                    bytes_len(key) + bytes_len(suffix)
                }
                Operation::Shorthand(Shorthand::PutIf {
                    key,
                    stored,
                    expiry,
                    ..
                }) => {
                    let expiry_len = match expiry {
                        NewExpiry::After { .. } => 1 + 8,
                        NewExpiry::Kept => 1,
                    };
                    1 + expiry_len + bytes_len(key) + bytes_len(stored)
                }
                Operation::Steps(list) => steps::len(list),
                Operation::Percolator(command) => percolator::len(command),
                Operation::Locking(command) => locking::len(command),
                Operation::Effects(effects) => effects.encoded_len(),
                Operation::Draft(change) => draft::len(change),
                Operation::Archive(command) => archive::len(command),
                Operation::DropPages(list) => {
                    4 + list.iter().map(effects::garbage_len).sum::<usize>()
                }
                Operation::Journal(command) => journal::len(command),
                Operation::RaiseSafePoint(_) => 8,
                Operation::DropBodies(list)
                | Operation::Ingest(list)
                | Operation::IngestNew(list) => 4 + list.iter().map(bytes_len).sum::<usize>(),
            }
    }

    /// Decodes the output of [`Command::encode_into`]. Keys and values share the input's
    /// allocation.
    pub fn decode(input: &Bytes) -> Result<Command, CommandError> {
        Command::decode_from(Input::new(input.clone()))
    }

    /// Like [`Command::decode`] for a command in a request, whose lists are limited to
    /// [`REQUEST_LISTS_BYTES_MAX`]. A command in a log has no such limit.
    pub fn decode_request(input: &Bytes) -> Result<Command, CommandError> {
        Command::decode_from(Input {
            rest: input.clone(),
            list_bytes_left: REQUEST_LISTS_BYTES_MAX,
        })
    }

    fn decode_from(mut input: Input) -> Result<Command, CommandError> {
        let version = input.u8()?;
        if version != VERSION {
            return Err(CommandError::Version(version));
        }
        let now = PlacementTime(input.u64()?);
        let operation = match input.u8()? {
            ADVANCE_TIME => Operation::AdvanceTime,
            PUT => Operation::Put(input.write()?),
            DELETE => Operation::Delete {
                key: input.bytes()?,
            },
            BATCH_PUT => Operation::BatchPut(input.list(Input::write)?),
            BATCH_DELETE => Operation::BatchDelete {
                keys: input.list(Input::bytes)?,
            },
            DELETE_RANGE => Operation::DeleteRange {
                start: input.bytes()?,
                end: input.bytes()?,
            },
            COMPARE_AND_SWAP => Operation::CompareAndSwap {
                key: input.bytes()?,
                expected: input.optional()?,
                swap: input.swap()?,
            },
            INCREMENT => Operation::Shorthand(Shorthand::Increment {
                delta: input.i64()?,
                key: input.bytes()?,
            }),
            APPEND => Operation::Shorthand(Shorthand::Append {
                key: input.bytes()?,
                suffix: input.bytes()?,
            }),
            PUT_IF => Operation::Shorthand(Shorthand::PutIf {
                condition: input.condition()?,
                expiry: input.expiry()?,
                key: input.bytes()?,
                stored: input.bytes()?,
            }),
            REMOVE => Operation::Shorthand(Shorthand::Remove {
                keys: input.list(Input::bytes)?,
            }),
            EXPIRE => Operation::Shorthand(Shorthand::Expire {
                ttl_ms: input.u64()?,
                key: input.bytes()?,
            }),
            STEPS => Operation::Steps(steps::get(&mut input)?),
            LOCKING => Operation::Locking(locking::get(&mut input)?),
            RAISE_SAFE_POINT => Operation::RaiseSafePoint(Timestamp(input.u64()?)),
            DROP_BODIES => Operation::DropBodies(input.list(Input::bytes)?),
            INGEST => Operation::Ingest(input.list(Input::bytes)?),
            INGEST_NEW => Operation::IngestNew(input.list(Input::bytes)?),
            EFFECTS => Operation::Effects(Box::new(effects::get(&mut input)?)),
            DRAFT => Operation::Draft(Box::new(draft::get(&mut input)?)),
            ARCHIVE => Operation::Archive(Box::new(archive::get(&mut input)?)),
            DROP_PAGES => Operation::DropPages(input.list(effects::get_garbage)?),
            JOURNAL => Operation::Journal(Box::new(journal::get(&mut input)?)),
            DESTROY => Operation::Destroy {
                start: input.bytes()?,
                end: input.bytes()?,
            },
            kind => Operation::Percolator(percolator::get(kind, &mut input)?),
        };
        match input.rest.len() {
            0 => Ok(Command { now, operation }),
            left => Err(CommandError::Trailing(left)),
        }
    }
}

fn put_shorthand(out: &mut BytesMut, update: &Shorthand) {
    match update {
        Shorthand::Increment { key, delta } => {
            out.put_u8(INCREMENT);
            out.put_i64_le(*delta);
            put_bytes(out, key);
        }
        Shorthand::Append { key, suffix } => {
            out.put_u8(APPEND);
            put_bytes(out, key);
            put_bytes(out, suffix);
        }
        Shorthand::PutIf {
            key,
            stored,
            condition,
            expiry,
        } => {
            out.put_u8(PUT_IF);
            put_condition(out, *condition);
            put_expiry(out, *expiry);
            put_bytes(out, key);
            put_bytes(out, stored);
        }
        Shorthand::Remove { keys } => put_tagged_list(out, REMOVE, keys),
        Shorthand::Expire { key, ttl_ms } => {
            out.put_u8(EXPIRE);
            out.put_u64_le(*ttl_ms);
            put_bytes(out, key);
        }
    }
}

fn write_len(write: &Write) -> usize {
    8 + bytes_len(&write.key) + bytes_len(&write.stored)
}

fn bytes_len(bytes: &Bytes) -> usize {
    4 + bytes.len()
}

fn put_len(out: &mut BytesMut, len: usize) {
    out.put_u32_le(u32::try_from(len).expect("requests are far smaller than 4 GiB"));
}

fn put_bytes(out: &mut BytesMut, bytes: &Bytes) {
    put_len(out, bytes.len());
    out.put_slice(bytes);
}

fn put_list(out: &mut BytesMut, list: &[Bytes]) {
    put_len(out, list.len());
    list.iter().for_each(|bytes| put_bytes(out, bytes));
}

fn put_each<T>(out: &mut BytesMut, items: &[T], put: impl Fn(&mut BytesMut, &T)) {
    put_len(out, items.len());
    items.iter().for_each(|item| put(out, item));
}

fn put_tagged_list(out: &mut BytesMut, tag: u8, list: &[Bytes]) {
    out.put_u8(tag);
    put_list(out, list);
}

fn put_write(out: &mut BytesMut, write: &Write) {
    out.put_u64_le(write.ttl_ms);
    put_bytes(out, &write.key);
    put_bytes(out, &write.stored);
}

fn put_optional(out: &mut BytesMut, bytes: Option<&Bytes>) {
    match bytes {
        None => out.put_u8(0),
        Some(bytes) => {
            out.put_u8(1);
            put_bytes(out, bytes);
        }
    }
}

fn put_swap(out: &mut BytesMut, swap: &Swap) {
    match swap {
        Swap::Delete => out.put_u8(0),
        Swap::Put { stored, ttl_ms } => {
            out.put_u8(1);
            out.put_u64_le(*ttl_ms);
            put_bytes(out, stored);
        }
    }
}

fn put_condition(out: &mut BytesMut, condition: Condition) {
    out.put_u8(match condition {
        Condition::Always => 0,
        Condition::IfAbsent => 1,
        Condition::IfPresent => 2,
    });
}

fn put_expiry(out: &mut BytesMut, expiry: NewExpiry) {
    match expiry {
        NewExpiry::After { ttl_ms } => {
            out.put_u8(0);
            out.put_u64_le(ttl_ms);
        }
        NewExpiry::Kept => out.put_u8(1),
    }
}

/// The remaining input to decode.
struct Input {
    rest: Bytes,
    /// The memory that further lists may take, in bytes.
    list_bytes_left: usize,
}

impl Input {
    fn new(rest: Bytes) -> Input {
        Input {
            rest,
            list_bytes_left: usize::MAX,
        }
    }

    fn take(&mut self, len: usize) -> Result<Bytes, CommandError> {
        if len > self.rest.len() {
            return Err(CommandError::CutShort);
        }
        Ok(self.rest.split_to(len))
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], CommandError> {
        let array = *self.rest.first_chunk::<N>().ok_or(CommandError::CutShort)?;
        self.rest.advance(N);
        Ok(array)
    }

    fn u8(&mut self) -> Result<u8, CommandError> {
        self.array().map(u8::from_le_bytes)
    }

    fn u32(&mut self) -> Result<u32, CommandError> {
        self.array().map(u32::from_le_bytes)
    }

    fn u64(&mut self) -> Result<u64, CommandError> {
        self.array().map(u64::from_le_bytes)
    }

    fn i64(&mut self) -> Result<i64, CommandError> {
        self.array().map(i64::from_le_bytes)
    }

    fn condition(&mut self) -> Result<Condition, CommandError> {
        match self.u8()? {
            0 => Ok(Condition::Always),
            1 => Ok(Condition::IfAbsent),
            2 => Ok(Condition::IfPresent),
            other => Err(CommandError::Condition(other)),
        }
    }

    fn expiry(&mut self) -> Result<NewExpiry, CommandError> {
        if self.tag()? {
            Ok(NewExpiry::Kept)
        } else {
            Ok(NewExpiry::After {
                ttl_ms: self.u64()?,
            })
        }
    }

    fn bytes(&mut self) -> Result<Bytes, CommandError> {
        let len = self.u32()?;
        self.take(len as usize)
    }

    fn tag(&mut self) -> Result<bool, CommandError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            other => Err(CommandError::Tag(other)),
        }
    }

    fn optional(&mut self) -> Result<Option<Bytes>, CommandError> {
        if self.tag()? {
            self.bytes().map(Some)
        } else {
            Ok(None)
        }
    }

    fn write(&mut self) -> Result<Write, CommandError> {
        let ttl_ms = self.u64()?;
        let key = self.bytes()?;
        let stored = self.bytes()?;
        Ok(Write {
            key,
            stored,
            ttl_ms,
        })
    }

    fn swap(&mut self) -> Result<Swap, CommandError> {
        if !self.tag()? {
            return Ok(Swap::Delete);
        }
        let ttl_ms = self.u64()?;
        let stored = self.bytes()?;
        Ok(Swap::Put { stored, ttl_ms })
    }

    /// Decodes a count-prefixed list. The vector grows as items are decoded, so a corrupt count
    /// cannot cause a large allocation.
    fn list<T>(
        &mut self,
        item: fn(&mut Input) -> Result<T, CommandError>,
    ) -> Result<Vec<T>, CommandError> {
        let count = self.u32()?;
        let mut items = Vec::new();
        for _ in 0..count {
            let left = self.list_bytes_left.checked_sub(size_of::<T>());
            self.list_bytes_left = left.ok_or(CommandError::TooManyItems)?;
            items.push(item(self)?);
        }
        Ok(items)
    }
}
