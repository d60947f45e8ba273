//! The encoding of effects and of their parts.
//!
//! ```text
//! effects = count:u32 check* count:u32 (bytes change)* count:u32 receipt* valid_until:u64
//! check   = bytes (0 | 1 digest:u128)
//! change  = [2 events:bytes] optional pages
//! pages   = count:u32 (generation:u64 number:u64 optional)*
//! receipt = bytes deadline:u64 nonce:u64 bytes
//! garbage = bytes generation:u64 count:u32 number:u64*
//! ```
//!
//! A `valid_until` of 0 means that there is no limit.

use bytes::{BufMut, Bytes, BytesMut};

use super::{CommandError, Input, bytes_len, put_bytes, put_each, put_optional};
use crate::effects::{
    CallId, Check, Effects, Garbage, Generation, KeyChange, PageChange, PageId, Receipt,
};
use crate::value::{Digest, PlacementTime};

/// The tag of a change's events. It differs from both tags of an `optional`.
const EVENTS: u8 = 2;

impl Effects {
    /// Returns the encoded length in bytes.
    pub fn encoded_len(&self) -> usize {
        let check = |it: &Check| bytes_len(&it.key) + 1 + it.digest.map_or(0, |_| 16);
        let change = |(key, it): &(Bytes, KeyChange)| bytes_len(key) + it.encoded_len();
        let checks = 4 + self.checks.iter().map(check).sum::<usize>();
        let changes = 4 + self.changes.iter().map(change).sum::<usize>();
        checks + changes + receipts_len(&self.receipts) + 8
    }
}

impl KeyChange {
    /// Returns the encoded length in bytes.
    pub fn encoded_len(&self) -> usize {
        let events = if self.events.is_empty() {
            0
        } else {
            1 + bytes_len(&self.events)
        };
        events + 1 + self.stored.as_ref().map_or(0, bytes_len) + pages_len(&self.pages)
    }
}

impl PageChange {
    /// Returns the encoded length in bytes.
    pub fn encoded_len(&self) -> usize {
        8 + 8 + 1 + self.contents.as_ref().map_or(0, bytes_len)
    }

    /// Encodes pages in the form in which they are staged.
    pub fn encode_all(pages: &[PageChange]) -> Bytes {
        let mut out = BytesMut::with_capacity(pages_len(pages));
        put_pages(&mut out, pages);
        out.freeze()
    }

    /// Decodes the output of [`PageChange::encode_all`].
    pub fn decode_all(encoded: &Bytes) -> Result<Vec<PageChange>, CommandError> {
        Input::new(encoded.clone()).list(get_page)
    }
}

pub(super) fn put(out: &mut BytesMut, effects: &Effects) {
    put_each(out, &effects.checks, |out, check| {
        put_bytes(out, &check.key);
        out.put_u8(check.digest.is_some().into());
        if let Some(digest) = check.digest {
            out.put_u128_le(digest.0);
        }
    });
    put_each(out, &effects.changes, |out, (key, change)| {
        put_bytes(out, key);
        put_change(out, change);
    });
    put_each(out, &effects.receipts, put_receipt);
    out.put_u64_le(effects.valid_until.map_or(0, |time| time.0));
}

pub(super) fn get(input: &mut Input) -> Result<Effects, CommandError> {
    let check = |input: &mut Input| {
        let key = input.bytes()?;
        let digest = input.tag()?.then(|| input.array()).transpose()?;
        let digest = digest.map(u128::from_le_bytes).map(Digest);
        Ok(Check { key, digest })
    };
    Ok(Effects {
        checks: input.list(check)?,
        changes: input.list(|input| Ok((input.bytes()?, get_change(input)?)))?,
        receipts: input.list(get_receipt)?,
        valid_until: Some(PlacementTime(input.u64()?)).filter(|time| time.0 > 0),
    })
}

pub(super) fn put_change(out: &mut BytesMut, change: &KeyChange) {
    if !change.events.is_empty() {
        out.put_u8(EVENTS);
        put_bytes(out, &change.events);
    }
    put_optional(out, change.stored.as_ref());
    put_pages(out, &change.pages);
}

pub(super) fn get_change(input: &mut Input) -> Result<KeyChange, CommandError> {
    let events = match input.rest.first() {
        Some(&EVENTS) => input.u8().and_then(|_| input.bytes())?,
        _ => Bytes::new(),
    };
    Ok(KeyChange {
        events,
        stored: input.optional()?,
        pages: input.list(get_page)?,
    })
}

pub(super) fn pages_len(pages: &[PageChange]) -> usize {
    4 + pages.iter().map(PageChange::encoded_len).sum::<usize>()
}

pub(super) fn put_pages(out: &mut BytesMut, pages: &[PageChange]) {
    put_each(out, pages, |out, page| {
        out.put_u64_le(page.id.generation.0);
        out.put_u64_le(page.id.number);
        put_optional(out, page.contents.as_ref());
    });
}

pub(super) fn get_page(input: &mut Input) -> Result<PageChange, CommandError> {
    let id = PageId {
        generation: Generation(input.u64()?),
        number: input.u64()?,
    };
    let contents = input.optional()?;
    Ok(PageChange { id, contents })
}

pub(super) fn receipts_len(receipts: &[Receipt]) -> usize {
    let each = |it: &Receipt| bytes_len(&it.home) + 8 + 8 + bytes_len(&it.response);
    4 + receipts.iter().map(each).sum::<usize>()
}

pub(super) fn put_receipt(out: &mut BytesMut, receipt: &Receipt) {
    put_bytes(out, &receipt.home);
    out.put_u64_le(receipt.call.deadline.0);
    out.put_u64_le(receipt.call.nonce);
    put_bytes(out, &receipt.response);
}

pub(super) fn get_receipt(input: &mut Input) -> Result<Receipt, CommandError> {
    Ok(Receipt {
        home: input.bytes()?,
        call: CallId {
            deadline: PlacementTime(input.u64()?),
            nonce: input.u64()?,
        },
        response: input.bytes()?,
    })
}

pub(super) fn garbage_len(garbage: &Garbage) -> usize {
    bytes_len(&garbage.key) + 8 + 4 + 8 * garbage.numbers.len()
}

pub(super) fn put_garbage(out: &mut BytesMut, garbage: &Garbage) {
    put_bytes(out, &garbage.key);
    out.put_u64_le(garbage.generation.0);
    put_each(out, &garbage.numbers, |out, it| out.put_u64_le(*it));
}

pub(super) fn get_garbage(input: &mut Input) -> Result<Garbage, CommandError> {
    Ok(Garbage {
        key: input.bytes()?,
        generation: Generation(input.u64()?),
        numbers: input.list(Input::u64)?,
    })
}
