//! Reads and writes parts of strings.
//!
//! A string that is set as a whole is one record, which is fastest to read as a whole. The first change
//! to a part of a large one divides it into [pages](tinykv_command::paged).

use std::num::NonZeroU32;
use std::ops::Range;

use bytes::Bytes;
use tinykv_command::effects::{Generation, PageId};
use tinykv_command::paged::PagedString;
use tinykv_command::value::PlacementTime;
use tinykv_keys::VALUE_BYTES_MAX;

use super::Context;
use super::session::Access;
use crate::failure::{Outcome, ensure, wrong_type};
use crate::source::ValuePart;
use crate::state::{Key, Page, Value};
use crate::workspace::StringForm;

/// The size of a string's page, as a multiple of a collection's.
const PAGE_FACTOR: usize = 4;

/// The least size of a page, as a multiple of the key that is stored with it.
const KEY_FACTOR: usize = 32;

/// A string that fits into this many pages stays one record.
const WHOLE_PAGES_MAX: usize = 4;

impl Context<'_> {
    /// Returns a string's length, or `None` for a missing key. Fails for a collection.
    pub(crate) fn string_len(&mut self, key: Key) -> Outcome<Option<u64>> {
        match self.value(key, ValuePart::Payload)? {
            Value::Unread | Value::Missing => Ok(None),
            Value::String { payload, .. } => Ok(payload.as_ref().map(|it| it.len() as u64)),
            Value::PagedString { head, .. } => Ok(Some(head.len.into())),
            Value::Collection(_) => Err(wrong_type()),
        }
    }

    /// Returns the bytes of a range that a string has. Fails for a collection.
    pub(crate) fn substring(&mut self, key: Key, range: Range<u64>) -> Outcome<Bytes> {
        let end = range.end.min(self.string_len(key)?.unwrap_or(0));
        let range = range.start.min(end) as usize..end as usize;
        let head = match self.state.value(key) {
            Value::PagedString { head, .. } => *head,
            Value::String {
                payload: Some(payload),
                ..
            } => return Ok(payload.slice(range)),
            _ => return Ok(Bytes::new()),
        };
        self.meter.charge_for_command(range.len())?;
        let mut bytes = Vec::with_capacity(range.len());
        for id in head.pages_of(range.clone()) {
            let page = self.string_page(key, head, id)?;
            bytes.extend_from_slice(&page[overlap(&head.bytes_of(id), &range)]);
        }
        Ok(bytes.into())
    }

    /// Writes bytes at an offset of a string, and returns its length. A gap is filled with zeros.
    ///
    /// A unit copies a whole string only once. In return, the command must not fail with an error
    /// afterwards.
    pub(crate) fn overwrite(&mut self, key: Key, offset: u64, bytes: &[u8]) -> Outcome<u64> {
        let len = self
            .string_len(key)?
            .unwrap_or(0)
            .max(offset + bytes.len() as u64);
        ensure(
            len <= VALUE_BYTES_MAX as u64,
            "string exceeds maximum allowed size (proto-max-bulk-len)",
        )?;
        self.session.check(Access::Write, self.state.raw_key(key))?;
        match (self.state.value(key), self.state.string_form) {
            (&Value::PagedString { head, expires_at }, StringForm::Paged) => {
                let head = self.overwrite_pages(key, head, offset as usize, bytes)?;
                self.write(key, Value::PagedString { head, expires_at })?;
            }
            _ => self.overwrite_whole(key, offset as usize, bytes)?,
        }
        Ok(len)
    }

    /// Writes a string in the form that suits further changes. The key's old value must have no changed
    /// pages.
    pub(super) fn write_editable(
        &mut self,
        key: Key,
        string: Bytes,
        expires_at: Option<PlacementTime>,
    ) -> Outcome<()> {
        let page_bytes =
            (PAGE_FACTOR * self.state.page_bytes).max(KEY_FACTOR * self.state.raw_key(key).len());
        if self.state.string_form == StringForm::Whole
            || string.len() <= WHOLE_PAGES_MAX * page_bytes
        {
            let payload = Some(string);
            return self.write(
                key,
                Value::String {
                    payload,
                    expires_at,
                },
            );
        }
        let head = PagedString {
            generation: Generation::from_random(self.state.random.bits()),
            revision: 0,
            len: string.len() as u32,
            page_bytes: NonZeroU32::new(page_bytes as u32).expect("a key is not empty"),
        };
        self.write(key, Value::PagedString { head, expires_at })?;
        head.pages().try_for_each(|id| {
            self.change_page(
                key,
                id,
                Some(Page::LongPart(string.slice(head.bytes_of(id)))),
            )
        })
    }

    /// Withdraws the changes to a string's pages. The stored ones become garbage with their head.
    pub(super) fn discard_pages(&mut self, key: Key, head: PagedString) -> Outcome<()> {
        let generation = head.generation;
        for number in self.state.changed_pages(key, generation) {
            self.change_page(key, PageId { generation, number }, None)?;
        }
        Ok(())
    }

    fn overwrite_whole(&mut self, key: Key, offset: usize, bytes: &[u8]) -> Outcome<()> {
        let (old, expires_at) = (self.string(key)?.unwrap_or_default(), self.expiry(key)?);
        self.state.maybe_release(key);
        let len = old.len().max(offset + bytes.len());
        let reused = if old.is_unique() { old.len() } else { 0 };
        self.meter.charge_for_command(len - reused)?;
        let mut string = Vec::from(old);
        string.resize(len, 0);
        string[offset..][..bytes.len()].copy_from_slice(bytes);
        self.write_editable(key, string.into(), expires_at)
    }

    /// Changes the pages whose contents differ, and returns the new head.
    fn overwrite_pages(
        &mut self,
        key: Key,
        old: PagedString,
        offset: usize,
        bytes: &[u8],
    ) -> Outcome<PagedString> {
        let written = offset..offset + bytes.len();
        let mut head = PagedString {
            len: old.len.max(written.end as u32),
            ..old
        };
        for id in head.pages_of(offset.min(old.len as usize)..written.end) {
            let (before, held) = (self.string_page(key, old, id)?, head.bytes_of(id));
            self.meter.charge_pass(held.len())?;
            let mut page = vec![0; held.len()];
            page[..before.len()].copy_from_slice(&before);
            page[overlap(&held, &written)].copy_from_slice(&bytes[overlap(&written, &held)]);
            if page != before {
                head.revision = self.state.random.bits();
                self.change_page(key, id, Some(Page::LongPart(page.into())))?;
            }
        }
        Ok(head)
    }

    /// Reads a page of a string. One after the end is empty.
    fn string_page(&mut self, key: Key, head: PagedString, id: PageId) -> Outcome<Bytes> {
        let len = head.bytes_of(id).len();
        if len == 0 {
            return Ok(Bytes::new());
        }
        match self.long_part(key, id)? {
            page if page.len() == len => Ok(page),
            _ => Err(self.damage_failure(key)),
        }
    }
}

/// Returns the part of `range` that is also in `other`, counted from the start of `range`.
fn overlap(range: &Range<usize>, other: &Range<usize>) -> Range<usize> {
    let place = |at: usize| at.clamp(range.start, range.end) - range.start;
    place(other.start)..place(other.end)
}
