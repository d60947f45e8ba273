//! Fuzz targets for the segment decoders. The fuzzer in `tests/fuzz` runs them, and the ordinary
//! tests replay its corpus.
//!
//! The targets fix up checksums, which would otherwise reject nearly all input. That leaves only
//! the decoders between arbitrary bytes and the index. They must not panic, loop forever, or
//! allocate more than a few times the input size.

#[path = "../../../../tests/fuzz/target.rs"]
mod target;

use std::path::Path;

use tinykv_raft::{Entry, EntryId, GroupId, LogIndex, Payload, Term};

use crate::Position;
use crate::codec::{RECORD_HEADER_BYTES, encode_entries, next_record};
use crate::frame::{FRAME_ALIGN, FRAME_HEADER_BYTES, FrameHeader, checksum, looks_like_frame};
use crate::scan::find_valid_frames;
use crate::stored::StoredRecord;

pub use target::Target;

const LOG: u64 = 0x1234_5678_9abc_def0;

/// All fuzz targets of this crate.
pub const TARGETS: [Target; 2] = [
    Target {
        name: "wal_records",
        run: fuzz_records,
        seed: records_seed,
    },
    Target {
        name: "wal_frames",
        run: fuzz_frames,
        seed: frames_seed,
    },
];

/// Decodes `data` as a frame's payload, after clamping record lengths to the available bytes.
fn fuzz_records(data: &[u8]) {
    let mut bytes = data.to_vec();
    let mut at = 0;
    while at + RECORD_HEADER_BYTES <= bytes.len() {
        let (header, rest) = bytes[at..].split_at_mut(RECORD_HEADER_BYTES);
        let len = u32::from_le_bytes([header[1], header[2], header[3], header[4]]);
        let len = (len as usize).min(rest.len());
        header[1..5].copy_from_slice(&(len as u32).to_le_bytes());
        let crc = checksum(LOG.rotate_left(8) ^ u64::from(header[0]), &rest[..len]);
        header[5..9].copy_from_slice(&crc.to_le_bytes());
        at += RECORD_HEADER_BYTES + len;
    }
    let mut at = 0;
    while let Some(found) = next_record(LOG, &bytes, at) {
        if let Some(StoredRecord::Entries { spans, .. }) = found.decode() {
            assert!(spans.len() <= bytes.len());
        }
        if let Some((_, entries)) = found.entries() {
            assert!(entries.len() <= bytes.len());
        }
        at += found.len;
    }
}

fn records_seed() -> Vec<u8> {
    let entry = |index| Entry {
        id: EntryId {
            term: Term(3),
            index: LogIndex(index),
        },
        payload: Payload::Command("command".into()),
    };
    let mut out = Vec::new();
    for group in [1, 300] {
        encode_entries(LOG, &mut out, GroupId(group), &[entry(7), entry(8)], false);
    }
    out
}

/// Decodes `data` as a segment, after giving a valid checksum to everything that looks like a
/// frame.
fn fuzz_frames(data: &[u8]) {
    let mut contents = data.to_vec();
    for at in (0..contents.len()).step_by(FRAME_ALIGN as usize) {
        let frame = &mut contents[at..];
        if !looks_like_frame(frame) || frame.len() < FRAME_HEADER_BYTES as usize {
            continue;
        }
        let len = u32::from_le_bytes([frame[12], frame[13], frame[14], frame[15]]);
        let end = (FRAME_HEADER_BYTES as usize).saturating_add(len as usize);
        if let Some(covered) = frame.get(4..end) {
            let crc = checksum(LOG, covered);
            frame[..4].copy_from_slice(&crc.to_le_bytes());
        }
    }
    let Ok(found) = find_valid_frames(LOG, &contents, Path::new("segment")) else {
        return;
    };
    for frame in found {
        let end = frame.position.offset() + FRAME_HEADER_BYTES + frame.payload_len;
        assert!(end as usize <= contents.len());
        assert!(frame.previous_end <= frame.position && frame.durable_upto <= frame.position);
    }
}

fn frames_seed() -> Vec<u8> {
    let mut contents = Vec::new();
    for number in 0..3 {
        contents.resize(contents.len().next_multiple_of(FRAME_ALIGN as usize), 0);
        let position = Position::new(2, contents.len() as u32);
        let mut frame = vec![0; FRAME_HEADER_BYTES as usize];
        frame.extend_from_slice(&records_seed());
        let header = FrameHeader {
            position,
            number: number + 1,
            previous_end: position,
            durable_upto: Position::new(2, 0),
            oldest: 1,
            files: 2,
            damage_known_upto: Position::default(),
            payload_len: frame.len() as u32 - FRAME_HEADER_BYTES,
        };
        header.seal(LOG, 0, &mut frame);
        contents.extend_from_slice(&frame);
    }
    contents
}

#[cfg(test)]
#[test]
fn the_fuzz_corpus_replays_without_failure() {
    for target in &TARGETS {
        target::replay(target);
    }
}
