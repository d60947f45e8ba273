//! Passes a shard's groups to other shards: new children to their homes, and busy groups to shards
//! with less work.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::Duration;

use tinykv_raft::GroupId;
use tinykv_replica::{Shard, StateMachine, plan_moves};

use crate::threads::shards::Shards;
use crate::threads::waiters::Waiters;

/// The time over which loads are measured.
const PERIOD: Duration = Duration::from_secs(1);

/// Number of consecutive periods for which a shard must have too much work. By then the other shards
/// have measured the groups that they received.
const PERIODS_MIN: u32 = 2;

/// The moves that one shard has yet to make. It belongs to that shard's thread.
pub(crate) struct Balancer {
    /// Groups that are on this shard only because their parent was.
    children: BTreeSet<GroupId>,
    measured_at: Duration,
    /// Consecutive periods in which the shard had too much work.
    overloaded: u32,
}

impl Balancer {
    pub(crate) fn new(children: BTreeSet<GroupId>, now: Duration) -> Balancer {
        Balancer {
            children,
            measured_at: now,
            overloaded: 0,
        }
    }

    /// Records a child that a split has created away from its home.
    pub(crate) fn on_child(&mut self, group: GroupId) {
        self.children.insert(group);
    }

    /// Moves the groups that should leave shard `own`, as far as they can now. Called at each tick.
    pub(crate) fn on_tick<S: StateMachine>(
        &mut self,
        shards: &Shards<S>,
        own: usize,
        shard: &mut Shard<S>,
        waiters: &mut Waiters<S::Reply>,
        now: Duration,
    ) {
        self.children.retain(|group| {
            let home = shards.shard_map().home(*group);
            shard.peer(*group).is_some() && !shards.hand_over(*group, own, home, shard, waiters)
        });
        let elapsed = now.saturating_sub(self.measured_at);
        if elapsed < PERIOD || shards.health().len() == 1 {
            return;
        }
        self.measured_at = now;
        let per_second = |(group, events)| (group, (events as f64 / elapsed.as_secs_f64()) as u64);
        let groups: BTreeMap<GroupId, u64> =
            shard.take_loads().into_iter().map(per_second).collect();
        let health = shards.health();
        let mut loads: Vec<u64> = health
            .iter()
            .map(|it| it.load.load(Ordering::Relaxed))
            .collect();
        loads[own] = groups.values().sum();
        health[own].load.store(loads[own], Ordering::Relaxed);
        let moves = plan_moves(groups.clone().into_iter().collect(), loads, own);
        self.overloaded = if moves.is_empty() {
            0
        } else {
            self.overloaded + 1
        };
        if self.overloaded < PERIODS_MIN {
            return;
        }
        for (group, to) in moves {
            if shards.hand_over(group, own, to, shard, waiters) {
                tracing::debug!(%group, from = own, to, "moved a busy group to another shard");
                health[to].load.fetch_add(groups[&group], Ordering::Relaxed);
                self.children.remove(&group);
                self.overloaded = 0;
            }
        }
    }
}
