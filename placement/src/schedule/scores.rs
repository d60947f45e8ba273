//! The regions or leaders of each store before and after a decision, as the rules count them.

use tinykv_raft::GroupId;
use tinykv_replica::StoreId;

use super::ClusterModel;
use super::Step;
use super::store_loads::StoreLoads;

/// Maximum number of uninvolved stores in the record of a decision. The emptiest are kept.
pub(super) const LISTED_STORES_MAX: usize = 32;

/// The counts of each store before and after a decision. Running operators count as completed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scores {
    /// The counted quantity: `regions` or `leaders`.
    pub measure: &'static str,
    /// Each store with its count before and after.
    pub stores: Vec<(StoreId, u32, u32)>,
}

impl Scores {
    pub(crate) fn new(view: &ClusterModel, region: GroupId, steps: &[Step]) -> Scores {
        let of_leaders = matches!(steps, [Step::TransferLeader { .. }]);
        let foresee = if of_leaders {
            StoreLoads::apply_leader_steps
        } else {
            StoreLoads::apply_peer_steps
        };
        let counts = view
            .store_counts()
            .into_iter()
            .map(|(id, it)| (id, if of_leaders { it.leaders } else { it.regions }));
        let stores = |region| {
            view.regions
                .get(&region)
                .into_iter()
                .flat_map(|it| it.voters())
                .map(|it| it.store)
        };
        let peers = view
            .regions
            .get(&region)
            .into_iter()
            .flat_map(|it| &it.region.peers);
        let involved = Vec::from_iter(
            peers
                .map(|it| it.store)
                .chain(steps.iter().filter_map(Step::learner_store)),
        );
        let mut counts = Vec::from_iter(counts);
        let listed = involved.len() + LISTED_STORES_MAX;
        if counts.len() > listed {
            counts.select_nth_unstable_by_key(listed, |(id, count)| {
                (!involved.contains(id), *count, *id)
            });
        }
        let mut scales = StoreLoads {
            counts: counts.into_iter().take(listed).collect(),
            excluded: Vec::new(),
        };
        view.operators
            .iter()
            .for_each(|(id, it)| foresee(&mut scales, view, *id, it.remaining_steps()));
        let before = scales.counts.clone();
        foresee(&mut scales, view, region, steps);

        match steps.last() {
            Some(Step::Merge(merge)) => stores(merge.target).for_each(|store| scales.remove(store)),
            Some(Step::Split { keys, .. }) => (0..keys.len().max(1))
                .flat_map(|_| stores(region))
                .for_each(|store| scales.add(store)),
            _ => {}
        }
        Scores {
            measure: if of_leaders { "leaders" } else { "regions" },
            stores: before
                .into_iter()
                .map(|(id, before)| (id, before, scales.counts[&id]))
                .collect(),
        }
    }
}
