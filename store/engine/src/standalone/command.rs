//! Encodes a batch as the payload of a log entry: a format version followed by the operations. Each
//! operation is a kind byte followed by length-prefixed byte strings.

use bytes::Bytes;
use tinykv_lsm::{Operation, WriteBatch};

const VERSION: u8 = 1;
const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_RANGE: u8 = 3;

/// Returns the size of the encoded operations, in bytes.
pub(super) fn encoded_len(operations: &[Operation]) -> usize {
    const LENGTH: usize = size_of::<u32>();
    let len = |operation: &Operation| match operation {
        Operation::Put { key, value } => 1 + 2 * LENGTH + key.len() + value.len(),
        Operation::Delete { key } => 1 + LENGTH + key.len(),
        Operation::DeleteRange { start, end } => 1 + 2 * LENGTH + start.len() + end.len(),
        Operation::Ingest(_) => unreachable!("such a batch is refused"),
    };
    1 + operations.iter().map(len).sum::<usize>()
}

/// Encodes operations into a new allocation.
pub(super) fn encode(operations: &[Operation]) -> Bytes {
    let mut out = Vec::with_capacity(encoded_len(operations));
    encode_into(&mut out, operations);
    Bytes::from(out)
}

/// Appends the encoded operations to `out`.
pub(super) fn encode_into(out: &mut Vec<u8>, operations: &[Operation]) {
    out.push(VERSION);
    for operation in operations {
        match operation {
            Operation::Put { key, value } => {
                out.push(PUT);
                put_bytes(out, key);
                put_bytes(out, value);
            }
            Operation::Delete { key } => {
                out.push(DELETE);
                put_bytes(out, key);
            }
            Operation::DeleteRange { start, end } => {
                out.push(DELETE_RANGE);
                put_bytes(out, start);
                put_bytes(out, end);
            }
            Operation::Ingest(_) => unreachable!("such a batch is refused"),
        }
    }
}

/// Decodes a batch, or returns `None` if the bytes are not in a known format. Keys and values share
/// the command's allocation, which contains little else.
pub(super) fn decode(command: &Bytes) -> Option<WriteBatch> {
    let mut batch = WriteBatch::new();
    if *command.first()? != VERSION {
        return None;
    }
    let mut at = 1;
    while at < command.len() {
        let kind = command[at];
        at += 1;
        let first = take_bytes(command, &mut at)?;
        match kind {
            PUT => batch.put(first, take_bytes(command, &mut at)?),
            DELETE => batch.delete(first),
            DELETE_RANGE => batch.delete_range(first, take_bytes(command, &mut at)?),
            _ => return None,
        };
    }
    Some(batch)
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    let len = u32::try_from(bytes.len()).expect("a batch fits a log segment");
    out.extend_from_slice(&len.to_le_bytes());
    out.extend_from_slice(bytes);
}

fn take_bytes(from: &Bytes, at: &mut usize) -> Option<Bytes> {
    let prefix = from.get(*at..at.checked_add(4)?)?;
    let len = u32::from_le_bytes(prefix.try_into().ok()?) as usize;
    let start = *at + 4;
    let end = start.checked_add(len)?;
    if end > from.len() {
        return None;
    }
    *at = end;
    Some(from.slice(start..end))
}
