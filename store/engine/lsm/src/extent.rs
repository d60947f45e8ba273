//! Estimates the size and the midpoint of a key range.
//!
//! Neither estimate reads data blocks. The size of a part of a table is derived from the offsets in
//! its index. The midpoint is computed from *stretches*: a stretch is a key range, with an
//! exclusive start and an inclusive end, together with its size in bytes. A stretch is a whole
//! table, an index partition or a data block, and is subdivided only if it holds more than 1/64 of
//! the total. So at most 63 tables are opened and 63 index blocks are read, however large the range
//! is.

use std::sync::Arc;

use bytes::Bytes;

use crate::memtable::Memtable;
use crate::range::KeyRange;
use crate::snapshot::SuperVersion;
use crate::table::{KeySpan, ReadPolicy, Table, TableIter};
use crate::version::{TableFile, Version, positions_in};
use crate::{LsmError, key};

/// A stretch is subdivided if it holds more than `1 / SUBDIVISION_DIVISOR` of all bytes.
const SUBDIVISION_DIVISOR: u64 = 64;

/// The approximate amount of live data in a key range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Contents {
    /// Size in bytes.
    pub bytes: u64,
    /// The number of keys.
    pub entries: u64,
}

impl std::iter::Sum for Contents {
    fn sum<I: Iterator<Item = Contents>>(parts: I) -> Contents {
        parts.fold(Contents::default(), |sum, part| Contents {
            bytes: sum.bytes + part.bytes,
            entries: sum.entries + part.entries,
        })
    }
}

/// Returns the approximate size of `start..end` in the table, in bytes. An empty `end` means no
/// upper bound.
pub(crate) fn size_inside(file: &TableFile, start: &[u8], end: &[u8]) -> u64 {
    size_inside_with(file, start, end, ReadPolicy::Read)
}

/// Like [`size_inside`], but less exact where `fetch` forbids a read.
pub(crate) fn size_inside_with(
    file: &TableFile,
    start: &[u8],
    end: &[u8],
    fetch: ReadPolicy,
) -> u64 {
    let range = &file.meta().range;
    if is_outside(range, start, end) {
        return 0;
    }
    let starts_inside = start <= range.start.as_ref();
    let ends_inside = end.is_empty() || range.ends_before(end);
    if starts_inside && ends_inside {
        return file.weight();
    }
    let Ok(table) = file.table_for(fetch) else {
        return file.weight();
    };
    let from = if starts_inside {
        0
    } else {
        table.position_of(start, fetch)
    };
    let to = if ends_inside {
        file.weight()
    } else {
        table.position_of(end, fetch)
    };
    to.saturating_sub(from)
}

/// Adds up the keys and values of `start..end` in a table. Meant for a range within one data block, which it reads.
pub(crate) fn read_size_inside(
    file: &TableFile,
    start: &[u8],
    end: &[u8],
) -> Result<u64, LsmError> {
    let mut entries = TableIter::new(file.table()?, ReadPolicy::Read);
    let (mut bytes, mut previous) = (0, None);
    entries.seek(&key::encode_seek(start, key::SEQUENCE_MAX))?;
    while entries.valid() && key::user_key(entries.key()) < end {
        let user_key = key::user_key(entries.key());
        // The newest version of a key comes first.
        if previous.as_deref() != Some(user_key) {
            previous = Some(user_key.to_vec());
            if key::kind(entries.key()) != Some(key::Kind::Delete) {
                bytes += (user_key.len() + entries.value().len()) as u64;
            }
        }
        entries.next()?;
    }
    Ok(bytes)
}

/// See [`Lsm::approximate_size`](crate::Lsm::approximate_size).
pub(crate) fn approximate_size(version: &Version, start: &[u8], end: &[u8]) -> u64 {
    let files = version.files_in(start, end);
    files.map(|(_, file)| size_inside(file, start, end)).sum()
}

fn is_outside(range: &KeyRange, start: &[u8], end: &[u8]) -> bool {
    range.ends_before(start) || (!end.is_empty() && range.start.as_ref() >= end)
}

/// See [`Lsm::approximate_middle`](crate::Lsm::approximate_middle).
pub(crate) fn approximate_middle(state: &SuperVersion, start: &[u8], end: &[u8]) -> Option<Bytes> {
    let mut cuts = SplitCandidates::new(start, end);
    let files: Vec<&Arc<TableFile>> = state
        .version
        .files_in(start, end)
        .map(|(_, file)| file)
        .collect();
    let mut in_memory: Vec<&Arc<Memtable>> = state.memtables().collect();
    let in_tables: u64 = files.iter().map(|file| file.weight()).sum();
    in_memory.retain(|memtable| memtable.bytes() > in_tables / SUBDIVISION_DIVISOR);
    let in_memory_bytes: u64 = in_memory.iter().map(|memtable| memtable.bytes()).sum();
    let fine = (in_tables + in_memory_bytes) / SUBDIVISION_DIVISOR;
    for memtable in in_memory {
        memtable.for_each_span(start, end, |stretch| cuts.add(&stretch));
    }
    let mut partitions: Vec<(Arc<Table>, usize, KeySpan)> = Vec::new();
    for file in files {
        let meta = file.meta();
        let table = if file.weight() > fine {
            file.table().ok()
        } else {
            None
        };
        match table {
            Some(table) => {
                let stretches = table.partition_spans();
                let stretches = stretches.into_iter().enumerate();
                let inside = stretches.filter(|(_, stretch)| cuts.overlaps(stretch));
                partitions.extend(inside.map(|(number, s)| (table.clone(), number, s)));
            }
            None => cuts.add(&KeySpan {
                after: meta.range.start.clone(),
                last: meta.range.end.clone(),
                bytes: file.weight(),
            }),
        }
    }
    let fine = (partitions.iter().map(|(_, _, s)| s.bytes).sum::<u64>() + cuts.bytes)
        / SUBDIVISION_DIVISOR;
    for (table, number, stretch) in partitions {
        let blocks = if stretch.bytes > fine {
            table.block_spans(number, stretch.after.clone()).ok()
        } else {
            None
        };
        for stretch in blocks.unwrap_or_else(|| vec![stretch]) {
            cuts.add(&stretch);
        }
    }
    cuts.middle()
}

/// See [`Lsm::table_start_near_middle`](crate::Lsm::table_start_near_middle).
pub(crate) fn table_start_near_middle(
    version: &Version,
    start: &[u8],
    end: &[u8],
) -> Option<Bytes> {
    let last = version.level(version.level_count() - 1);
    let later = last[positions_in(last, start, end)].get(1..)?;
    let total = approximate_size(version, start, end);
    let before = |file: &TableFile| approximate_size(version, start, &file.meta().range.start);
    let at = later.partition_point(|it| before(it) < total / 2);
    let near = later[at.saturating_sub(1)..].iter().take(2);
    let (off, key) = near
        .map(|it| (before(it).abs_diff(total / 2), &it.meta().range.start))
        .min()?;
    (off <= total / 5).then(|| key.clone())
}

/// Returns ascending keys that split the stretches into `parts` parts of about equal size. Returns
/// fewer keys if there are not enough boundaries.
pub(crate) fn split_keys(mut stretches: Vec<KeySpan>, parts: usize) -> Vec<Bytes> {
    let total: u64 = stretches.iter().map(|stretch| stretch.bytes).sum();
    stretches.sort_by(|a, b| a.last.cmp(&b.last));
    let mut before = 0;
    let mut cuts: Vec<Bytes> = Vec::new();
    for stretch in stretches {
        before += stretch.bytes;
        let due = (cuts.len() as u64 + 1) * total / (parts as u64).max(1);
        if cuts.len() + 1 < parts && before >= due && cuts.last() < Some(&stretch.last) {
            cuts.push(stretch.last);
        }
    }
    cuts
}

/// Candidate split keys of a range, with the amount of data before each.
struct SplitCandidates<'a> {
    start: &'a [u8],
    /// The end of the range; empty for no upper bound.
    end: &'a [u8],
    /// Total size of the added stretches that is inside the range, in bytes.
    bytes: u64,
    /// The smallest start key of the added stretches.
    first: Option<Bytes>,
    /// Keys strictly inside the range, each with the size of the stretch that ends at it.
    candidates: Vec<(Bytes, u64)>,
}

impl<'a> SplitCandidates<'a> {
    fn new(start: &'a [u8], end: &'a [u8]) -> SplitCandidates<'a> {
        SplitCandidates {
            start,
            end,
            bytes: 0,
            first: None,
            candidates: Vec::new(),
        }
    }

    fn ends_by(&self, key: &[u8]) -> bool {
        !self.end.is_empty() && self.end <= key
    }

    fn overlaps(&self, stretch: &KeySpan) -> bool {
        stretch.last.as_ref() > self.start && !self.ends_by(&stretch.after)
    }

    fn add(&mut self, stretch: &KeySpan) {
        if !self.overlaps(stretch) {
            return;
        }
        let behind = self.ends_by(&stretch.last);
        // A stretch around the whole range says nothing about its middle, however large it is.
        if behind && stretch.after.as_ref() < self.start {
            return;
        }
        // The part inside the range is unknown, so count half, which minimises the worst-case
        // error.
        let bytes = if stretch.after.as_ref() < self.start || behind {
            stretch.bytes / 2
        } else {
            stretch.bytes
        };
        self.bytes += bytes;
        if self
            .first
            .as_ref()
            .is_none_or(|first| stretch.after < first)
        {
            self.first = Some(stretch.after.clone());
        }
        if !behind {
            self.candidates.push((stretch.last.clone(), bytes));
        }
    }

    /// Returns the candidate with closest to half of the bytes before it, or `None` if no candidate
    /// has data on both sides.
    fn middle(mut self) -> Option<Bytes> {
        self.candidates.sort();
        let half = self.bytes / 2;
        let mut before = 0;
        let mut best: Option<(u64, &Bytes)> = None;
        for places in self.candidates.chunk_by(|a, b| a.0 == b.0) {
            before += places.iter().map(|(_, bytes)| bytes).sum::<u64>();
            let off = before.abs_diff(half);
            let something_before = places.first().map(|(key, _)| key) > self.first.as_ref();
            let divides = something_before && before > 0 && before < self.bytes;
            if divides && best.is_none_or(|(best, _)| off < best) {
                best = places.first().map(|(key, _)| (off, key));
            }
        }
        best.map(|(_, key)| key.clone())
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::split_keys;
    use crate::table::KeySpan;

    fn stretch(last: &str, bytes: u64) -> KeySpan {
        KeySpan {
            after: Bytes::new(),
            last: Bytes::copy_from_slice(last.as_bytes()),
            bytes,
        }
    }

    #[test]
    fn a_range_divides_into_parts_of_about_equal_size() {
        let cut = |names: &str, parts| {
            let stretches = names.chars().map(|name| stretch(&name.to_string(), 10));
            let cuts = split_keys(stretches.collect(), parts);
            String::from_utf8(cuts.concat()).expect("letters")
        };
        assert_eq!(cut("", 4), "");
        assert_eq!(cut("abcdefgh", 0), "");
        assert_eq!(cut("abcdefgh", 1), "");
        assert_eq!(cut("hgfedcba", 2), "d");
        assert_eq!(cut("abcdefgh", 4), "bdf");
        assert_eq!(cut("aabbccddeeffgghh", 4), "bdf");
        assert_eq!(cut("aaaaaaaa", 4), "a");
        assert_eq!(cut("ab", 4), "ab");
    }

    #[test]
    fn a_single_large_span_is_not_divided() {
        let stretches = vec![stretch("a", 1), stretch("b", 100), stretch("c", 1)];
        assert_eq!(split_keys(stretches, 3), ["b", "c"]);
    }
}
