//! Record encoding.
//!
//! A record consists of its kind (1 byte), the length of its body (4 bytes), a checksum (4 bytes)
//! and the body. The checksum lets a reader verify one record without reading the rest of the
//! frame. The body consists of variable-length integers and length-prefixed bytes.

use bytes::Bytes;
use tinykv_raft::{
    Entry, EntryId, GroupId, HardState, LogIndex, MembershipChange, MembershipStep, Payload,
    PeerId, Term,
};

use crate::frame::checksum;
use crate::stored::{GroupState, Spans, StoredRecord};

/// Size of a record's header (kind, length and checksum), in bytes.
pub(crate) const RECORD_HEADER_BYTES: usize = 9;

mod kind {
    pub(super) const ENTRIES: u8 = 1;
    pub(super) const HARD_STATE: u8 = 2;
    pub(super) const TRUNCATED: u8 = 3;
    pub(super) const BIRTH: u8 = 4;
    pub(super) const INSTALLING: u8 = 5;
    pub(super) const INSTALLED: u8 = 6;
    pub(super) const TOMBSTONE: u8 = 7;
    pub(super) const FORGET_TOMBSTONE: u8 = 8;
    pub(super) const CARRIED: u8 = 9;
    pub(super) const CARRIED_ENTRIES: u8 = 10;
    pub(super) const CARRIED_TOMBSTONE: u8 = 11;
}

/// Appends a record of consecutive entries to `out`.
pub(crate) fn encode_entries(
    log_id: u64,
    out: &mut Vec<u8>,
    group: GroupId,
    entries: &[Entry],
    carried: bool,
) {
    let kind = if carried {
        kind::CARRIED_ENTRIES
    } else {
        kind::ENTRIES
    };
    let first = entries.first().map_or(0, |entry| entry.id.index.0);
    put_record(log_id, out, kind, |out| {
        put_varint(out, group.0);
        put_varint(out, first);
        put_varint(out, entries.len() as u64);
        for entry in entries {
            put_entry(out, entry);
        }
    });
}

/// Like [`encode_entries`] for a single entry, whose command of `len` bytes `command` appends.
pub(crate) fn encode_command(
    log_id: u64,
    out: &mut Vec<u8>,
    group: GroupId,
    id: EntryId,
    len: usize,
    command: &dyn Fn(&mut Vec<u8>),
) {
    put_record(log_id, out, kind::ENTRIES, |out| {
        put_varint(out, group.0);
        put_varint(out, id.index.0);
        put_varint(out, 1);
        put_varint(out, id.term.0);
        out.push(1);
        put_varint(out, len as u64);
        let end = out.len() + len;
        command(out);
        assert_eq!(out.len(), end, "the command of {id} is not {len} bytes");
    });
}

/// Appends a record of any kind except entries to `out`.
pub(crate) fn encode(log_id: u64, out: &mut Vec<u8>, stored: &StoredRecord) {
    match stored {
        StoredRecord::Entries { .. } => unreachable!("entries are encoded with their payloads"),
        StoredRecord::HardState { group, hard_state } => {
            put_record(log_id, out, kind::HARD_STATE, |out| {
                put_varint(out, group.0);
                put_hard_state(out, hard_state);
            })
        }
        StoredRecord::Truncated { group, upto, reset } => {
            put_record(log_id, out, kind::TRUNCATED, |out| {
                put_varint(out, group.0);
                put_id(out, *upto);
                out.push(u8::from(*reset));
            })
        }
        StoredRecord::Birth {
            group,
            birth,
            hard_state,
            truncated,
        } => put_record(log_id, out, kind::BIRTH, |out| {
            put_varint(out, group.0);
            put_bytes(out, birth);
            put_hard_state(out, hard_state);
            put_id(out, *truncated);
        }),
        StoredRecord::Installing {
            group,
            snapshot,
            payload,
            reset,
        } => put_record(log_id, out, kind::INSTALLING, |out| {
            put_varint(out, group.0);
            put_id(out, *snapshot);
            put_bytes(out, payload);
            out.push(u8::from(*reset));
        }),
        StoredRecord::Installed {
            group,
            snapshot,
            payload,
        } => put_record(log_id, out, kind::INSTALLED, |out| {
            put_varint(out, group.0);
            put_id(out, *snapshot);
            put_bytes(out, payload);
        }),
        StoredRecord::Tombstone {
            group,
            payload,
            carried,
        } => {
            let kind = if *carried {
                kind::CARRIED_TOMBSTONE
            } else {
                kind::TOMBSTONE
            };
            put_record(log_id, out, kind, |out| {
                put_varint(out, group.0);
                put_bytes(out, payload);
            });
        }
        StoredRecord::ForgetTombstone { group } => {
            put_record(log_id, out, kind::FORGET_TOMBSTONE, |out| {
                put_varint(out, group.0)
            });
        }
        StoredRecord::Carried { group, state } => put_record(log_id, out, kind::CARRIED, |out| {
            put_varint(out, group.0);
            put_state(out, state);
        }),
    }
}

/// A record in a frame's payload, verified but not yet decoded.
#[derive(Debug)]
pub(crate) struct RawRecord<'a> {
    /// Size of the header and body, in bytes.
    pub(crate) len: usize,
    kind: u8,
    body: &'a [u8],
}

/// Returns the record at `start`, or `None` if the bytes are not a valid record of this log.
pub(crate) fn next_record(log_id: u64, payload: &[u8], start: usize) -> Option<RawRecord<'_>> {
    let bytes = payload.get(start..)?;
    let header = bytes.get(..RECORD_HEADER_BYTES)?;
    let len = u32::from_le_bytes(header[1..5].try_into().ok()?) as usize;
    let crc = u32::from_le_bytes(header[5..9].try_into().ok()?);
    let body = bytes.get(RECORD_HEADER_BYTES..RECORD_HEADER_BYTES.checked_add(len)?)?;
    (record_checksum(log_id, header[0], body) == crc).then_some(RawRecord {
        len: RECORD_HEADER_BYTES + len,
        kind: header[0],
        body,
    })
}

impl RawRecord<'_> {
    /// Decodes the record, skipping entry payloads. Returns `None` if this version could not have
    /// written it.
    pub(crate) fn decode(&self) -> Option<StoredRecord> {
        let mut body = Decoder { rest: self.body };
        let group = GroupId(body.varint()?);
        let stored = match self.kind {
            kind::ENTRIES | kind::CARRIED_ENTRIES => StoredRecord::Entries {
                group,
                spans: body.spans()?,
                carried: self.kind == kind::CARRIED_ENTRIES,
            },
            kind::HARD_STATE => StoredRecord::HardState {
                group,
                hard_state: body.hard_state()?,
            },
            kind::TRUNCATED => StoredRecord::Truncated {
                group,
                upto: body.id()?,
                reset: body.flag()?,
            },
            kind::BIRTH => StoredRecord::Birth {
                group,
                birth: body.bytes()?,
                hard_state: body.hard_state()?,
                truncated: body.id()?,
            },
            kind::INSTALLING => StoredRecord::Installing {
                group,
                snapshot: body.id()?,
                payload: body.bytes()?,
                reset: body.flag()?,
            },
            kind::INSTALLED => StoredRecord::Installed {
                group,
                snapshot: body.id()?,
                payload: body.bytes()?,
            },
            kind::TOMBSTONE | kind::CARRIED_TOMBSTONE => StoredRecord::Tombstone {
                group,
                payload: body.bytes()?,
                carried: self.kind == kind::CARRIED_TOMBSTONE,
            },
            kind::FORGET_TOMBSTONE => StoredRecord::ForgetTombstone { group },
            kind::CARRIED => StoredRecord::Carried {
                group,
                state: body.state()?,
            },
            _ => return None,
        };
        body.rest.is_empty().then_some(stored)
    }

    /// Decodes a record of entries, copying each payload into its own allocation.
    pub(crate) fn entries(&self) -> Option<(GroupId, Vec<Entry>)> {
        if self.kind != kind::ENTRIES && self.kind != kind::CARRIED_ENTRIES {
            return None;
        }
        let mut body = Decoder { rest: self.body };
        let group = GroupId(body.varint()?);
        let (first, count) = body.first_and_count()?;
        let mut entries = Vec::with_capacity(count);
        for i in 0..count as u64 {
            entries.push(body.entry(LogIndex(first.checked_add(i)?))?);
        }
        body.rest.is_empty().then_some((group, entries))
    }
}

/// Splits entries into spans of one term.
pub(crate) fn split_by_term(entries: &[Entry]) -> Spans {
    let mut spans = Spans::None;
    for entry in entries {
        spans.push(entry.id);
    }
    spans
}

/// Returns an upper bound on an entry's encoded size, in bytes.
pub(crate) fn entry_bytes_max(entry: &Entry) -> usize {
    const OVERHEAD_BYTES: usize = 32;
    let steps = match &entry.payload {
        Payload::Membership(change) => 11 * change.steps.len(),
        Payload::Empty | Payload::Command(_) => 0,
    };
    OVERHEAD_BYTES + steps + entry.size()
}

fn put_record(log_id: u64, out: &mut Vec<u8>, kind: u8, body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.extend_from_slice(&[0; RECORD_HEADER_BYTES]);
    body(out);
    let len =
        u32::try_from(out.len() - start - RECORD_HEADER_BYTES).expect("a record fits a segment");
    let crc = record_checksum(log_id, kind, &out[start + RECORD_HEADER_BYTES..]);
    out[start] = kind;
    out[start + 1..start + 5].copy_from_slice(&len.to_le_bytes());
    out[start + 5..start + 9].copy_from_slice(&crc.to_le_bytes());
}

fn record_checksum(log_id: u64, kind: u8, body: &[u8]) -> u32 {
    checksum(log_id.rotate_left(8) ^ u64::from(kind), body)
}

fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

fn put_id(out: &mut Vec<u8>, id: EntryId) {
    put_varint(out, id.term.0);
    put_varint(out, id.index.0);
}

fn put_hard_state(out: &mut Vec<u8>, hard_state: &HardState) {
    put_varint(out, hard_state.term.0);
    out.push(u8::from(hard_state.vote.is_some()));
    put_varint(out, hard_state.vote.map_or(0, |peer| peer.0));
    put_varint(out, hard_state.commit.0);
}

fn put_installation(out: &mut Vec<u8>, installation: &Option<(EntryId, Bytes)>) {
    out.push(u8::from(installation.is_some()));
    if let Some((snapshot, payload)) = installation {
        put_id(out, *snapshot);
        put_bytes(out, payload);
    }
}

fn put_state(out: &mut Vec<u8>, state: &GroupState) {
    put_bytes(out, &state.birth);
    put_hard_state(out, &state.hard_state);
    put_id(out, state.truncated);
    put_installation(out, &state.installing);
    put_installation(out, &state.installed);
    out.push(u8::from(state.damaged));
}

fn put_entry(out: &mut Vec<u8>, entry: &Entry) {
    put_varint(out, entry.id.term.0);
    match &entry.payload {
        Payload::Empty => out.push(0),
        Payload::Command(command) => {
            out.push(1);
            put_bytes(out, command);
        }
        Payload::Membership(change) => {
            out.push(2);
            put_varint(out, change.steps.len() as u64);
            for step in &change.steps {
                let (kind, peer) = match step {
                    MembershipStep::AddVoter(peer) => (0, peer),
                    MembershipStep::AddLearner(peer) => (1, peer),
                    MembershipStep::Remove(peer) => (2, peer),
                };
                out.push(kind);
                put_varint(out, peer.0);
            }
            put_bytes(out, &change.context);
        }
    }
}

/// A sequential reader of a record body. Every method returns `None` if the bytes are malformed.
struct Decoder<'a> {
    rest: &'a [u8],
}

impl<'a> Decoder<'a> {
    fn byte(&mut self) -> Option<u8> {
        let (first, rest) = self.rest.split_first()?;
        self.rest = rest;
        Some(*first)
    }

    fn flag(&mut self) -> Option<bool> {
        match self.byte()? {
            0 => Some(false),
            1 => Some(true),
            _ => None,
        }
    }

    fn varint(&mut self) -> Option<u64> {
        let mut number = 0u64;
        for shift in (0..64).step_by(7) {
            let byte = self.byte()?;
            let bits = u64::from(byte & 0x7f);
            if shift == 63 && bits > 1 {
                return None;
            }
            number |= bits << shift;
            if byte < 0x80 {
                return Some(number);
            }
        }
        None
    }

    fn slice(&mut self) -> Option<&'a [u8]> {
        let len = usize::try_from(self.varint()?).ok()?;
        let slice = self.rest.get(..len)?;
        self.rest = &self.rest[len..];
        Some(slice)
    }

    fn bytes(&mut self) -> Option<Bytes> {
        self.slice().map(Bytes::copy_from_slice)
    }

    fn id(&mut self) -> Option<EntryId> {
        Some(EntryId {
            term: Term(self.varint()?),
            index: LogIndex(self.varint()?),
        })
    }

    fn hard_state(&mut self) -> Option<HardState> {
        let term = Term(self.varint()?);
        let voted = self.flag()?;
        let peer = PeerId(self.varint()?);
        Some(HardState {
            term,
            vote: voted.then_some(peer),
            commit: LogIndex(self.varint()?),
        })
    }

    fn installation(&mut self) -> Option<Option<(EntryId, Bytes)>> {
        Some(if self.flag()? {
            Some((self.id()?, self.bytes()?))
        } else {
            None
        })
    }

    fn state(&mut self) -> Option<GroupState> {
        Some(GroupState {
            birth: self.bytes()?,
            hard_state: self.hard_state()?,
            truncated: self.id()?,
            installing: self.installation()?,
            installed: self.installation()?,
            damaged: self.flag()?,
        })
    }

    /// Reads the first index and the entry count, and checks that the remaining bytes can hold that
    /// many entries.
    fn first_and_count(&mut self) -> Option<(u64, usize)> {
        const ENTRY_BYTES_MIN: usize = 2;
        let first = self.varint()?;
        let count = usize::try_from(self.varint()?).ok()?;
        let possible = first > 0 && count > 0 && count <= self.rest.len() / ENTRY_BYTES_MIN;
        possible.then_some((first, count))
    }

    fn spans(&mut self) -> Option<Spans> {
        let (first, count) = self.first_and_count()?;
        let mut spans = Spans::None;
        for i in 0..count as u64 {
            let index = LogIndex(first.checked_add(i)?);
            let term = Term(self.varint()?);
            self.skip_payload()?;
            spans.push(EntryId { term, index });
        }
        Some(spans)
    }

    fn skip_payload(&mut self) -> Option<()> {
        match self.byte()? {
            0 => {}
            1 => {
                self.slice()?;
            }
            2 => {
                self.membership()?;
            }
            _ => return None,
        }
        Some(())
    }

    fn entry(&mut self, index: LogIndex) -> Option<Entry> {
        let term = Term(self.varint()?);
        let payload = match self.byte()? {
            0 => Payload::Empty,
            1 => Payload::Command(self.bytes()?),
            2 => Payload::Membership(self.membership()?),
            _ => return None,
        };
        Some(Entry {
            id: EntryId { term, index },
            payload,
        })
    }

    fn membership(&mut self) -> Option<MembershipChange> {
        let mut steps = Vec::new();
        for _ in 0..self.varint()? {
            let kind = self.byte()?;
            let peer = PeerId(self.varint()?);
            steps.push(match kind {
                0 => MembershipStep::AddVoter(peer),
                1 => MembershipStep::AddLearner(peer),
                2 => MembershipStep::Remove(peer),
                _ => return None,
            });
        }
        Some(MembershipChange {
            steps,
            context: self.bytes()?,
        })
    }
}
