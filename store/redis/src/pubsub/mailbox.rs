//! The pushes that subscribers have not read yet.
//!
//! A message is encoded once for all subscribers of a name, and its memory is counted once.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::{Buf, BufMut, BytesMut};
use tinykv_types::reply::{Protocol, put_bulk, put_number};

use super::limits::DRAIN_BYTES;

/// The memory of a push apart from its encoding.
const PUSH_COST_BYTES: usize = 96;

/// The memory of a push's place in one mailbox, including spare capacity.
const SLOT_COST_BYTES: usize = 16;

/// Number of places that an empty mailbox keeps allocated.
const SLOTS_KEPT: usize = 16;

/// The reason a subscriber's connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CloseReason {
    /// The store has missed messages of another store, or keyspace events.
    #[error("the store has missed published messages")]
    Gap,
    /// The subscriber has too many unread pushes.
    #[error("the subscriber does not read its messages fast enough")]
    Unread,
    /// A pattern takes too many steps to match.
    #[error("a pattern of the subscriber is too slow to match")]
    SlowPattern,
}

/// A message or confirmation, encoded apart from what depends on the protocol version.
#[derive(Debug)]
pub(super) struct Push {
    /// The encoding after the type byte, up to the null if there is one.
    head: BytesMut,
    /// The encoding after the null; empty if there is none.
    tail: BytesMut,
    is_confirmation: bool,
}

/// One subscriber's unread pushes. Methods keep the memory of all mailboxes up to date in `total`.
#[derive(Debug, Default)]
pub(super) struct Mailbox {
    pushes: VecDeque<Arc<Push>>,
    /// The number of bytes already taken from the first push.
    taken: usize,
    /// The memory of `pushes`, as if none were shared.
    bytes: usize,
    /// The number of confirmations in `pushes`.
    confirmations: usize,
}

impl Push {
    pub(super) fn message(strings: &[&[u8]]) -> Arc<Push> {
        Arc::new(Push {
            head: encode(strings.len(), strings),
            tail: BytesMut::new(),
            is_confirmation: false,
        })
    }

    /// Creates the reply to `command` for one name, or for an unsubscription that found none.
    pub(super) fn confirmation(command: &str, name: Option<&[u8]>, count: usize) -> Arc<Push> {
        let mut tail = BytesMut::new();
        let strings: Vec<&[u8]> = [command.as_bytes()].into_iter().chain(name).collect();
        let mut head = encode(3, &strings);
        let last = if name.is_some() { &mut head } else { &mut tail };
        put_number(last, b':', count as i64);
        Arc::new(Push {
            head,
            tail,
            is_confirmation: true,
        })
    }

    fn bytes(&self) -> usize {
        PUSH_COST_BYTES + self.head.len()
    }

    fn parts(&self, protocol: Protocol) -> [&[u8]; 4] {
        let (kind, null): (&[u8], &[u8]) = match protocol {
            Protocol::Resp2 => (b"*", b"$-1\r\n"),
            Protocol::Resp3 => (b">", b"_\r\n"),
        };
        let null = if self.tail.is_empty() { &[] } else { null };
        [kind, &self.head, null, &self.tail]
    }
}

impl Mailbox {
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn is_empty(&self) -> bool {
        self.pushes.is_empty()
    }

    /// Returns whether a reply would neither interrupt a push nor overtake a confirmation.
    pub(super) fn allows_reply(&self) -> bool {
        self.taken == 0 && self.confirmations == 0
    }

    /// Appends a push. The caller drops its one reference before any mailbox loses a push, because
    /// the number of references decides when the memory is counted.
    pub(super) fn push(&mut self, push: &Arc<Push>, total: &mut usize) {
        *total += unshared_bytes(push);
        self.bytes += push.bytes();
        self.confirmations += usize::from(push.is_confirmation);
        self.pushes.push_back(Arc::clone(push));
    }

    /// Fills `out` up to [`DRAIN_BYTES`], possibly with only a part of the last push.
    pub(super) fn drain(&mut self, protocol: Protocol, out: &mut BytesMut, total: &mut usize) {
        while let Some(push) = self.pushes.front() {
            let mut skip = self.taken;
            for part in push.parts(protocol) {
                let rest = part.get(skip..).unwrap_or_default();
                skip = skip.saturating_sub(part.len());
                let length = rest.len().min(DRAIN_BYTES.saturating_sub(out.len()));
                out.put_slice(&rest[..length]);
                self.taken += length;
                if length < rest.len() {
                    return;
                }
            }
            self.pop(total);
        }
        self.pushes.shrink_to(SLOTS_KEPT);
    }

    /// Drops the last pushes, up to a confirmation or a push that is partly taken.
    pub(super) fn drop_messages(&mut self, total: &mut usize) {
        while self.pushes.len() > usize::from(self.taken > 0)
            && self.pushes.back().is_some_and(|it| !it.is_confirmation)
            && let Some(push) = self.pushes.pop_back()
        {
            self.release(&push, total);
        }
    }

    pub(super) fn clear(&mut self, total: &mut usize) {
        while !self.is_empty() {
            self.pop(total);
        }
        self.pushes.shrink_to_fit();
    }

    fn pop(&mut self, total: &mut usize) {
        self.taken = 0;
        if let Some(push) = self.pushes.pop_front() {
            self.release(&push, total);
        }
    }

    fn release(&mut self, push: &Arc<Push>, total: &mut usize) {
        *total -= unshared_bytes(push);
        self.bytes -= push.bytes();
        self.confirmations -= usize::from(push.is_confirmation);
    }
}

/// Returns the memory that one mailbox adds by holding a push that it does not hold now.
fn unshared_bytes(push: &Arc<Push>) -> usize {
    match Arc::strong_count(push) {
        1 => SLOT_COST_BYTES + push.bytes(),
        _ => SLOT_COST_BYTES,
    }
}

/// Encodes the length of an array and its leading strings.
fn encode(length: usize, strings: &[&[u8]]) -> BytesMut {
    const FRAMING_BYTES_MAX: usize = 16;
    let bytes = strings.iter().map(|it| it.len() + FRAMING_BYTES_MAX);
    let mut out = BytesMut::with_capacity(bytes.sum());
    put_number(&mut out, b'*', length as i64);
    for string in strings {
        put_bulk(&mut out, b'$', string);
    }
    // The type byte depends on the subscriber's protocol.
    out.advance(1);
    out
}
