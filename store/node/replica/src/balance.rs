//! Decides which shard of a store runs a group.
//!
//! A group's id determines its *home*. Stores with equally many shards agree on it, so a message
//! usually arrives at the thread that needs it. Busy groups leave their home if it has far more work
//! than another shard.

use std::cmp::Reverse;

use tinykv_raft::GroupId;

/// Minimum difference of two shards' loads that justifies a move, in events per second.
const LOAD_GAP_MIN: u64 = 200;

/// Maximum number of groups that leave a shard at once.
const MOVES_MAX: usize = 64;

/// Returns the home of a group among `shards` shards. Multiplying by the golden ratio spreads ids
/// evenly, whatever their step.
pub fn home_shard(group: GroupId, shards: usize) -> usize {
    let fraction = group.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
    ((fraction * shards as u64) >> 32) as usize
}

/// Returns the groups that should leave shard `own`, each with its new shard. `groups` holds the
/// loads of that shard's groups, and `loads` those of all shards, in events per second.
pub fn plan_moves(
    mut groups: Vec<(GroupId, u64)>,
    mut loads: Vec<u64>,
    own: usize,
) -> Vec<(GroupId, usize)> {
    groups.sort_unstable_by_key(|(group, load)| (Reverse(*load), *group));
    let mut moves = Vec::new();
    for (group, load) in groups {
        let target = (0..loads.len()).min_by_key(|it| loads[*it]).unwrap_or(own);
        let gap = loads[own] - loads[target];
        if load == 0 || gap < LOAD_GAP_MIN.max(loads[own] / 4) || moves.len() == MOVES_MAX {
            break;
        }
        // A larger group would only move the imbalance, and then come back.
        if load * 3 <= gap * 2 {
            loads[own] -= load;
            loads[target] += load;
            moves.push((group, target));
        }
    }
    moves
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn home_shards_are_balanced_for_every_id_stride() {
        for step in 1..=8 {
            let mut counts = [0; 4];
            for nth in 0..64 {
                counts[home_shard(GroupId(1_000 + nth * step), 4)] += 1;
            }
            assert!(
                counts.iter().all(|it| (12..=20).contains(it)),
                "{step}: {counts:?}"
            );
        }
    }

    #[test]
    fn hot_groups_are_spread_but_a_single_hot_group_stays() {
        let hot = |count| (1..=count).map(|id| (GroupId(id), 5_000)).collect();
        assert_eq!(plan_moves(hot(1), vec![5_000, 0, 0], 0), []);
        assert_eq!(
            plan_moves(hot(3), vec![15_000, 0, 0], 0),
            [(GroupId(1), 1), (GroupId(2), 2)]
        );
    }

    proptest! {
        #[test]
        fn rebalancing_terminates_and_never_raises_the_highest_load(groups in prop::collection::vec((0..3_000_u64, 0..4_usize), 1..80)) {
            let mut groups = groups;
            let loads = |groups: &[(u64, usize)]| -> Vec<u64> {
                (0..4).map(|shard| groups.iter().filter(|it| it.1 == shard).map(|it| it.0).sum()).collect()
            };
            let mut last_move = 0;
            for round in 0..100 {
                let (own, before) = (round % 4, loads(&groups));
                let here = (0..).zip(&groups).filter(|(_, it)| it.1 == own);
                let here = here.map(|(id, it)| (GroupId(id), it.0)).collect();
                for (group, target) in plan_moves(here, before.clone(), own) {
                    groups[group.0 as usize].1 = target;
                    last_move = round;
                }
                prop_assert!(loads(&groups).iter().max() <= before.iter().max());
            }
            prop_assert!(last_move < 96);
        }
    }
}
