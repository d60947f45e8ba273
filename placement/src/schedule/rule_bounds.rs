//! Splits regions at the bounds of placement rules.

use std::collections::BTreeMap;

use bytes::Bytes;
use tinykv_raft::GroupId;

use super::cluster::Cluster;
use super::memory::{PendingMemory, split_bytes};
use super::reason::{Fact, Reason, Rule};
use super::store_loads::collect_decisions;
use super::{Action, Decision, SPLIT_KEYS_MAX};
use crate::view::Purpose;

/// Maximum number of concurrent splits.
const SPLITS_MAX: usize = 4;

/// Plans at most `room` splits, skipping the regions in `planned`.
pub(super) fn split(cluster: Cluster<'_>, planned: &[Decision], room: usize) -> Vec<Decision> {
    let mut missing = BTreeMap::<GroupId, Vec<Bytes>>::new();
    for bound in cluster.view.rules.bounds() {
        if let Some(known) = cluster
            .view
            .regions
            .containing(bound)
            .filter(|it| it.region.start != *bound)
        {
            missing
                .entry(known.region.id)
                .or_default()
                .push(bound.clone());
        }
    }
    let mut memory = PendingMemory::new(cluster, planned);
    let mut decisions = missing.into_iter().filter_map(|(id, mut keys)| {
        let known = &cluster.view.regions[&id];
        // A dead store must not delay a rule, so the region need not be settled.
        let is_ready = super::check_available(cluster.view, id).is_ok()
            && planned.iter().all(|it| it.region != id)
            && !cluster.lacks_majority(known)
            && cluster.first_damaged(known).is_none();
        keys.truncate(SPLIT_KEYS_MAX);
        let (region, bytes) = (&known.region, split_bytes(&keys));
        if !is_ready
            || memory
                .check_split(region, bytes, Purpose::Required)
                .is_err()
        {
            return None;
        }
        memory.add_split(region, bytes);
        Some(Decision {
            region: id,
            epoch: known.region.epoch,
            reason: Reason::new(
                Rule::RuleBounds,
                Fact::list([("bounds", keys.len() as u64)]),
            ),
            action: Action::Split { keys },
        })
    });
    collect_decisions(cluster, Rule::RuleBounds, SPLITS_MAX, room, || {
        decisions.next()
    })
}
