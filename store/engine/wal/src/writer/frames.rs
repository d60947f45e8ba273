//! Writes encoded records as frames, and enters them into the index.

use super::{End, Purpose, Wal};
use crate::codec::RECORD_HEADER;
use crate::frame::{FRAME_ALIGN, FRAME_HEADER, FrameHeader};
use crate::parts::{Part, Parts};
use crate::stored::Stored;
use crate::{Position, WalError};

impl Wal {
    /// Writes records that the log generates internally. Without any, it writes an empty frame.
    pub(crate) fn write_own(
        &mut self,
        records: impl IntoIterator<Item = Stored>,
    ) -> Result<Position, WalError> {
        self.write_parts(&mut Parts::of(self.log_id, records), Purpose::Maintenance)
    }

    /// Writes parts in order: one frame if they fit a segment, else as few as possible. Their
    /// encoding is consumed.
    pub(crate) fn write_parts(
        &mut self,
        parts: &mut Parts,
        purpose: Purpose,
    ) -> Result<Position, WalError> {
        self.tail.write()?;
        if self.tail.bytes > 2 * u64::from(self.options.segment_bytes) {
            self.sync()?;
        }
        let total = parts.payload().len();
        if total > self.record_bytes_max() {
            self.write_frames(parts, purpose)?;
        } else {
            if self.room().is_none_or(|room| total > room) {
                self.make_ready(1, purpose)?;
                self.enter_next_segment();
            }
            self.write_frame(&mut parts.frame, &parts.list, true)?;
        }
        if !parts.list.is_empty() {
            self.last_record = self.end.continues;
        }
        Ok(self.end.continues)
    }

    /// Writes parts that do not fit one segment.
    fn write_frames(&mut self, parts: &Parts, purpose: Purpose) -> Result<(), WalError> {
        let plan = self.plan(&parts.list);
        let segments = plan.iter().filter(|frame| frame.new_segment).count();
        self.make_ready(segments as u32, purpose)?;
        let (mut rest, mut payload) = (&parts.list[..], parts.payload());
        let mut piece = Parts::default();
        for (i, frame) in plan.into_iter().enumerate() {
            if frame.new_segment {
                self.enter_next_segment();
            }
            let (now, later) = rest.split_at(frame.parts);
            let len = now.iter().map(|part| part.len).sum();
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
        parts: &[Part],
        is_first: bool,
    ) -> Result<(), WalError> {
        let segment = self.current.clone().expect("a log is opened in a segment");
        let position = Position::new(segment.number, self.end.offset);
        let header = FrameHeader {
            position,
            number: self.end.number + 1,
            continues: self.end.continues,
            durable_upto: self.durable,
            oldest: self.oldest,
            files: self.pool.files(),
            damage_known: self.damage_known,
            payload_len: frame.len() as u32 - FRAME_HEADER,
        };
        let end = header.end();
        assert!(
            end.segment() == segment.number && end.offset() <= segment.len,
            "a frame at {position} ends at {end}, behind its segment of {} bytes",
            segment.len
        );
        header.seal(self.log_id, frame);
        self.tail.push(segment, self.end.offset, frame);
        if let Err(error) = self.tail.write()
            && is_first
        {
            self.tail.take_back();
            return Err(WalError::from(error));
        }
        self.end = End {
            offset: end.offset(),
            continues: end,
            number: header.number,
        };
        let mut index = self.index.lock();
        let mut at = Position(position.0 + u64::from(FRAME_HEADER));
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
    fn room(&self) -> Option<usize> {
        let len = self.current.as_ref()?.len;
        Some(len.checked_sub(self.end.offset + FRAME_HEADER)? as usize)
    }

    /// Distributes parts over frames, and decides which frames start a new segment.
    fn plan(&self, parts: &[Part]) -> Vec<PlannedFrame> {
        let payload_max = self.record_bytes_max();
        let mut room = self.room().unwrap_or(0);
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
                room = payload_max;
            }
            frame.parts += 1;
            room -= bytes;
        }
        plan.push(frame);
        plan
    }

    fn enter_next_segment(&mut self) {
        let number = self.current.as_ref().map_or(0, |current| current.number);
        self.enter_segment(number + 1);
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

const _: () =
    assert!(FRAME_HEADER.is_multiple_of(FRAME_ALIGN) && RECORD_HEADER < FRAME_HEADER as usize);
