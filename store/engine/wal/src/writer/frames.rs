//! Writes encoded records as frames, and enters them into the index.

use super::{LogEnd, Wal, WritePurpose};
use crate::codec::RECORD_HEADER_BYTES;
use crate::frame::{FRAME_ALIGN, FRAME_HEADER_BYTES, FrameHeader, SYNC_ALIGN, align};
use crate::parts::{EncodedRecord, EncodedRecords};
use crate::stored::StoredRecord;
use crate::{Position, WalError};

impl Wal {
    /// Writes records that the log generates internally. Without any, it writes an empty frame.
    pub(crate) fn write_internal(
        &mut self,
        records: impl IntoIterator<Item = StoredRecord>,
    ) -> Result<Position, WalError> {
        self.write_parts(
            &mut EncodedRecords::from_records(self.log_id, records),
            WritePurpose::Maintenance,
        )
    }

    /// Writes parts in order: one frame if they fit a segment, else as few as possible. Their
    /// encoding is consumed.
    pub(crate) fn write_parts(
        &mut self,
        parts: &mut EncodedRecords,
        purpose: WritePurpose,
    ) -> Result<Position, WalError> {
        self.tail.write()?;
        if self.tail.bytes > 2 * u64::from(self.options.segment_bytes) {
            self.sync()?;
        }
        let total = parts.payload().len();
        if total > self.record_bytes_max() {
            self.write_frames(parts, purpose)?;
        } else {
            if self.payload_bytes_left().is_none_or(|room| total > room) {
                self.ensure_spares(1, purpose)?;
                self.enter_next_segment();
            }
            self.write_frame(&mut parts.frame, &parts.list, true)?;
        }
        if !parts.list.is_empty() {
            self.last_record = self.end.previous_end;
        }
        Ok(self.end.previous_end)
    }

    /// Writes parts that do not fit one segment. A part that the log generates may exceed a segment by
    /// itself: a group's state joins several payloads, and an entry may be from a larger segment. Such a part
    /// gets a larger segment, and an error then leaves the earlier frames written.
    fn write_frames(
        &mut self,
        parts: &EncodedRecords,
        purpose: WritePurpose,
    ) -> Result<(), WalError> {
        let plan = self.plan(&parts.list);
        let segments = plan.iter().filter(|frame| frame.new_segment).count();
        self.ensure_spares(segments as u32, purpose)?;
        let (mut rest, mut payload) = (&parts.list[..], parts.payload());
        let mut piece = EncodedRecords::default();
        for (i, frame) in plan.into_iter().enumerate() {
            let (now, later) = rest.split_at(frame.parts);
            let len = now.iter().map(|part| part.len).sum();
            if frame.new_segment && len > self.record_bytes_max() {
                let bytes = align(FRAME_HEADER_BYTES + len as u32, SYNC_ALIGN);
                let segment = self.pool.take_larger(self.next_segment_number(), bytes)?;
                self.enter_segment(segment);
            } else if frame.new_segment {
                self.enter_next_segment();
            }
            piece.reset(len);
            piece.frame.extend_from_slice(&payload[..len]);
            self.write_frame(&mut piece.frame, now, i == 0)?;
            (rest, payload) = (later, &payload[len..]);
        }
        assert!(rest.is_empty(), "{} parts were not written", rest.len());
        Ok(())
    }

    /// Writes one frame at the end of the current segment, which must have room for it. Only a
    /// failure of a batch's first frame rejects the batch. A later frame that cannot be written
    /// stays in memory until the next sync.
    fn write_frame(
        &mut self,
        frame: &mut Vec<u8>,
        parts: &[EncodedRecord],
        is_first: bool,
    ) -> Result<(), WalError> {
        let segment = self.current.clone().expect("a log is opened in a segment");
        let position = Position::new(segment.number, self.end.offset);
        let header = FrameHeader {
            position,
            number: self.end.number + 1,
            previous_end: self.end.previous_end,
            durable_upto: self.durable,
            oldest: self.oldest,
            files: self.pool.file_count(),
            damage_known_upto: self.damage_known_upto,
            payload_len: frame.len() as u32 - FRAME_HEADER_BYTES,
        };
        let end = header.end();
        assert!(
            end.segment() == segment.number && end.offset() <= segment.len,
            "a frame at {position} ends at {end}, behind its segment of {} bytes",
            segment.len
        );
        header.seal(self.log_id, segment.len, frame);
        self.tail.push(segment, self.end.offset, frame);
        if let Err(error) = self.tail.write()
            && is_first
        {
            self.tail.roll_back_last();
            return Err(WalError::from(error));
        }
        self.end = LogEnd {
            offset: end.offset(),
            previous_end: end,
            number: header.number,
            watermark: header.durable_upto,
        };
        let mut index = self.index.lock();
        if let Some(mut used) = index.segments.last_entry() {
            used.get_mut().end = end;
        }
        let mut at = Position(position.0 + u64::from(FRAME_HEADER_BYTES));
        for part in parts {
            index.apply(&part.stored, at, part.len as u32);
            at.0 += part.len as u64;
        }
        if self.tail.is_written() {
            index.written = end;
        }
        Ok(())
    }

    /// Returns the largest payload of a frame in the rest of the current segment, in bytes, or
    /// `None` if no frame fits.
    fn payload_bytes_left(&self) -> Option<usize> {
        let len = self.current.as_ref()?.len;
        Some(len.checked_sub(self.end.offset + FRAME_HEADER_BYTES)? as usize)
    }

    /// Distributes parts over frames, and decides which frames start a new segment.
    fn plan(&self, parts: &[EncodedRecord]) -> Vec<PlannedFrame> {
        let payload_max = self.record_bytes_max();
        let mut room = self.payload_bytes_left().unwrap_or(0);
        let mut plan = Vec::new();
        let mut frame = PlannedFrame {
            new_segment: false,
            parts: 0,
        };
        for part in parts {
            let bytes = part.len;
            if bytes > room {
                if frame.parts > 0 {
                    plan.push(frame);
                }
                frame = PlannedFrame {
                    new_segment: true,
                    parts: 0,
                };
                room = payload_max.max(bytes);
            }
            frame.parts += 1;
            room -= bytes;
        }
        plan.push(frame);
        plan
    }

    pub(crate) fn enter_next_segment(&mut self) {
        let segment = self.pool.take(self.next_segment_number());
        self.enter_segment(segment);
    }

    fn next_segment_number(&self) -> u32 {
        self.current.as_ref().map_or(0, |current| current.number) + 1
    }
}

/// A frame to be written.
#[derive(Clone, Copy, Debug)]
struct PlannedFrame {
    /// Whether the frame starts a new segment.
    new_segment: bool,
    /// The number of parts in the frame.
    parts: usize,
}

const _: () = assert!(
    FRAME_HEADER_BYTES.is_multiple_of(FRAME_ALIGN)
        && RECORD_HEADER_BYTES < FRAME_HEADER_BYTES as usize
);
