//! The tree at one moment.
//!
//! A snapshot is the set of memtables and tables of its moment (a [`SuperVersion`]) and a
//! sequence. Nothing in a super version changes but its active memtable, into which newer entries
//! arrive; the sequence hides those. Because a snapshot holds its files itself, nobody else has to
//! know that it exists.

mod lookup;

use std::sync::Arc;

use crate::LsmError;
use crate::iter::{Iter, LevelIter, Merge, Source};
use crate::key::Sequence;
use crate::memtable::Memtable;
use crate::range::KeyRange;
use crate::salvage::Losses;
use crate::sweep::Sweeps;
use crate::table::Fetch;
use crate::tombstone::Fragments;
use crate::version::{TableFile, Version};

pub use lookup::Cached;

/// Everything that is read from.
#[derive(Debug)]
pub(crate) struct SuperVersion {
    /// Takes the writes.
    pub(crate) active: Arc<Memtable>,
    /// Closed memtables, newest first.
    pub(crate) immutables: Vec<Arc<Memtable>>,
    pub(crate) version: Arc<Version>,
    /// Whoever reads this sees everything up to here, whatever it knows of visible sequences:
    /// tables taken in from outside are part of the version before their sequence is announced.
    pub(crate) floor: u64,
    /// The same in all super versions of a tree.
    pub(crate) sweeps: Arc<Sweeps>,
}

impl SuperVersion {
    /// The oldest sequence that is in a memtable; `u64::MAX` if there is none.
    pub(crate) fn unflushed_from(&self) -> u64 {
        self.memtables()
            .map(|it| it.first_sequence())
            .fold(u64::MAX, u64::min)
    }

    /// All memtables, newest first.
    pub(crate) fn memtables(&self) -> impl Iterator<Item = &Arc<Memtable>> {
        std::iter::once(&self.active).chain(&self.immutables)
    }

    /// The tables alone.
    pub(crate) fn without_memtables(&self) -> SuperVersion {
        SuperVersion {
            active: Arc::new(Memtable::new(0)),
            immutables: Vec::new(),
            version: Arc::clone(&self.version),
            floor: self.floor,
            sweeps: Arc::clone(&self.sweeps),
        }
    }
}

/// The tree at one moment. Keeps the memtables and tables of that moment alive, so it should not
/// be kept for hours.
#[derive(Clone, Debug)]
pub struct Snapshot {
    pub(crate) state: Arc<SuperVersion>,
    sequence: u64,
}

impl Snapshot {
    /// `visible` is read after `state`, so that everything of the state up to it is in place.
    pub(crate) fn new(state: Arc<SuperVersion>, visible: u64) -> Snapshot {
        Snapshot {
            sequence: visible.max(state.floor),
            state,
        }
    }

    /// The place in the order of writes up to which this sees everything.
    pub fn sequence(&self) -> Sequence {
        Sequence(self.sequence)
    }

    /// An iterator over the keys that are `prefix` and exactly `suffix_bytes` more: all versions of
    /// one thing. With [`FilterKind::Prefix`](crate::FilterKind::Prefix) and a rule that cuts off
    /// as much, it reads only tables that may hold any.
    ///
    /// # Errors
    /// As [`Snapshot::iter`].
    pub fn iter_versions(&self, prefix: &[u8], suffix_bytes: usize) -> Result<Iter, LsmError> {
        let mut upper = prefix.to_vec();
        upper.resize(prefix.len() + suffix_bytes, 0xff);
        upper.push(0);
        let iter = self.iter_where(prefix, &upper, None, |file| {
            let table = file.table()?;
            Ok(table.may_contain_versions(prefix, suffix_bytes))
        })?;
        Ok(iter.of_length(prefix.len() + suffix_bytes))
    }

    /// An iterator over `lower..upper` (an empty `upper`: to the last key), standing before the
    /// first key.
    ///
    /// # Errors
    /// Tables with range tombstones are read here.
    pub fn iter(&self, lower: &[u8], upper: &[u8]) -> Result<Iter, LsmError> {
        self.iter_where(lower, upper, None, |_| Ok(true))
    }

    /// The same over a damaged tree, forward only: what cannot be read is noted in `losses` and
    /// left out, and so is what it may have replaced.
    ///
    /// # Errors
    /// Nothing that has to do with the contents of a table.
    pub fn salvage(&self, lower: &[u8], upper: &[u8], losses: &Losses) -> Result<Iter, LsmError> {
        self.iter_where(lower, upper, Some(losses), |_| Ok(true))
    }

    /// Likewise, without the keys of tables that are not `wanted`.
    fn iter_where(
        &self,
        lower: &[u8],
        upper: &[u8],
        losses: Option<&Losses>,
        wanted: impl Fn(&TableFile) -> Result<bool, LsmError>,
    ) -> Result<Iter, LsmError> {
        let mut sources = Vec::new();
        let level_iter =
            |files| Source::Level(LevelIter::new(files, Fetch::Read).salvaging(losses.cloned()));
        let mut tombstones: Vec<Arc<Fragments>> = Vec::new();
        for memtable in self.state.memtables() {
            sources.push(Source::Memtable(memtable.iter()));
            let tables = memtable
                .tables()
                .into_iter()
                .filter(|it| in_bounds(it.range(), lower, upper));
            sources.extend(tables.map(|it| it.source(Fetch::Read)));
            tombstones.push(memtable.fragments());
        }
        for (level, files) in self.state.version.levels() {
            let mut inside: Vec<Arc<TableFile>> = Vec::new();
            for file in files {
                if !in_bounds(&file.meta().range, lower, upper) {
                    continue;
                }
                // What a table deletes counts, whether its keys are wanted or not.
                if file.meta().range_tombstones > 0 {
                    match file.table() {
                        Ok(table) => tombstones.push(table.tombstones().clone()),
                        Err(error) => match losses.and_then(|losses| losses.note(file, &error)) {
                            Some(_) => continue,
                            None => return Err(error),
                        },
                    }
                }
                if wanted(file)? {
                    inside.push(file.clone());
                }
            }
            if level == 0 {
                sources.extend(inside.into_iter().map(|file| level_iter(vec![file])));
            } else if !inside.is_empty() {
                sources.push(level_iter(inside));
            }
        }
        let upper_bound = (!upper.is_empty()).then_some(upper);
        let parts: Vec<Fragments> = tombstones
            .iter()
            .filter(|part| !part.is_empty())
            .map(|part| part.clip(Some(lower), upper_bound))
            .collect();
        let merged = Fragments::merge(&parts, self.sequence);
        Ok(
            Iter::new(self.clone(), Merge::new(sources), merged, lower, upper)
                .salvaging(losses.cloned()),
        )
    }
}

fn in_bounds(range: &KeyRange, lower: &[u8], upper: &[u8]) -> bool {
    !range.ends_before(lower) && (upper.is_empty() || range.start.as_ref() < upper)
}
