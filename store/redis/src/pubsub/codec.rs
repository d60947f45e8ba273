//! The encoding of frames.
//!
//! A frame starts with a format byte. Integers are big-endian, byte strings and lists start with a
//! length of 32 bits, and an enum starts with a tag byte.

use bytes::{Buf, BufMut, Bytes};
use tinykv_types::unit::{Channel, Message};

use super::frame::{Answer, BadFrame, Frame, Kind, Origin, Request, StoreId};

const FORMAT: u8 = 1;

/// Maximum number of items in a list, which is that of a command's arguments.
const ITEMS_MAX: u32 = 1 << 20;

/// A part of a frame.
pub(super) trait Field: Sized {
    fn write(&self, out: &mut Vec<u8>);

    /// Takes a value from the front of `input`, or returns `None` if it is malformed.
    fn read(input: &mut Bytes) -> Option<Self>;
}

impl<T: Field> Frame<T> {
    pub(super) fn encode(&self) -> Bytes {
        let (from, mut out) = (&self.from, vec![FORMAT]);
        out.put_u64(from.cluster);
        out.put_u64(from.store.0);
        out.put_u64(from.process);
        write_length(from.address.len(), &mut out);
        out.put_slice(from.address.as_bytes());
        out.put_u64(self.to.0);
        out.put_u64(self.position);
        self.items.write(&mut out);
        out.into()
    }

    /// Decodes a frame. Its byte strings share the input's allocation.
    pub(super) fn decode(mut input: Bytes) -> Result<Frame<T>, BadFrame> {
        let frame = Frame::read(&mut input);
        frame
            .filter(|_| input.is_empty())
            .ok_or(BadFrame::Malformed)
    }

    fn read(input: &mut Bytes) -> Option<Frame<T>> {
        input.try_get_u8().ok().filter(|it| *it == FORMAT)?;
        Some(Frame {
            from: Origin {
                cluster: u64::read(input)?,
                store: StoreId(u64::read(input)?),
                process: u64::read(input)?,
                address: String::from_utf8(Bytes::read(input)?.to_vec()).ok()?,
            },
            to: StoreId(u64::read(input)?),
            position: u64::read(input)?,
            items: Vec::read(input)?,
        })
    }
}

impl Field for Request {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Request::Greet => out.put_u8(0),
            Request::Publish(message) => {
                write_tagged(1 + u8::from(message.is_sharded), &message.channel, out);
                message.payload.write(out);
            }
            Request::List(kind, None) => write_tagged(3, kind, out),
            Request::List(kind, Some(pattern)) => {
                write_tagged(4, kind, out);
                pattern.write(out);
            }
            Request::Count(kind, names) => {
                write_tagged(5, kind, out);
                names.write(out);
            }
            Request::FlushScripts => out.put_u8(6),
            Request::Reload => out.put_u8(7),
            Request::CountOutdated => out.put_u8(8),
            Request::CountRecipients(channels) => write_tagged(9, channels, out),
            Request::Clients(words) => write_tagged(10, words, out),
        }
    }

    fn read(input: &mut Bytes) -> Option<Request> {
        Some(match input.try_get_u8().ok()? {
            0 => Request::Greet,
            tag @ (1 | 2) => Request::Publish(Message {
                channel: Bytes::read(input)?,
                payload: Bytes::read(input)?,
                is_sharded: tag == 2,
            }),
            3 => Request::List(Kind::read(input)?, None),
            4 => Request::List(Kind::read(input)?, Some(Bytes::read(input)?)),
            5 => Request::Count(Kind::read(input)?, Vec::read(input)?),
            6 => Request::FlushScripts,
            7 => Request::Reload,
            8 => Request::CountOutdated,
            9 => Request::CountRecipients(Vec::read(input)?),
            10 => Request::Clients(Vec::read(input)?),
            _ => return None,
        })
    }
}

impl Field for Answer {
    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Answer::Done => out.put_u8(0),
            Answer::Recipients(count) => write_tagged(1, count, out),
            Answer::Names(names) => write_tagged(2, names, out),
            Answer::Counts(counts) => write_tagged(3, counts, out),
            Answer::TooLarge => out.put_u8(4),
        }
    }

    fn read(input: &mut Bytes) -> Option<Answer> {
        match input.try_get_u8().ok()? {
            0 => Some(Answer::Done),
            1 => u64::read(input).map(Answer::Recipients),
            2 => Vec::read(input).map(Answer::Names),
            3 => Vec::read(input).map(Answer::Counts),
            4 => Some(Answer::TooLarge),
            _ => None,
        }
    }
}

impl Field for Channel {
    fn write(&self, out: &mut Vec<u8>) {
        write_tagged(self.is_sharded.into(), &self.name, out);
    }

    fn read(input: &mut Bytes) -> Option<Channel> {
        Some(Channel {
            is_sharded: input.try_get_u8().ok()? != 0,
            name: Bytes::read(input)?,
        })
    }
}

impl Field for Kind {
    fn write(&self, out: &mut Vec<u8>) {
        out.put_u8(*self as u8);
    }

    fn read(input: &mut Bytes) -> Option<Kind> {
        let tag = input.try_get_u8().ok()?;
        Kind::ALL.get(usize::from(tag)).copied()
    }
}

impl Field for u64 {
    fn write(&self, out: &mut Vec<u8>) {
        out.put_u64(*self);
    }

    fn read(input: &mut Bytes) -> Option<u64> {
        input.try_get_u64().ok()
    }
}

impl Field for Bytes {
    fn write(&self, out: &mut Vec<u8>) {
        write_length(self.len(), out);
        out.put_slice(self);
    }

    fn read(input: &mut Bytes) -> Option<Bytes> {
        let length = input.try_get_u32().ok()? as usize;
        (length <= input.len()).then(|| input.split_to(length))
    }
}

impl<T: Field> Field for Vec<T> {
    fn write(&self, out: &mut Vec<u8>) {
        write_length(self.len(), out);
        self.iter().for_each(|item| item.write(out));
    }

    fn read(input: &mut Bytes) -> Option<Vec<T>> {
        let length = input.try_get_u32().ok().filter(|it| *it <= ITEMS_MAX)?;
        (0..length).map(|_| T::read(input)).collect()
    }
}

fn write_tagged(tag: u8, field: &impl Field, out: &mut Vec<u8>) {
    out.put_u8(tag);
    field.write(out);
}

fn write_length(length: usize, out: &mut Vec<u8>) {
    out.put_u32(u32::try_from(length).expect("a frame is far below 4 GiB"));
}
