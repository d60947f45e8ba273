//! Range tombstones, split into non-overlapping fragments.
//!
//! Overlapping tombstones are split at each other's ends, so that one binary search finds the range
//! deletes that cover a key. A memtable keeps all sequence numbers of a fragment, because its
//! readers may predate the newest one. A table keeps only the newest, because every reader of a
//! table sees all of its contents.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::codec::{Malformed, Reader, put_bytes, put_varint};
use crate::range::KeyRange;

/// A range and the deletes that cover all of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Fragment {
    /// The first key covered.
    pub(crate) start: Bytes,
    /// The exclusive end, which is greater than `start`.
    pub(crate) end: Bytes,
    /// The sequence numbers of the deletes, newest first. There is at least one.
    pub(crate) sequences: Arc<[u64]>,
}

/// Non-overlapping fragments in key order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Fragments {
    list: Vec<Fragment>,
}

impl Fragments {
    pub(crate) fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.list.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Fragment> {
        self.list.iter()
    }

    /// Returns the start of the first fragment and the end of the last.
    pub(crate) fn span(&self) -> Option<(&Bytes, &Bytes)> {
        Some((&self.list.first()?.start, &self.list.last()?.end))
    }

    /// Returns the sequence number of the newest delete at or before `sequence` that covers the
    /// key, or 0 if there is none.
    pub(crate) fn covering_sequence(&self, user: &[u8], sequence: u64) -> u64 {
        let index = self.list.partition_point(|f| f.end.as_ref() <= user);
        match self.list.get(index) {
            Some(fragment) if fragment.start.as_ref() <= user => fragment
                .sequences
                .iter()
                .copied()
                .find(|&s| s <= sequence)
                .unwrap_or(0),
            _ => 0,
        }
    }

    /// Returns whether deletes newer than `sequence` cover the whole range.
    pub(crate) fn covers_all(&self, range: &KeyRange, sequence: u64) -> bool {
        let mut reached = range.start.as_ref();
        for fragment in &self.list {
            if fragment.end.as_ref() <= reached {
                continue;
            }
            let newest = fragment.sequences.first().copied().unwrap_or(0);
            if fragment.start.as_ref() > reached || newest <= sequence {
                return false;
            }
            reached = &fragment.end;
            if range.ends_before(reached) {
                return true;
            }
        }
        false
    }

    /// Returns a copy with one more range delete, which must be newer than all existing ones.
    pub(crate) fn with_delete(&self, start: &Bytes, end: &Bytes, sequence: u64) -> Fragments {
        let mut list = Vec::with_capacity(self.list.len() + 2);
        // The part of `start..end` below this bound has been emitted.
        let mut reached = start.clone();
        let mut cut = |from: &Bytes, to: &Bytes, sequences: Arc<[u64]>| {
            if from < to {
                list.push(Fragment {
                    start: from.clone(),
                    end: to.clone(),
                    sequences,
                });
            }
        };
        let alone: Arc<[u64]> = Arc::from([sequence]);
        for old in &self.list {
            if old.end <= *start {
                cut(&old.start, &old.end, old.sequences.clone());
                continue;
            }
            if old.start >= *end {
                cut(&reached, end, alone.clone());
                reached = end.clone();
                cut(&old.start, &old.end, old.sequences.clone());
                continue;
            }
            let from = (&old.start).max(start);
            let to = (&old.end).min(end);
            cut(&old.start, start, old.sequences.clone());
            cut(&reached, from, alone.clone());
            let both = std::iter::once(sequence).chain(old.sequences.iter().copied());
            cut(from, to, both.collect());
            cut(end, &old.end, old.sequences.clone());
            reached = to.clone();
        }
        cut(&reached, end, alone);
        Fragments { list }
    }

    /// Merges `parts`, keeping the newest delete at or before `sequence` for every range.
    pub(crate) fn merge<'a>(
        parts: impl IntoIterator<Item = &'a Fragments>,
        sequence: u64,
    ) -> Fragments {
        // For each bound, the sequence numbers whose ranges start (`true`) or end (`false`) there.
        let mut bounds: BTreeMap<&Bytes, Vec<(u64, bool)>> = BTreeMap::new();
        for fragment in parts.into_iter().flat_map(|part| &part.list) {
            let newest = fragment.sequences.iter().copied().find(|&s| s <= sequence);
            if let Some(newest) = newest {
                bounds
                    .entry(&fragment.start)
                    .or_default()
                    .push((newest, true));
                bounds
                    .entry(&fragment.end)
                    .or_default()
                    .push((newest, false));
            }
        }
        let mut list: Vec<Fragment> = Vec::new();
        let mut active: BTreeMap<u64, usize> = BTreeMap::new();
        let mut open: Option<(&Bytes, u64)> = None;
        for (bound, changes) in bounds {
            for (sequence, begins) in changes {
                let count = active.entry(sequence).or_default();
                // Starts and ends at the same bound come in any order, so the count may wrap
                // temporarily.
                *count = if begins {
                    count.wrapping_add(1)
                } else {
                    count.wrapping_sub(1)
                };
            }
            active.retain(|_, count| *count != 0);
            let newest = active.last_key_value().map(|(&sequence, _)| sequence);
            if open.map(|(_, sequence)| sequence) == newest {
                continue;
            }
            if let Some((start, sequence)) = open {
                list.push(Fragment {
                    start: start.clone(),
                    end: bound.clone(),
                    sequences: Arc::from([sequence]),
                });
            }
            open = newest.map(|sequence| (bound, sequence));
        }
        assert!(open.is_none(), "every fragment ends");
        Fragments { list }
    }

    /// Returns the fragments clipped to `from..to`. `None` means unbounded.
    pub(crate) fn clip(&self, from: Option<&[u8]>, to: Option<&[u8]>) -> Fragments {
        if from.zip(to).is_some_and(|(from, to)| from >= to) {
            return Fragments::default();
        }
        let first = from.map_or(0, |from| {
            self.list.partition_point(|f| f.end.as_ref() <= from)
        });
        let last = to.map_or(self.list.len(), |to| {
            self.list.partition_point(|f| f.start.as_ref() < to)
        });
        let inside = self.list.get(first..last).unwrap_or(&[]);
        let list = inside
            .iter()
            .map(|fragment| Fragment {
                start: match from {
                    Some(from) if from > fragment.start.as_ref() => Bytes::copy_from_slice(from),
                    _ => fragment.start.clone(),
                },
                end: match to {
                    Some(to) if to < fragment.end.as_ref() => Bytes::copy_from_slice(to),
                    _ => fragment.end.clone(),
                },
                sequences: fragment.sequences.clone(),
            })
            .collect();
        Fragments { list }
    }

    /// Retains only the fragments for which `keep` returns true.
    pub(crate) fn retain(&mut self, keep: impl FnMut(&Fragment) -> bool) {
        self.list.retain(keep);
    }

    /// Returns the oldest and the newest sequence number.
    pub(crate) fn sequence_bounds(&self) -> Option<(u64, u64)> {
        let all = || self.list.iter().flat_map(|f| f.sequences.iter().copied());
        Some((all().min()?, all().max()?))
    }

    /// Encodes the fragments for a table, keeping only the newest sequence number of each.
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::new();
        put_varint(&mut out, self.list.len() as u64);
        for fragment in &self.list {
            put_bytes(&mut out, &fragment.start);
            put_bytes(&mut out, &fragment.end);
            put_varint(&mut out, fragment.sequences.first().copied().unwrap_or(0));
        }
        out
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Fragments, Malformed> {
        let mut reader = Reader::new(bytes);
        let count = reader.length()?;
        let mut list: Vec<Fragment> = Vec::with_capacity(count.min(reader.remaining()));
        for _ in 0..count {
            let fragment = Fragment {
                start: reader.owned_bytes()?,
                end: reader.owned_bytes()?,
                sequences: Arc::from([reader.varint()?]),
            };
            if fragment.start >= fragment.end
                || list.last().is_some_and(|last| last.end > fragment.start)
            {
                return Err(Malformed("range tombstones are out of order"));
            }
            list.push(fragment);
        }
        if !reader.is_empty() {
            return Err(Malformed("extra bytes after the range tombstones"));
        }
        Ok(Fragments { list })
    }
}

#[cfg(test)]
mod tests;
