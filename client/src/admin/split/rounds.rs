//! Divides the keys of a split among the operators of one round.

use std::collections::BTreeSet;

use bytes::Bytes;
use tinykv_keys::SPLIT_KEYS_MAX;

/// Maximum size of one operator's keys. Its order carries them once, and the report of the split twice.
const OPERATOR_BYTES_MAX: usize = 1 << 20;

/// The keys at which one operator splits a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Batch {
    /// The start and the end of the region.
    pub(super) bounds: [Bytes; 2],
    /// At least one key, in order.
    pub(super) keys: Vec<Bytes>,
}

/// Returns one batch for each region that contains keys. Of too many keys, it takes evenly spaced
/// ones, so that the next round can split all parts at the same time.
pub(super) fn plan_round(keys: &BTreeSet<Bytes>, regions: &[[Bytes; 2]]) -> Vec<Batch> {
    let position = |key: &Bytes| regions.partition_point(|[start, _]| start <= key);
    let batch = |all: &[&Bytes]| {
        // Leave parts that later operators can each split at their maximum number of keys.
        let longest = all.iter().map(|key| key.len()).fold(1, usize::max);
        let keys_max = (OPERATOR_BYTES_MAX / longest).clamp(1, SPLIT_KEYS_MAX);
        let mut parts = all.len() + 1;
        while parts > keys_max + 1 {
            parts = parts.div_ceil(keys_max + 1);
        }
        let count = parts - 1;
        let keys = (1..=count).map(|at| all[at * (all.len() + 1) / (count + 1) - 1].clone());
        let region = regions.get(position(all[0]).saturating_sub(1));
        Batch {
            bounds: region.cloned().unwrap_or_default(),
            keys: keys.collect(),
        }
    };
    let keys = Vec::from_iter(keys);
    let groups = keys.chunk_by(|one, next| position(one) == position(next));
    groups.map(batch).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operator_has_fewer_keys_if_they_are_long() {
        for count in [16, 17, 64] {
            let keys = (0..count).map(|it| Bytes::from(vec![it; tinykv_keys::KEY_BYTES_MAX]));
            let batches = plan_round(&keys.collect(), &[Default::default()]);
            let bytes: usize = batches[0].keys.iter().map(Bytes::len).sum();
            assert!(
                (1..=OPERATOR_BYTES_MAX).contains(&bytes),
                "{count}: {bytes}"
            );
        }
    }

    #[test]
    fn each_key_is_split_at_once_inside_its_region_by_few_operators() {
        for (count, rounds_max) in [
            (1, 1),
            (64, 1),
            (65, 2),
            (4_000, 2),
            (10_000, 3),
            (crate::admin::CUTS_MAX, 3),
        ] {
            let keys = (0..count).map(|it| Bytes::from(format!("k{it}")));
            let (mut left, mut rounds, mut operators) = (BTreeSet::from_iter(keys), 0, 0);
            let mut starts = BTreeSet::from([Bytes::new(), "k5-".into()]);
            while !left.is_empty() {
                let ends = starts.iter().skip(1).cloned().chain([Bytes::new()]);
                let regions = Vec::from_iter(starts.iter().cloned().zip(ends).map(Into::into));
                for Batch { bounds, keys } in plan_round(&left, &regions) {
                    assert!(keys.len() <= SPLIT_KEYS_MAX && keys.is_sorted());
                    operators += 1;
                    let inside = tinykv_keys::Bounds::new(&bounds[0], &bounds[1]);
                    for key in keys {
                        assert!(inside.contains(&key) && left.remove(&key), "{key:?}");
                        starts.insert(key);
                    }
                }
                rounds += 1;
            }
            assert!(rounds <= rounds_max, "{count} keys took {rounds} rounds");
            let operators_max = 4 + count / (SPLIT_KEYS_MAX - 4);
            assert!(
                operators <= operators_max,
                "{count} keys took {operators} operators"
            );
        }
    }
}
