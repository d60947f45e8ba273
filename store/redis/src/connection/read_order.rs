//! Decides which reads of a pipeline can share a confirmation and still take effect in order.
//!
//! The replicas of two regions lag by different times, so a later read could miss a write that preceded one
//! which an earlier read saw. A read of a replica that has not changed since the confirmation began takes
//! effect at that moment, and any read may follow it. A read of a changed replica takes effect later, and
//! only reads of the same replica may follow it.

use std::collections::BTreeMap;

use crate::execute::local::{RegionVersion, ReplicaPosition};

/// The order of the reads of one confirmation.
#[derive(Debug, Default)]
pub(super) struct ReadOrder {
    /// The [visible index](ReplicaPosition::visible) of each replica before the confirmation.
    visible: BTreeMap<RegionVersion, Option<u64>>,
    /// The first replica that had changed when it was read.
    changed: Option<RegionVersion>,
}

impl ReadOrder {
    /// Records a replica's position before the confirmation. Returns whether the replica is new.
    pub(super) fn add(&mut self, before: ReplicaPosition) -> bool {
        self.visible.insert(before.region, before.visible).is_none()
    }

    /// Returns whether the next read may be answered, given its replica's position after that read.
    pub(super) fn accept(&mut self, after: ReplicaPosition) -> bool {
        let Some(visible) = self.visible.get(&after.region) else {
            return false;
        };
        if *visible != Some(after.commit) {
            self.changed.get_or_insert(after.region);
        }
        self.changed.is_none_or(|it| it == after.region)
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn position(id: u64, index: u64) -> ReplicaPosition {
        ReplicaPosition {
            region: RegionVersion { id, version: 1 },
            visible: Some(index),
            commit: index,
        }
    }

    #[test]
    fn only_known_and_unchanged_replicas_share_a_confirmation() {
        let mut order = ReadOrder::default();
        order.add(position(0, 7));
        order.add(position(1, 7));
        order.add(ReplicaPosition {
            visible: None,
            ..position(2, 7)
        });
        let accepted = [0, 1, 0, 3, 2, 2, 1].map(|id| order.accept(position(id, 7)));
        assert_eq!(accepted, [true, true, true, false, true, true, false]);
    }

    proptest! {
        /// Each write names its region. Replicas lag before the confirmation, and advance freely after it.
        #[test]
        fn accepted_reads_take_effect_in_order(
            writes in vec(0..3_usize, 12),
            lags in [0..2_u64, 0..2, 0..2],
            reads in vec((0..3_usize, 0..2_u64), 8),
        ) {
            let index_at = |time: usize, region| writes[..time].iter().filter(|it| **it == region).count() as u64;
            let (mut order, mut time) = (ReadOrder::default(), 4);
            let mut applied = [0, 1, 2].map(|region| index_at(time, region));
            for (id, (index, lag)) in (0..).zip(applied.iter().zip(lags)) {
                order.add(position(id, index.saturating_sub(lag)));
            }
            for (region, advance) in reads {
                applied[region] = index_at(writes.len(), region).min(applied[region] + advance);
                if !order.accept(position(region as u64, applied[region])) {
                    break;
                }
                let next = (time..=writes.len()).find(|it| index_at(*it, region) == applied[region]);
                time = next.expect("the read's state existed after the previous read");
            }
        }
    }
}
