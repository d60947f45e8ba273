//! The encoding of journal commands and records.
//!
//! ```text
//! command = 0 family | 1 family anchor:bytes mark | 2 family renewed_ms:u64
//! record  = 0 count:u32 change* | 1 count:u32 (start:bytes end:bytes)*
//! change  = key:bytes commit:u64 time_ms:u64 events:bytes kind
//! kind    = 0 | 1 end:bytes | 2 start:u64 len:u32 | type:u8 expires_at_ms:u64 value:bytes
//! ```
//!
//! The type of a put is 3 for a string, or 4 plus the kind of its collection. An expiry of 0 means none.

use bytes::{BufMut, Bytes, BytesMut};
use tinykv_transaction::Timestamp;

use super::{CommandError, Input, bytes_len, put_bytes, put_each};
use crate::journal::{Change, ChangeKind, Family, JournalCommand, JournalId, Mark, Record, Span};
use crate::value::{CollectionKind, PlacementTime};

const DELETE: u8 = 0;
const DELETE_RANGE: u8 = 1;
const LONG_PUT: u8 = 2;
const STRING: u8 = 3;
const FIRST_COLLECTION: u8 = 4;

impl Record {
    /// Encodes the record in its stored form.
    pub fn encode(&self) -> Bytes {
        let mut out = BytesMut::new();
        match self {
            Record::Changes(changes) => {
                out.reserve(1 + 4 + changes.iter().map(Change::encoded_len).sum::<usize>());
                out.put_u8(0);
                put_each(&mut out, changes, put_change);
            }
            Record::HandOver(parts) => {
                out.put_u8(1);
                put_each(&mut out, parts, |out, part| {
                    put_bytes(out, &part.start);
                    put_bytes(out, &part.end);
                });
            }
        }
        out.freeze()
    }

    /// Decodes a stored record. Keys and values share the input's allocation.
    pub fn decode(stored: Bytes) -> Result<Record, CommandError> {
        let mut input = Input::new(stored);
        let record = if input.tag()? {
            Record::HandOver(input.list(|input| {
                let (start, end) = (input.bytes()?, input.bytes()?);
                Ok(Span { start, end })
            })?)
        } else {
            Record::Changes(input.list(get_change)?)
        };
        match input.rest.len() {
            0 => Ok(record),
            left => Err(CommandError::Trailing(left)),
        }
    }
}

impl Change {
    pub(crate) fn encoded_len(&self) -> usize {
        let kind = match &self.kind {
            ChangeKind::Delete => 0,
            ChangeKind::DeleteRange { end } => bytes_len(end),
            ChangeKind::LongPut { .. } => 8 + 4,
            ChangeKind::Put { value, .. } => 8 + bytes_len(value),
        };
        bytes_len(&self.key) + 8 + 8 + bytes_len(&self.events) + 1 + kind
    }
}

pub(super) fn len(command: &JournalCommand) -> usize {
    2 + match command {
        JournalCommand::Renew(_) => 0,
        JournalCommand::Trim(journal, _) => bytes_len(&journal.anchor) + Mark::LEN,
        JournalCommand::End(..) => 8,
    }
}

pub(super) fn put(out: &mut BytesMut, command: &JournalCommand) {
    match command {
        JournalCommand::Renew(family) => out.put_slice(&[0, *family as u8]),
        JournalCommand::Trim(journal, mark) => {
            out.put_slice(&[1, journal.family as u8]);
            put_bytes(out, &journal.anchor);
            out.put_slice(&mark.encode());
        }
        JournalCommand::End(family, renewed) => {
            out.put_slice(&[2, *family as u8]);
            out.put_u64_le(renewed.0);
        }
    }
}

pub(super) fn get(input: &mut Input) -> Result<JournalCommand, CommandError> {
    let (kind, family) = (input.u8()?, Family::ALL[usize::from(input.tag()?)]);
    Ok(match kind {
        0 => JournalCommand::Renew(family),
        1 => {
            let anchor = input.bytes()?;
            JournalCommand::Trim(JournalId { family, anchor }, Mark::decode(&input.array()?))
        }
        2 => JournalCommand::End(family, PlacementTime(input.u64()?)),
        other => return Err(CommandError::Operation(other)),
    })
}

fn put_change(out: &mut BytesMut, change: &Change) {
    put_bytes(out, &change.key);
    out.put_u64_le(change.commit.0);
    out.put_u64_le(change.time.0);
    put_bytes(out, &change.events);
    match &change.kind {
        ChangeKind::Delete => out.put_u8(DELETE),
        ChangeKind::DeleteRange { end } => {
            out.put_u8(DELETE_RANGE);
            put_bytes(out, end);
        }
        ChangeKind::LongPut { start, len } => {
            out.put_u8(LONG_PUT);
            out.put_u64_le(start.0);
            out.put_u32_le(*len);
        }
        ChangeKind::Put {
            value,
            collection,
            expires_at,
        } => {
            out.put_u8(collection.map_or(STRING, |kind| FIRST_COLLECTION + kind as u8));
            out.put_u64_le(expires_at.map_or(0, |time| time.0));
            put_bytes(out, value);
        }
    }
}

fn get_change(input: &mut Input) -> Result<Change, CommandError> {
    let (key, commit) = (input.bytes()?, Timestamp(input.u64()?));
    let (time, events) = (PlacementTime(input.u64()?), input.bytes()?);
    let kind = match input.u8()? {
        DELETE => ChangeKind::Delete,
        DELETE_RANGE => ChangeKind::DeleteRange {
            end: input.bytes()?,
        },
        LONG_PUT => ChangeKind::LongPut {
            start: Timestamp(input.u64()?),
            len: input.u32()?,
        },
        tag => {
            let kind = |number| {
                CollectionKind::ALL
                    .get(usize::from(number))
                    .ok_or(CommandError::Operation(tag))
            };
            ChangeKind::Put {
                collection: tag
                    .checked_sub(FIRST_COLLECTION)
                    .map(kind)
                    .transpose()?
                    .copied(),
                expires_at: Some(PlacementTime(input.u64()?)).filter(|time| time.0 > 0),
                value: input.bytes()?,
            }
        }
    };
    Ok(Change {
        key,
        kind,
        commit,
        time,
        events,
    })
}
