//! The durable applied indexes, and the order in which they advanced.

use std::collections::BTreeMap;

use crate::batch::{AppliedChange, OriginId};

/// A position in the history of flushed indexes. The default is before its start.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FlushCursor(u64);

/// The flushed index of each origin.
#[derive(Debug, Default)]
pub(crate) struct Flushed {
    /// Each origin's index, and the position of its last advance.
    indexes: BTreeMap<OriginId, (u64, FlushCursor)>,
    advances: BTreeMap<FlushCursor, (OriginId, u64)>,
    end: FlushCursor,
}

impl Flushed {
    pub(crate) fn new(indexes: BTreeMap<OriginId, u64>) -> Flushed {
        let mut flushed = Flushed::default();
        for (origin, index) in indexes {
            flushed.apply(origin, AppliedChange::Advance(index));
        }
        flushed
    }

    pub(crate) fn get(&self, origin: OriginId) -> u64 {
        self.indexes.get(&origin).map_or(0, |(index, _)| *index)
    }

    pub(crate) fn since(&self, cursor: &mut FlushCursor) -> BTreeMap<OriginId, u64> {
        let from = std::mem::replace(cursor, self.end);
        self.advances.range(from..).map(|(_, it)| *it).collect()
    }

    pub(crate) fn apply(&mut self, origin: OriginId, change: AppliedChange) {
        if let Some((_, position)) = self.indexes.remove(&origin) {
            self.advances.remove(&position);
        }
        if let AppliedChange::Advance(index) = change {
            self.indexes.insert(origin, (index, self.end));
            self.advances.insert(self.end, (origin, index));
            self.end.0 += 1;
        }
    }
}
