//! The checks that an archive is one history of one cluster (B12). Pure.
//!
//! Log positions cannot prove that. A cluster whose volumes return to a snapshot reaches the same indexes
//! again, often in the same terms. Instead, the stores note each batch's last cut on their disks before the
//! batch is written, and the batch lists these *witnesses*. A region can lose committed writes only if
//! some of its stores go back in time, and these then lack a cut that the archive says they have noted.

use tinykv_mutants::{Mutant, planted};
use tinykv_proto::archive::Batch;

use crate::ranges::Positions;

/// Maximum number of noted cuts. Several coordinators, or several attempts of one, may each add one.
const WITNESSED_MAX: usize = 16;

/// The timestamps of the cuts that a store has noted. The first is the last one that a batch is known to name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Witnessed(pub Vec<u64>);

impl Witnessed {
    /// Returns whether the store lacks the cut that a batch names for it. 0 names none.
    pub fn lacks(&self, named: u64) -> bool {
        // A coordinator that has stalled may name a cut which the store has since forgotten.
        let is_forgotten = self.0.first().is_some_and(|first| named < *first);
        named != 0
            && !is_forgotten
            && !self.0.contains(&named)
            && !planted(Mutant::SeriesSurvivesRollback)
    }

    /// Adds a cut, and forgets those before the one that a batch names.
    pub fn note(&mut self, timestamp: u64, named: u64) {
        // A delayed request may add a cut out of order.
        if self.0.contains(&named) {
            self.0.retain(|it| *it >= named);
        }
        if !self.0.contains(&timestamp) {
            self.0.push(timestamp);
        }
        if self.0.len() > WITNESSED_MAX {
            self.0.remove(1);
        }
    }
}

/// Returns whether a batch continues from the cut with this timestamp, or contains it.
pub(crate) fn continues(batch: &Batch, timestamp: u64) -> bool {
    [0, timestamp].contains(&batch.previous)
        || batch.cuts.iter().any(|it| it.timestamp == timestamp)
}

/// Returns whether some keys have a lower position after `changes` than before.
pub(crate) fn goes_back(before: &Positions, changes: &Positions) -> bool {
    changes
        .iter()
        .any(|it| before.at(&it.start) > changes.at(&it.start))
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// Each step is an attempt at a batch, which fails unless its flag is set. Copies of earlier
        /// requests may follow it.
        #[test]
        fn only_a_copy_from_before_the_named_cut_lacks_it(
            steps in vec((prop::bool::weighted(0.3), vec(any::<prop::sample::Index>(), 0..3)), 1..80),
        ) {
            let (mut disk, mut named, mut copies) = (Witnessed::default(), vec![0], Vec::new());
            let mut requests = Vec::new();
            for (timestamp, (is_written, delayed)) in (1..).zip(steps) {
                copies.push((timestamp, disk.clone()));
                requests.push((timestamp, named[named.len() - 1]));
                disk.note(timestamp, named[named.len() - 1]);
                for &(timestamp, named) in delayed.iter().map(|it| it.get(&requests)) {
                    disk.note(timestamp, named);
                }
                named.extend(is_written.then_some(timestamp));
                prop_assert!(named.iter().all(|it| !disk.lacks(*it)));
                let newest = named[named.len() - 1];
                for (taken_before, copy) in &copies {
                    prop_assert_eq!(copy.lacks(newest), *taken_before <= newest);
                }
            }
        }
    }
}
