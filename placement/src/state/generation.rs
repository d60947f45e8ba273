//! Generations of the placement group. The first is 0, and each rebuild begins a later one.
//!
//! Every generation has its own range of ids and revisions. A rebuild therefore need not know how
//! far the lost group had counted (M13).

use std::cmp::Reverse;
use std::sync::Arc;

use tinykv_access::Policy;
use tinykv_raft::PeerId;
use tinykv_replica::{Region, StoreId};

use super::{MemberRecord, RowChange, State};
use crate::timestamps::Timestamp;

/// The size of each generation's range. JSON's numbers hold the ids of 9,000 generations exactly.
const IDS_PER_GENERATION: u64 = 1_000_000_000_000;

/// The differences between the last known state and the first state of a new generation.
#[derive(Debug)]
pub(crate) struct Successor {
    pub(crate) generation: u64,
    /// An upper bound on the timestamps of all earlier generations.
    pub(crate) timestamp_bound_ms: u64,
    /// The newest known policy.
    pub(crate) policy: Policy,
    /// Stores that have replicas, but neither a record nor a process that could register.
    pub(crate) unknown_stores: Vec<StoreId>,
}

/// Returns the generation that allocates `id`.
pub(super) fn of_id(id: u64) -> u64 {
    id / IDS_PER_GENERATION
}

impl State {
    /// Returns the generation of the group that has this state.
    pub fn generation(&self) -> u64 {
        of_id(self.next_id)
    }

    /// Adds the newest description of each range to the routes.
    pub(crate) fn adopt_routes(&mut self, mut regions: Vec<Region>) {
        regions.sort_by_key(|it| Reverse((it.epoch.version, it.epoch.conf_ver)));
        for region in regions {
            if self.routes.check(&region).is_ok() {
                self.routes.insert(region);
            }
        }
    }

    /// Begins a new generation. Each member is removed, and invited under a new id. Rows that are not
    /// changed here carry over.
    pub(crate) fn begin_generation(&mut self, successor: Successor) {
        assert!(
            successor.generation > self.generation(),
            "generation {} is not new",
            successor.generation
        );
        let first = successor.generation * IDS_PER_GENERATION;
        (self.next_id, self.revision) = (first, first);
        // An absent store may have a later revision of the policy, and would otherwise keep it.
        self.policy = Arc::new(Policy {
            revision: first,
            ..successor.policy
        });
        let mut changes = vec![RowChange::put_policy(&self.policy)];

        for (old, member) in std::mem::take(&mut self.members) {
            changes.push(RowChange::put_removed_member(&member));
            self.removed_members.insert(old, member.clone());
            let id = PeerId(self.next_id);
            self.next_id += 1;
            let invited = MemberRecord::invited(id, member.name, member.url);
            changes.extend([
                RowChange::delete_member(old),
                RowChange::put_member(&invited),
            ]);
            self.members.insert(id, invited);
        }
        for store in successor.unknown_stores {
            self.forgotten.insert(store);
            changes.push(RowChange::put_forgotten(store));
        }

        // The lost group may have raised the safe point this far after the last copy.
        self.timestamp_bound_ms = self.timestamp_bound_ms.max(successor.timestamp_bound_ms);
        let physical_ms = self
            .timestamp_bound_ms
            .saturating_sub(self.settings.gc_life_ms);
        let safe_point = Timestamp {
            physical_ms,
            logical: 0,
        }
        .version();
        self.raise_safe_point(safe_point, self.timestamp_bound_ms, &mut changes);

        changes.push(self.cluster_row());
        self.track_rows(&changes);
    }
}
