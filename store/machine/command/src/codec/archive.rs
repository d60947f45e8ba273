//! The encoding of an archive's commands and writes.
//!
//! ```text
//! command    = series:u64 action
//! action     = 0 mode:u8 clears_data:u8 watermarks | 1 | 2 count:u32 (bytes version:u64 index:u64)*
//!            | 3 from:u64 to:u64 watermarks count:u32 write*
//! watermarks = time_ms:u64 safe_point:u64 locked:u64
//! write      = 0 key:bytes value:bytes | 1 key:bytes | 2 start:bytes end:bytes | 3 table:bytes
//! ```
//!
//! A record of a journal and a segment of an archive are both `write*`.

use bytes::{BufMut, Bytes, BytesMut};
use tinykv_transaction::Timestamp;

use super::{CommandError, Input, bytes_len, put_bytes, put_each};
use crate::archive::{
    Action, ArchiveCommand, EngineWrite, LogPosition, Mode, ReplayPosition, Series, Watermarks,
};
use crate::locking::Serial;
use crate::value::PlacementTime;

const WATERMARKS_LEN: usize = 24;

impl EngineWrite {
    /// Returns the length of the encoded write in bytes.
    pub fn encoded_len(&self) -> usize {
        let (_, first, second) = self.fields();
        1 + bytes_len(first) + second.map_or(0, bytes_len)
    }

    /// Appends the encoded write to `out`.
    pub fn encode_into(&self, out: &mut BytesMut) {
        let (tag, first, second) = self.fields();
        out.put_u8(tag);
        put_bytes(out, first);
        second.into_iter().for_each(|it| put_bytes(out, it));
    }

    /// Decodes a sequence of writes, which share the input's allocation.
    pub fn decode_all(encoded: Bytes) -> Result<Vec<EngineWrite>, CommandError> {
        let mut input = Input::new(encoded);
        std::iter::from_fn(|| (!input.rest.is_empty()).then(|| get_write(&mut input))).collect()
    }

    fn fields(&self) -> (u8, &Bytes, Option<&Bytes>) {
        match self {
            EngineWrite::Put(key, value) => (0, key, Some(value)),
            EngineWrite::Delete(key) => (1, key, None),
            EngineWrite::DeleteRange(start, end) => (2, start, Some(end)),
            EngineWrite::Table(table) => (3, table, None),
        }
    }
}

pub(super) fn len(command: &ArchiveCommand) -> usize {
    9 + match &command.action {
        Action::Enter { .. } => 2 + WATERMARKS_LEN,
        Action::Abandon => 0,
        Action::Trim(anchors) => {
            4 + anchors
                .iter()
                .map(|it| bytes_len(&it.0) + 16)
                .sum::<usize>()
        }
        Action::Replay { writes, .. } => {
            20 + WATERMARKS_LEN + writes.iter().map(EngineWrite::encoded_len).sum::<usize>()
        }
    }
}

pub(super) fn put(out: &mut BytesMut, command: &ArchiveCommand) {
    out.put_u64_le(command.series.0);
    match &command.action {
        Action::Enter {
            mode,
            clears_data,
            watermarks,
        } => {
            out.put_slice(&[0, *mode as u8, u8::from(*clears_data)]);
            put_watermarks(out, watermarks);
        }
        Action::Abandon => out.put_u8(1),
        Action::Trim(anchors) => {
            out.put_u8(2);
            put_each(out, anchors, |out, (anchor, position)| {
                put_bytes(out, anchor);
                out.put_u64_le(position.version);
                out.put_u64_le(position.index);
            });
        }
        Action::Replay {
            from,
            to,
            watermarks,
            writes,
        } => {
            out.put_u8(3);
            out.put_u64_le(from.0);
            out.put_u64_le(to.0);
            put_watermarks(out, watermarks);
            put_each(out, writes, |out, write| write.encode_into(out));
        }
    }
}

pub(super) fn get(input: &mut Input) -> Result<ArchiveCommand, CommandError> {
    let series = Series(input.u64()?);
    let action = match input.u8()? {
        0 => Action::Enter {
            mode: input
                .u8()
                .and_then(|it| Mode::from_number(it.into()).ok_or(CommandError::Operation(it)))?,
            clears_data: input.tag()?,
            watermarks: get_watermarks(input)?,
        },
        1 => Action::Abandon,
        2 => Action::Trim(input.list(|input| {
            let (anchor, version, index) = (input.bytes()?, input.u64()?, input.u64()?);
            Ok((anchor, LogPosition { version, index }))
        })?),
        3 => Action::Replay {
            from: ReplayPosition(input.u64()?),
            to: ReplayPosition(input.u64()?),
            watermarks: get_watermarks(input)?,
            writes: input.list(get_write)?,
        },
        other => return Err(CommandError::Operation(other)),
    };
    Ok(ArchiveCommand { series, action })
}

fn put_watermarks(out: &mut BytesMut, watermarks: &Watermarks) {
    out.put_u64_le(watermarks.time.0);
    out.put_u64_le(watermarks.safe_point.0);
    out.put_u64_le(watermarks.locked.0);
}

fn get_watermarks(input: &mut Input) -> Result<Watermarks, CommandError> {
    Ok(Watermarks {
        time: PlacementTime(input.u64()?),
        safe_point: Timestamp(input.u64()?),
        locked: Serial(input.u64()?),
    })
}

fn get_write(input: &mut Input) -> Result<EngineWrite, CommandError> {
    Ok(match input.u8()? {
        0 => EngineWrite::Put(input.bytes()?, input.bytes()?),
        1 => EngineWrite::Delete(input.bytes()?),
        2 => EngineWrite::DeleteRange(input.bytes()?, input.bytes()?),
        3 => EngineWrite::Table(input.bytes()?),
        other => return Err(CommandError::Operation(other)),
    })
}
