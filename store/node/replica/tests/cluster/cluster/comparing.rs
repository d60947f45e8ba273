//! Consistency checks: all replicas that apply a check have the same state at that entry.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_raft::GroupId;
use tinykv_replica::{
    AdminAction, AdminCommand, AdminRequest, ChecksumRequest, Event, MergeState, Region,
};

use super::Cluster;
use crate::store::Checked;

/// Simulated milliseconds between the checks of one group.
const INTERVAL_MS: u64 = 700;
/// The offset between the checks of different groups.
const APART_MS: u64 = 100;

impl Cluster {
    pub(super) fn order_checks(&mut self) {
        if !self.now.is_multiple_of(APART_MS) {
            return;
        }
        let turn = |group: &GroupId| (self.now + group.0 * APART_MS).is_multiple_of(INTERVAL_MS);
        let groups: Vec<GroupId> = self.groups().into_iter().filter(turn).collect();
        for group in groups {
            let (Some(leader), Some(state)) = (self.leader_store(group), self.newest(group)) else {
                continue;
            };
            let store = &mut self.stores[leader as usize - 1];
            let command = AdminCommand::Check { id: self.now };
            store.inbox.push(Event::Admin(AdminRequest {
                group,
                action: AdminAction::Command {
                    epoch: state.region.epoch,
                    command,
                },
                deadline: store.clock(self.now) + Duration::from_secs(1),
                waiter: None,
            }));
        }
    }

    /// Compares the replicas' checked states, including those of checks replayed after a crash.
    pub(super) fn compare(&mut self) {
        let mut seen: BTreeMap<(GroupId, u64), &Checked> = BTreeMap::new();
        for store in &self.stores {
            for checked in &store.checks {
                let Checked { check, data } = checked;
                let first = *seen.entry((check.group, check.id)).or_insert(checked);
                let what = format!("check {} of {} on {}", check.id, check.group, store.id);
                assert_eq!(first.check.entry, check.entry, "{what}");
                assert_eq!(shared(&first.check), shared(check), "{what}");
                assert_eq!(&first.data, data, "{what} (F3)");
                self.stats.compared += usize::from(!std::ptr::eq(first, checked));
            }
        }
    }
}

/// Returns the state that replicas must share. The machine's data is excluded, because after a
/// restart [`crate::lists::Lists`] continues counting from the last value that it stored.
fn shared(check: &ChecksumRequest) -> (&Region, bool, &MergeState) {
    let state = &check.state;
    (&state.region, state.open, &state.merges)
}
