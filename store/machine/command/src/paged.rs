//! Large strings that are stored in pages, so that a small change is a small write.
//!
//! The key's own record is then a *head* without a payload. Page `n` holds the bytes from
//! `n * page_bytes` on. All pages exist, and all but the last are full.
//!
//! Only Redis's commands write this form. Everything else reads the
//! [assembled](PagedString::assemble) string, and replaces the head by a whole value. The pages are then
//! garbage, like those of a replaced collection.

use std::num::NonZeroU32;
use std::ops::Range;

use bytes::{Buf, BufMut, Bytes};
use tinykv_keys::VALUE_BYTES_MAX;

use crate::effects::{Generation, PageId};
use crate::value::ValueError;

/// The head of a paged string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PagedString {
    /// The generation of the pages.
    pub generation: Generation,
    /// Random bits that are drawn again when a page changes, so that a head determines all its pages.
    pub revision: u64,
    /// The string's length in bytes; at most [`VALUE_BYTES_MAX`].
    pub len: u32,
    /// The length of a full page.
    pub page_bytes: NonZeroU32,
}

impl PagedString {
    /// The length of the stored form in bytes.
    pub const ENCODED_LEN: usize = 24;

    /// Returns all pages, in order.
    pub fn pages(self) -> impl ExactSizeIterator<Item = PageId> {
        self.pages_of(0..self.len as usize)
    }

    /// Returns the pages that hold a range of bytes, in order.
    pub fn pages_of(self, bytes: Range<usize>) -> impl ExactSizeIterator<Item = PageId> {
        let page_bytes = self.page_bytes.get() as usize;
        let numbers = if bytes.is_empty() {
            0..0
        } else {
            bytes.start / page_bytes..bytes.end.div_ceil(page_bytes)
        };
        numbers.map(move |number| PageId {
            generation: self.generation,
            number: number as u64,
        })
    }

    /// Returns the range of bytes that a page holds. It is empty for a page after the end.
    pub fn bytes_of(self, page: PageId) -> Range<usize> {
        let start = |number: u64| (number * u64::from(self.page_bytes.get())).min(self.len.into());
        start(page.number) as usize..start(page.number + 1) as usize
    }

    /// Returns the whole string. `read` is called once for each page, in order.
    ///
    /// # Errors
    /// Returns the error of `read`, or [`ValueError::Page`] for a missing page or one of the wrong length.
    pub fn assemble<E: From<ValueError>>(
        self,
        mut read: impl FnMut(PageId) -> Result<Option<Bytes>, E>,
    ) -> Result<Bytes, E> {
        let mut string = Vec::with_capacity(self.len as usize);
        for id in self.pages() {
            let page = read(id)?.filter(|page| page.len() == self.bytes_of(id).len());
            string.extend_from_slice(&page.ok_or(ValueError::Page(id.number))?);
        }
        Ok(string.into())
    }

    pub(crate) fn put(self, out: &mut impl BufMut) {
        out.put_u64_le(self.generation.0);
        out.put_u64_le(self.revision);
        out.put_u32_le(self.len);
        out.put_u32_le(self.page_bytes.get());
    }

    /// Decodes all of `input`. Returns `None` if it is malformed.
    pub(crate) fn take(input: &mut &[u8]) -> Option<PagedString> {
        let head = PagedString {
            generation: Generation(input.try_get_u64_le().ok()?),
            revision: input.try_get_u64_le().ok()?,
            len: input.try_get_u32_le().ok()?,
            page_bytes: NonZeroU32::new(input.try_get_u32_le().ok()?)?,
        };
        (input.is_empty() && head.len as usize <= VALUE_BYTES_MAX).then_some(head)
    }
}
