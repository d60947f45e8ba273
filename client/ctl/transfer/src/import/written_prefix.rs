//! Tracks the position from which an interrupted import can resume.
//!
//! Batches finish in any order. Only the contiguous run of written records at the start of the
//! input counts, and an interrupted import resumes after it.

use std::collections::BTreeMap;

/// The prefix of the input that is fully written.
#[derive(Debug, Default)]
pub(super) struct WrittenPrefix {
    records: u64,
    /// Written ranges that follow a gap, as a map from start to end.
    later: BTreeMap<u64, u64>,
}

impl WrittenPrefix {
    /// Starts after the first `records` records, which an earlier import wrote.
    pub(super) fn new(records: u64) -> WrittenPrefix {
        WrittenPrefix {
            records,
            later: BTreeMap::new(),
        }
    }

    pub(super) fn records(&self) -> u64 {
        self.records
    }

    /// Marks the records `before..end` as written.
    pub(super) fn add(&mut self, before: u64, end: u64) {
        assert!(before >= self.records, "records were written twice");
        self.later.insert(before, end);
        while let Some(entry) = self.later.first_entry()
            && *entry.key() == self.records
        {
            self.records = entry.remove();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::WrittenPrefix;

    #[test]
    fn the_written_prefix_does_not_advance_past_a_gap() {
        let mut done = WrittenPrefix::new(10);
        done.add(20, 30);
        assert_eq!(done.records(), 10);
        done.add(40, 50);
        done.add(10, 20);
        assert_eq!(done.records(), 30);
        done.add(30, 40);
        assert_eq!(done.records(), 50);
    }
}
