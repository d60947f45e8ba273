//! The format of a direct connection.
//!
//! ```text
//! sender:   DIRECT_MARK, a hello frame, then frames of messages, heartbeats, reads and pings
//! frame:    length:u32 crc32c:u32 payload        (little-endian; both describe the payload)
//! payload:  kind:u8, then the messages, or a lane:u8 and a Hello, a Heartbeat, a ReadMessage, or nothing
//! receiver: ACCEPTED, then any number of ALIVE and PONG; or REFUSED or EXPELLED and a sentence
//! ```
//!
//! A payload of messages is that of a frame on the gRPC stream: its kind is the codec's format byte.

use bytes::{BufMut, BytesMut};
use prost::Message;
use tinykv_proto::peer::{Heartbeat, Hello, ReadMessage};
use tinykv_replica::FormatError;

use super::{GRPC_BYTES_MAX, Rejection, codec};

/// Size of a frame's length and checksum.
pub(super) const HEADER_BYTES: usize = 8;

const HELLO: u8 = 0x81;
const HEARTBEAT: u8 = 0x82;
const PING: u8 = 0x83;
const READ: u8 = 0x84;

/// The receiver has admitted the hello.
pub(super) const ACCEPTED: u8 = 0xf7;
/// The receiver is reading.
pub(super) const ALIVE: u8 = 0xf8;
/// The receiver closes the connection, for the reason that follows.
pub(super) const REFUSED: u8 = 0xf9;
/// The receiver has read a ping on the control lane.
pub(super) const PONG: u8 = 0xfa;
/// The receiver refuses the sender's data directory permanently, for the reason that follows.
pub(super) const EXPELLED: u8 = 0xfb;

/// The content of a frame whose checksum is correct.
#[derive(Debug, PartialEq)]
pub(super) enum Payload<'a> {
    Hello { lane: u8, hello: Hello },
    Messages(&'a [u8]),
    Heartbeat(Heartbeat),
    Read(ReadMessage),
    Ping,
}

pub(super) fn put_hello(out: &mut BytesMut, lane: u8, hello: &Hello) {
    put_frame(out, |out| {
        out.put_slice(&[HELLO, lane]);
        hello.encode_raw(out);
    });
}

pub(super) fn put_heartbeat(out: &mut BytesMut, heartbeat: &Heartbeat) {
    put_frame(out, |out| {
        out.put_u8(HEARTBEAT);
        heartbeat.encode_raw(out);
    });
}

pub(super) fn put_read_message(out: &mut BytesMut, message: &ReadMessage) {
    put_frame(out, |out| {
        out.put_u8(READ);
        message.encode_raw(out);
    });
}

pub(super) fn put_ping(out: &mut BytesMut) {
    put_frame(out, |out| out.put_u8(PING));
}

/// Appends a frame with the payload that `write` appends.
pub(super) fn put_frame(out: &mut BytesMut, write: impl FnOnce(&mut BytesMut)) {
    let start = out.len();
    out.put_bytes(0, HEADER_BYTES);
    write(out);
    let (mut header, payload) = out[start..].split_at_mut(HEADER_BYTES);
    header.put_u32_le(u32::try_from(payload.len()).expect("frames are far below 4 GiB"));
    header.put_u32_le(crc32c::crc32c(payload));
}

/// Returns the size of the frame at the start of `input` with its header, or `None` if the header is
/// incomplete.
pub(super) fn frame_len(input: &[u8]) -> Result<Option<usize>, Rejection> {
    let Some(&[a, b, c, d, ..]) = input.first_chunk::<HEADER_BYTES>() else {
        return Ok(None);
    };
    match u32::from_le_bytes([a, b, c, d]) as usize {
        len if len > GRPC_BYTES_MAX => Err(Rejection::TooLarge),
        len => Ok(Some(HEADER_BYTES + len)),
    }
}

/// Checks and decodes one whole frame, of the size that [`frame_len`] returned.
pub(super) fn decode_frame(frame: &[u8]) -> Result<Payload<'_>, Rejection> {
    let (header, payload) = frame.split_at(HEADER_BYTES);
    if header[4..] != crc32c::crc32c(payload).to_le_bytes() {
        return Err(Rejection::Checksum {
            bytes: payload.len(),
        });
    }
    let decoded = match payload {
        [codec::FORMAT, ..] => Some(Payload::Messages(payload)),
        [HEARTBEAT, rest @ ..] => Heartbeat::decode(rest).ok().map(Payload::Heartbeat),
        [READ, rest @ ..] => ReadMessage::decode(rest).ok().map(Payload::Read),
        [PING] => Some(Payload::Ping),
        [HELLO, lane, rest @ ..] => Hello::decode(rest)
            .ok()
            .map(|hello| Payload::Hello { lane: *lane, hello }),
        _ => None,
    };
    decoded.ok_or(Rejection::Malformed(FormatError {
        what: "frame",
        at: 0,
        problem: "unknown kind, or invalid content",
    }))
}

/// Returns the bytes with which a receiver ends a connection.
pub(super) fn encode_refusal(refused: &Rejection) -> Vec<u8> {
    let kind = if refused.is_final() {
        EXPELLED
    } else {
        REFUSED
    };
    [&[kind], refused.to_string().as_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_flipped_bit_is_refused_or_leaves_the_frame_incomplete() {
        let hello = Hello {
            cluster_id: 7,
            from: 1,
            ..Hello::default()
        };
        let mut frame = BytesMut::new();
        put_hello(&mut frame, 3, &hello);
        assert_eq!(frame_len(&frame), Ok(Some(frame.len())));
        assert_eq!(decode_frame(&frame), Ok(Payload::Hello { lane: 3, hello }));
        for bit in 0..frame.len() * 8 {
            let mut damaged = frame.to_vec();
            damaged[bit / 8] ^= 1 << (bit % 8);
            let whole = frame_len(&damaged)
                .ok()
                .flatten()
                .and_then(|len| damaged.get(..len));
            assert!(
                whole.is_none_or(|it| decode_frame(it).is_err()),
                "bit {bit}"
            );
        }
    }
}
