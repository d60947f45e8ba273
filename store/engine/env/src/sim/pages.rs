//! The contents of one file on a disk with a volatile cache.
//!
//! A file consists of the pages that the running process sees, and an *undo* list with the on-disk
//! contents of each page written since the last sync. A sync clears the undo list. A crash decides
//! which of the two versions survives, per page or per sector.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use crate::Prng;

use super::CrashMode;

/// Page size in bytes. Pages are written back as a whole, in any order.
pub(super) const PAGE_BYTES: usize = 4096;
/// Sector size in bytes. Only a sector is written atomically.
pub(super) const SECTOR_BYTES: usize = 512;

/// A copy-on-write page, shared by copies of a machine and by the undo list.
type Page = Arc<[u8; PAGE_BYTES]>;

/// The volatile and durable contents of one file. Missing pages read as zeros.
#[derive(Clone, Default)]
pub(super) struct Pages {
    len: u64,
    pages: BTreeMap<u64, Page>,
    /// The file's length on disk.
    durable_len: u64,
    /// The on-disk contents of the pages written since the last sync. `None` means zeros.
    undo: BTreeMap<u64, Option<Page>>,
    /// Pages whose writeback failed: they are clean in the cache but never reached the disk. A
    /// later successful sync does not persist them unless they are written again.
    lost: BTreeMap<u64, Option<Page>>,
}

impl fmt::Debug for Pages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pages")
            .field("len", &self.len)
            .field("unsynced_pages", &self.undo.len())
            .finish_non_exhaustive()
    }
}

impl Pages {
    pub(super) fn len(&self) -> u64 {
        self.len
    }

    /// Returns the bytes allocated for contents, which count towards the capacity limit.
    pub(super) fn allocated_bytes(&self) -> u64 {
        (self.pages.len() * PAGE_BYTES) as u64
    }

    /// Returns the bytes of new pages that a write would allocate.
    pub(super) fn growth_bytes(&self, offset: u64, len: usize) -> u64 {
        page_numbers(offset, len)
            .filter(|n| !self.pages.contains_key(n))
            .count() as u64
            * PAGE_BYTES as u64
    }

    pub(super) fn read(&self, buf: &mut [u8], offset: u64) -> usize {
        let available = self.len.saturating_sub(offset).min(buf.len() as u64) as usize;
        let buf = &mut buf[..available];
        buf.fill(0);
        for (number, range) in page_ranges(offset, available) {
            if let Some(page) = self.pages.get(&number) {
                let start = (offset + range.start as u64) as usize % PAGE_BYTES;
                let len = range.len();
                buf[range].copy_from_slice(&page[start..start + len]);
            }
        }
        available
    }

    pub(super) fn write(&mut self, buf: &[u8], offset: u64) {
        for (number, range) in page_ranges(offset, buf.len()) {
            self.save_undo(number);
            let page = self.page_mut(number);
            let start = (offset + range.start as u64) as usize % PAGE_BYTES;
            page[start..start + range.len()].copy_from_slice(&buf[range]);
        }
        self.len = self.len.max(offset + buf.len() as u64);
    }

    pub(super) fn set_len(&mut self, len: u64) {
        if len < self.len {
            let first_gone = len.div_ceil(PAGE_BYTES as u64);
            let gone: Vec<u64> = self.pages.range(first_gone..).map(|(n, _)| *n).collect();
            for number in gone {
                self.save_undo(number);
                self.pages.remove(&number);
            }
            let within = (len % PAGE_BYTES as u64) as usize;
            let last = len / PAGE_BYTES as u64;
            if within > 0 && self.pages.contains_key(&last) {
                self.save_undo(last);
                self.page_mut(last)[within..].fill(0);
            }
        }
        self.len = len;
    }

    pub(super) fn sync(&mut self) {
        self.undo.clear();
        self.durable_len = self.len;
    }

    /// Returns whether the file was synced before and contains non-zero data.
    pub(super) fn may_hold_acked_data(&self) -> bool {
        let is_written = |page: &Page| page.iter().any(|byte| *byte != 0);
        self.durable_len > 0 && self.pages.values().any(is_written)
    }

    /// Models a failed fsync on Linux, which marks pages clean although they never reached the
    /// disk.
    pub(super) fn fail_sync(&mut self) {
        for (number, old) in std::mem::take(&mut self.undo) {
            self.lost.entry(number).or_insert(old);
        }
    }

    /// Replaces the volatile state with the state that survives a crash.
    pub(super) fn crash(&mut self, mode: CrashMode, random: &mut Prng) {
        if mode == CrashMode::KeepAll {
            // The page cache outlives the process, including its dirty pages.
            return;
        }
        if mode == CrashMode::LoseDirectoryEntries {
            self.undo.clear();
            self.lost.clear();
            self.durable_len = self.len;
            return;
        }
        let keep_len = mode != CrashMode::DropUnsynced && random.chance(2);
        let lost: Vec<_> = std::mem::take(&mut self.lost).into_iter().collect();
        let dirty: Vec<_> = std::mem::take(&mut self.undo).into_iter().collect();
        for (number, old) in dirty {
            match mode {
                CrashMode::DropUnsynced => self.put(number, old),
                CrashMode::KeepRandomPages if random.chance(2) => self.put(number, old),
                CrashMode::TearSectors => self.tear(number, old, random, false),
                CrashMode::CorruptSectors => self.tear(number, old, random, true),
                _ => {}
            }
        }
        for (number, old) in lost {
            self.put(number, old);
        }
        if !keep_len {
            self.truncate(self.durable_len);
        }
        self.durable_len = self.len;
    }

    /// Simulates silent corruption by inverting the bits of `mask` in one byte, both on disk and in
    /// the cache.
    pub(super) fn flip_bits(&mut self, offset: u64, mask: u8) {
        let at = offset as usize % PAGE_BYTES;
        let number = offset / PAGE_BYTES as u64;
        self.page_mut(number)[at] ^= mask;
        if let Some(Some(page)) = self.undo.get_mut(&number) {
            Arc::make_mut(page)[at] ^= mask;
        }
    }

    /// Saves a page's on-disk contents before its first change since the last sync.
    fn save_undo(&mut self, number: u64) {
        let old = match self.lost.remove(&number) {
            Some(on_disk) => on_disk,
            None => self.pages.get(&number).cloned(),
        };
        self.undo.entry(number).or_insert(old);
    }

    /// Returns a page for writing, creating a zeroed one if it is missing.
    fn page_mut(&mut self, number: u64) -> &mut [u8; PAGE_BYTES] {
        Arc::make_mut(self.pages.entry(number).or_insert_with(zeroed_page))
    }

    fn put(&mut self, number: u64, page: Option<Page>) {
        match page {
            Some(page) => {
                self.pages.insert(number, page);
            }
            None => {
                self.pages.remove(&number);
            }
        }
    }

    /// Randomly keeps the old or the new contents of each sector of a dirty page. With `corrupt`,
    /// some sectors get garbage.
    fn tear(&mut self, number: u64, old: Option<Page>, random: &mut Prng, corrupt: bool) {
        let old = old.unwrap_or_else(zeroed_page);
        let page = self.page_mut(number);
        for start in (0..PAGE_BYTES).step_by(SECTOR_BYTES) {
            let sector = start..start + SECTOR_BYTES;
            let changed = page[sector.clone()] != old[sector.clone()];
            if random.chance(2) {
                page[sector.clone()].copy_from_slice(&old[sector]);
            } else if corrupt && changed && random.chance(2) {
                random.fill(&mut page[sector]);
            }
        }
    }

    /// Sets the length to `len` and clears the undo list. Any bytes beyond `len` are discarded.
    fn truncate(&mut self, len: u64) {
        self.set_len(len);
        self.undo.clear();
    }
}

fn zeroed_page() -> Page {
    Arc::new([0; PAGE_BYTES])
}

fn page_numbers(offset: u64, len: usize) -> std::ops::Range<u64> {
    if len == 0 {
        return 0..0;
    }
    offset / PAGE_BYTES as u64..(offset + len as u64).div_ceil(PAGE_BYTES as u64)
}

/// Splits `len` bytes at `offset` into (page number, range within the buffer).
fn page_ranges(offset: u64, len: usize) -> impl Iterator<Item = (u64, std::ops::Range<usize>)> {
    page_numbers(offset, len).map(move |number| {
        let page_start = number * PAGE_BYTES as u64;
        let start = page_start.saturating_sub(offset) as usize;
        let end = ((page_start + PAGE_BYTES as u64 - offset) as usize).min(len);
        (number, start..end)
    })
}
