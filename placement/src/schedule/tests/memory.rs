//! Stores whose regions fill their share of the memory.

use tinykv_env::Prng;
use tinykv_process::memory::region_bytes;

use super::*;
use crate::view::Purpose;

/// The length of both boundaries of a region of [`World`].
const BOUNDARY_BYTES: usize = 16;

impl World {
    /// Gives the stores memory for these numbers of regions.
    fn set_memory(&mut self, regions: &[u64]) {
        for (id, count) in (1..).zip(regions) {
            let bytes = count * region_bytes(BOUNDARY_BYTES);
            self.stats(id, |it| it.region_memory_bytes_max = bytes);
        }
    }

    fn decided(&self, id: u64, request: &ManualRequest) -> Result<Decision, String> {
        decide(&self.view, &self.settings, GroupId(id), request, NOW).map_err(|it| it.to_string())
    }

    fn permit(&mut self, id: u64, keys: &[Bytes], purpose: Purpose, now: Duration) -> bool {
        let region = self.view.regions[&GroupId(id)].region.clone();
        let permitted = self
            .view
            .permit_split(&region, keys, purpose, &self.settings, now);
        permitted.is_ok()
    }

    fn repair_obstacle(&self) -> String {
        Cluster::new(&self.view, &self.settings, NOW).repair_obstacle()
    }
}

/// Returns five stores, of which the first three have `count` regions.
fn with_regions(count: u64, memory: [u64; 5]) -> World {
    let mut world = World::new(5, 3);
    for id in 1..=count {
        world.region(id, &[1, 2, 3]);
    }
    world.set_memory(&memory);
    world
}

/// Returns `count` keys inside region `id`, of at least `length` bytes.
fn keys_in(id: u64, count: u8, length: usize) -> Vec<Bytes> {
    let key = |at| {
        let mut key = [&id.to_be_bytes()[..], &[at]].concat();
        key.resize(length.max(key.len()), 0);
        Bytes::from(key)
    };
    (0..count).map(key).collect()
}

fn split(id: u64, count: u8, length: usize) -> ManualRequest {
    ManualRequest::Split {
        keys: keys_in(id, count, length),
    }
}

#[test]
fn a_split_needs_memory_on_each_store_for_its_parts_and_their_boundaries() {
    let world = with_regions(10, [1_000, 1_000, 32, 0, 0]);
    assert!(world.decided(1, &split(1, 17, 0)).is_ok());
    assert_eq!(
        world.decided(1, &split(1, 19, 0)).expect_err("too many"),
        "store 3 has too little memory for more regions (needed: 307 KiB, left: 290 KiB): raise its \
         --memory, add a store, or merge regions"
    );
    assert!(world.decided(1, &split(1, 1, 60_000)).is_err());
}

#[test]
fn a_growing_region_splits_after_requests_have_filled_its_stores() {
    let mut world = with_regions(28, [32; 5]);
    let key = |id| keys_in(id, 1, 0);
    assert!(world.decided(1, &split(1, 1, 0)).is_err());
    assert!(!world.permit(1, &key(1), Purpose::Balance, NOW));
    let permitted = (1..=10).filter(|id| world.permit(*id, &key(*id), Purpose::Required, NOW));
    assert_eq!(permitted.count(), 3);
    assert!(
        world.permit(1, &key(1), Purpose::Required, NOW),
        "a repeated attempt counts once"
    );
    let later = NOW + Duration::from_secs(31);
    assert!(
        world.permit(9, &key(9), Purpose::Required, later),
        "splits that never happened stop counting"
    );
}

#[test]
fn a_repair_takes_a_store_with_memory_or_names_the_obstacle() {
    let mut world = with_regions(3, [100, 100, 100, 1, 2]);
    world.silent_for(3, 1_000);
    assert_eq!(world.repair_obstacle(), "");
    let mut targets = Vec::from_iter(world.plan().into_iter().filter_map(|it| match it.action {
        Action::ReplaceReplica { to, .. } => Some(to.0),
        _ => None,
    }));
    targets.sort_unstable();
    assert_eq!(targets, [4, 5, 5]);

    world.set_memory(&[100, 100, 100, 1, 1]);
    assert_eq!(
        world.repair_obstacle(),
        "no allowed store has enough --memory for 1 of the new replicas"
    );
    for decision in world.plan() {
        if matches!(decision.action, Action::ReplaceReplica { .. }) {
            world.begin(decision);
        }
    }
    assert_eq!(world.repairs(), [""; 0], "running operators count");
    let request = ManualRequest::AddPeer { to: StoreId(4) };
    let refusal = world.decided(3, &request).expect_err("no memory");
    assert!(refusal.contains("raise its --memory"), "{refusal}");
}

#[test]
fn stores_with_too_many_regions_still_merge_them() {
    let mut world = World::new(4, 3);
    world.settings.merge_limit = 8;
    world.region(1, &[1, 2, 3]);
    world.region(2, &[2, 3, 4]);
    world.set_memory(&[1; 4]);
    assert_eq!(world.repairs(), ["1: merge into 2 (merge-small)"]);
    let request = ManualRequest::Merge { target: GroupId(2) };
    assert!(world.decided(1, &request).is_ok());
}

#[test]
fn concurrent_splits_and_moves_never_exceed_the_memory_of_a_store() {
    let mut counts = [0; 2];
    for seed in 0..100 {
        let mut random = Prng::new(seed);
        let shares = [40, 40, 40, 1, 1].map(|least| least + random.below(least + 20));
        let mut world = with_regions(40, shares);
        // The memory of each store once everything that was accepted has happened.
        let mut promised = [40, 40, 40, 0, 0].map(|it| it * region_bytes(BOUNDARY_BYTES));
        for id in 1..=30 {
            let length = [9, 9, 9, 4_000][random.below(4) as usize];
            let (count, to) = (1 + random.below(3) as u8, 4 + random.below(2));
            let keys = keys_in(id, count, length);
            let request = match random.below(3) {
                0 => Some(ManualRequest::AddPeer { to: StoreId(to) }),
                1 => Some(split(id, count, length)),
                _ => None,
            };
            let is_accepted = match &request {
                Some(request) => {
                    let decided = world.decided(id, request);
                    decided.map(|it| world.begin(it)).is_ok()
                }
                None => world.permit(id, &keys, Purpose::Required, NOW),
            };
            counts[usize::from(is_accepted)] += 1;
            if !is_accepted {
                continue;
            }
            if matches!(request, Some(ManualRequest::AddPeer { .. })) {
                promised[to as usize - 1] += region_bytes(BOUNDARY_BYTES);
            } else {
                for bytes in &mut promised[..3] {
                    *bytes += u64::from(count) * region_bytes(2 * length);
                }
            }
        }
        for decision in world.plan() {
            if let Action::ReplaceReplica { to, .. } = decision.action {
                promised[to.0 as usize - 1] += region_bytes(BOUNDARY_BYTES);
            }
        }
        for (bytes, share) in promised.into_iter().zip(shares) {
            assert!(bytes <= share * region_bytes(BOUNDARY_BYTES), "seed {seed}");
        }
    }
    assert!(counts.iter().all(|it| *it > 300), "{counts:?}");
}
