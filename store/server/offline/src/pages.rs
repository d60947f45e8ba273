//! In-memory pages that overlay a file on disk.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::unix::fs::FileExt;

const PAGE_BYTES: usize = 4 << 10;

/// The pages that differ from the file on disk.
#[derive(Debug, Default)]
pub(super) struct Pages {
    len: u64,
    /// Unwritten pages are read from disk up to this offset, and are zeros beyond it.
    base_len: u64,
    /// Written pages by page number. `None` is a page of zeros.
    written: BTreeMap<u64, Option<Box<[u8; PAGE_BYTES]>>>,
}

impl Pages {
    /// Creates an empty overlay for a file of `len` bytes.
    pub(super) fn with_len(len: u64) -> Pages {
        Pages {
            len,
            base_len: len,
            written: BTreeMap::new(),
        }
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Reads into `buf`, stopping at the end of the file.
    pub(super) fn read(
        &self,
        base: Option<&fs::File>,
        buf: &mut [u8],
        offset: u64,
    ) -> io::Result<usize> {
        let count = usize::try_from(self.len.saturating_sub(offset)).unwrap_or(usize::MAX);
        let count = count.min(buf.len());
        let buf = &mut buf[..count];
        // Each run of unwritten pages is read from disk in one call.
        let mut at = 0;
        while at < count {
            let position = offset + at as u64;
            let (page, within) = page_and_offset(position);
            let page_end = (at + PAGE_BYTES - within).min(count);
            let end = match self.written.get(&page) {
                Some(written) => {
                    let to = &mut buf[at..page_end];
                    match written {
                        Some(bytes) => to.copy_from_slice(&bytes[within..within + to.len()]),
                        None => to.fill(0),
                    }
                    page_end
                }
                None => {
                    let next = self.written.range(page..).next();
                    let until = next.map_or(u64::MAX, |(page, _)| page * PAGE_BYTES as u64);
                    let stretch = usize::try_from(until - position).unwrap_or(usize::MAX);
                    let end = at.saturating_add(stretch).min(count);
                    self.read_base(base, &mut buf[at..end], position)?;
                    end
                }
            };
            at = end;
        }
        Ok(count)
    }

    pub(super) fn write(
        &mut self,
        base: Option<&fs::File>,
        buf: &[u8],
        offset: u64,
    ) -> io::Result<()> {
        let mut at = 0;
        while at < buf.len() {
            let (page, within) = page_and_offset(offset + at as u64);
            let end = (at + PAGE_BYTES - within).min(buf.len());
            let part = &buf[at..end];
            let is_whole = part.len() == PAGE_BYTES;
            let is_zero = part.iter().all(|byte| *byte == 0);
            let is_known_zero = matches!(self.written.get(&page), Some(None));
            if is_zero && (is_whole || is_known_zero) {
                self.written.insert(page, None);
            } else {
                let bytes = self.page(base, page)?;
                bytes[within..within + part.len()].copy_from_slice(part);
            }
            at = end;
        }
        self.len = self.len.max(offset + buf.len() as u64);
        Ok(())
    }

    pub(super) fn set_len(&mut self, base: Option<&fs::File>, len: u64) -> io::Result<()> {
        if len < self.len {
            let (page, within) = page_and_offset(len);
            if within > 0 {
                self.page(base, page)?[within..].fill(0);
            }
            self.written.split_off(&len.div_ceil(PAGE_BYTES as u64));
            self.base_len = self.base_len.min(len);
        }
        self.len = len;
        Ok(())
    }

    /// Returns a page for writing, loading it first if necessary.
    fn page(&mut self, base: Option<&fs::File>, page: u64) -> io::Result<&mut [u8; PAGE_BYTES]> {
        let zeros = || Box::new([0; PAGE_BYTES]);
        let bytes = match self.written.remove(&page) {
            Some(written) => written.unwrap_or_else(zeros),
            None => {
                let mut bytes = zeros();
                self.read_base(base, &mut bytes[..], page * PAGE_BYTES as u64)?;
                bytes
            }
        };
        Ok(self.written.entry(page).or_default().insert(bytes))
    }

    /// Reads from the file on disk, filling with zeros beyond its end.
    fn read_base(&self, base: Option<&fs::File>, buf: &mut [u8], offset: u64) -> io::Result<()> {
        let there = usize::try_from(self.base_len.saturating_sub(offset)).unwrap_or(usize::MAX);
        let (there, behind) = buf.split_at_mut(there.min(buf.len()));
        behind.fill(0);
        match base {
            Some(file) => file.read_exact_at(there, offset),
            None => Ok(()),
        }
    }
}

/// Splits a file position into a page number and an offset within the page.
fn page_and_offset(position: u64) -> (u64, usize) {
    let page_bytes = PAGE_BYTES as u64;
    (position / page_bytes, (position % page_bytes) as usize)
}
