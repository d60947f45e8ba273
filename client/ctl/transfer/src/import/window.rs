//! Decides which batches may be in flight at the same time.
//!
//! The last record of a key wins, as if the records were written sequentially. The client
//! guarantees this within a batch, and the window guarantees it between batches: batches start in
//! order, and a batch waits while any of its keys is in flight in another batch. The later of two
//! writes to a key is therefore sent only after the earlier one has returned.
//!
//! At most `batches_max` batches are in flight. Together with the batch size limits, this bounds
//! memory.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::read::Batch;

/// The number of ordinary batches for which a batch of a sorted run counts.
const RUN_BATCHES: usize = 2;

/// The batches in flight.
#[derive(Debug)]
pub(super) struct Window {
    /// Maximum number of batches in flight; at least 1.
    batches_max: usize,
    /// Current number of batches in flight.
    batches: usize,
    /// The keys in flight. No two batches share a key.
    keys: BTreeSet<Bytes>,
}

impl Window {
    pub(super) fn new(batches_max: usize) -> Window {
        assert!(batches_max > 0, "a window for no batch");
        Window {
            batches_max,
            batches: 0,
            keys: BTreeSet::new(),
        }
    }

    /// Returns whether `batch` may start now.
    pub(super) fn admits(&self, batch: &Batch) -> bool {
        let batches_max = if batch.is_run {
            self.batches_max.div_ceil(RUN_BATCHES)
        } else {
            self.batches_max
        };
        self.batches < batches_max
            && !batch
                .records
                .iter()
                .any(|record| self.keys.contains(&record.key))
    }

    /// Marks an admitted batch as in flight.
    pub(super) fn start(&mut self, batch: &Batch) {
        assert!(self.admits(batch), "a batch started that was not admitted");
        self.batches += 1;
        let keys = batch.records.iter().map(|record| record.key.clone());
        self.keys.extend(keys);
    }

    /// Releases the keys of a batch whose write has returned, even with an undetermined outcome.
    pub(super) fn finish(&mut self, batch: &Batch) {
        assert!(self.batches > 0, "a batch finished that was not started");
        self.batches -= 1;
        for record in &batch.records {
            // A key may occur more than once in a batch.
            self.keys.remove(&record.key);
        }
        assert!(
            self.batches > 0 || self.keys.is_empty(),
            "keys of finished batches are left"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;
    use crate::import::read::Batch;
    use tinykv_records::Record;

    fn batch(lines: &[(u64, u8)]) -> Batch {
        let mut batch = Batch::default();
        for (line, key) in lines {
            batch.push(Record {
                line: *line,
                key: Bytes::from(vec![*key]),
                value: Bytes::from(line.to_string()),
                is_chunk: false,
                expires_at: None,
                text_bytes: 4,
            });
        }
        batch
    }

    fn apply(store: &mut BTreeMap<Bytes, Bytes>, batch: &Batch) {
        for record in &batch.records {
            store.insert(record.key.clone(), record.value.clone());
        }
    }

    #[test]
    fn a_key_in_flight_blocks_later_batches() {
        let mut window = Window::new(3);
        let (first, second, third) = (batch(&[(1, 7), (2, 7)]), batch(&[(3, 8)]), batch(&[(4, 7)]));
        window.start(&first);
        assert!(window.admits(&second));
        window.start(&second);
        assert!(!window.admits(&third));
        window.finish(&second);
        assert!(!window.admits(&third));
        window.finish(&first);
        assert!(window.admits(&third));
    }

    #[test]
    fn batches_in_flight_are_limited() {
        let mut window = Window::new(1);
        window.start(&batch(&[(1, 1)]));
        assert!(!window.admits(&batch(&[(2, 2)])));
        window.finish(&batch(&[(1, 1)]));
        assert!(window.admits(&batch(&[(2, 2)])));
    }

    proptest! {
        /// The final state equals that of sequential writes, whatever the order in which batches
        /// finish.
        #[test]
        fn the_last_record_of_a_key_wins(
            batches in proptest::collection::vec(proptest::collection::vec(0u8..12, 1..6), 1..30),
            window_size in 1usize..6,
            choices in proptest::collection::vec(any::<usize>(), 64),
        ) {
            let mut line = 0;
            let batches: Vec<Batch> = batches
                .iter()
                .map(|keys| {
                    let lines: Vec<(u64, u8)> = keys
                        .iter()
                        .map(|key| {
                            line += 1;
                            (line, *key)
                        })
                        .collect();
                    batch(&lines)
                })
                .collect();
            let mut expected = BTreeMap::new();
            batches.iter().for_each(|batch| apply(&mut expected, batch));

            let mut store = BTreeMap::new();
            let mut window = Window::new(window_size);
            let mut in_progress: Vec<&Batch> = Vec::new();
            let mut choices = choices.into_iter().cycle();
            let mut finish_one = |window: &mut Window, in_progress: &mut Vec<&Batch>| {
                let choice = choices.next().expect("a cycle") % in_progress.len();
                let batch = in_progress.swap_remove(choice);
                apply(&mut store, batch);
                window.finish(batch);
            };
            for batch in &batches {
                while !window.admits(batch) {
                    finish_one(&mut window, &mut in_progress);
                }
                window.start(batch);
                in_progress.push(batch);
            }
            while !in_progress.is_empty() {
                finish_one(&mut window, &mut in_progress);
            }
            prop_assert_eq!(store, expected);
        }
    }
}
