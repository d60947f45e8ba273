//! Builds the response for a single large reply around that reply, without copying it.

use bytes::{Buf, BufMut, Bytes, BytesMut};

use super::Response;
use crate::unit::UnitResult;
use crate::varint;

/// The size above which a response reuses the buffer of its reply.
const COPIED_BYTES_MAX: usize = 64 << 10;

/// The offset of the length of a response's only reply. It follows the format, the tag and two counts.
const ONLY_REPLY_AT: usize = 4;

/// The free bytes before and after a large reply.
const MARGIN_BYTES: usize = 64;

impl UnitResult {
    /// Adds the reply of up to `len_max` bytes that `encode` writes.
    pub(crate) fn push_reply(&mut self, len_max: usize, encode: impl FnOnce(&mut BytesMut)) {
        if len_max <= COPIED_BYTES_MAX || !self.replies.is_empty() {
            let mut out = BytesMut::with_capacity(len_max);
            encode(&mut out);
            return self.replies.push(out.freeze());
        }
        let mut out = BytesMut::with_capacity(len_max + 2 * MARGIN_BYTES);
        out.put_bytes(0, MARGIN_BYTES);
        encode(&mut out);
        self.buffer = out.freeze();
        self.replies.push(self.buffer.slice(MARGIN_BYTES..));
    }
}

impl Response {
    /// Like [`Response::encode`], but leaves a single large reply where it is.
    pub fn into_encoded(mut self) -> Bytes {
        let mut out = if let Response::Ran(results) = &mut self
            && let [
                UnitResult {
                    replies, buffer, ..
                },
            ] = &mut results[..]
            && let [reply] = &mut replies[..]
            && buffer
                .get(MARGIN_BYTES..)
                .is_some_and(|it| std::ptr::eq(it, &**reply))
        {
            *reply = Bytes::new();
            BytesMut::from(std::mem::take(buffer))
        } else {
            return self.encode();
        };
        let without_reply = self.encode();
        let mut head = BytesMut::from(&without_reply[..ONLY_REPLY_AT]);
        varint::put(&mut head, (out.len() - MARGIN_BYTES) as u64);
        out.advance(MARGIN_BYTES - head.len());
        out[..head.len()].copy_from_slice(&head);
        out.extend_from_slice(&without_reply[ONLY_REPLY_AT + 1..]);
        out.freeze()
    }
}
