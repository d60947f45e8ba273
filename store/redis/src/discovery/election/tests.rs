use proptest::prelude::*;

use super::*;

/// Three stores and the links between them.
struct Cluster {
    stores: [Election; 3],
    is_ready: [bool; 3],
    broken: Vec<(usize, usize)>,
    now: Duration,
}

fn start(number: usize) -> Election {
    let (own, endpoint) = (StoreId(number as u64), Endpoint::parse("[::1]:6380"));
    let mut election = Election::new(own, endpoint.expect("an address"));
    election.on_stores((0..3).map(StoreId).filter(|it| *it != own));
    election
}

impl Cluster {
    fn new() -> Cluster {
        let mut cluster = Cluster {
            stores: [0, 1, 2].map(start),
            is_ready: [true; 3],
            broken: Vec::new(),
            now: Duration::ZERO,
        };
        assert_eq!(cluster.settle(), [Some(0); 3]);
        cluster
    }

    fn probe(&mut self, from: usize, to: usize) {
        let works = !self.broken.contains(&(from.min(to), from.max(to)));
        let report = works.then(|| self.stores[to].report(self.is_ready[to]));
        self.stores[from].on_probe(StoreId(to as u64), report);
        self.stores[from].step(self.is_ready[from], self.now);
    }

    /// Runs four rounds of probes, and returns the primary that each store names.
    fn settle(&mut self) -> [Option<u64>; 3] {
        (0..36).for_each(|turn| self.probe(turn / 3 % 3, turn % 3));
        let stores = self.stores.each_ref();
        stores.map(|it| Some(it.topology()?.choice.store.0))
    }
}

#[test]
fn a_silent_primary_is_replaced_and_does_not_return() {
    let mut cluster = Cluster::new();
    cluster.broken = vec![(0, 1), (0, 2)];
    assert_eq!(cluster.settle()[1..], [Some(1); 2]);
    cluster.broken.clear();
    assert_eq!(cluster.settle(), [Some(1); 3]);
    cluster.stores[0] = start(0);
    assert_eq!(cluster.settle(), [Some(1); 3]);
}

#[test]
fn a_stopping_primary_is_withdrawn_once_the_others_know() {
    let mut cluster = Cluster::new();
    cluster.is_ready[0] = false;
    cluster.probe(1, 0);
    cluster.probe(0, 1);
    assert!(!cluster.stores[0].is_withdrawn());
    assert_eq!(cluster.settle(), [Some(1); 3]);
    assert!(cluster.stores[0].is_withdrawn());
}

#[test]
fn a_broken_link_or_an_isolated_store_keeps_the_primary() {
    let mut cluster = Cluster::new();
    cluster.broken.push((0, 2));
    assert_eq!(cluster.settle(), [Some(0); 3]);
    cluster.broken.push((1, 2));
    assert_eq!(cluster.settle(), [Some(0), Some(0), None]);
    (cluster.is_ready[2], cluster.now) = (false, MINORITY_WAIT);
    assert_eq!(cluster.settle(), [Some(0), Some(0), None]);
    (cluster.is_ready[2], cluster.broken) = (true, Vec::new());
    assert_eq!(cluster.settle(), [Some(0); 3]);
}

#[test]
fn a_minority_that_stays_ready_chooses_a_primary() {
    let mut cluster = Cluster::new();
    cluster.broken = vec![(0, 2), (1, 2)];
    assert_eq!(cluster.settle()[2], None);
    cluster.now = MINORITY_WAIT;
    assert_eq!(cluster.settle()[2], Some(2));
}

proptest! {
    #[test]
    fn connected_stores_agree_on_a_ready_primary_after_any_faults(
        events in prop::collection::vec((0..10, 0..3usize, 0..3usize), 0..80),
    ) {
        let mut cluster = Cluster::new();
        for (kind, a, b) in events {
            match kind {
                0 => cluster.is_ready[a] ^= true,
                1 => cluster.stores[a] = start(a),
                2 => cluster.broken.push((a, b)),
                3 => cluster.now += MINORITY_WAIT,
                _ => cluster.probe(a, b),
            }
        }
        cluster.broken.clear();
        let named = cluster.settle();
        prop_assert_eq!(named, [named[0]; 3]);
        let is_ready = named[0].map(|it| cluster.is_ready[it as usize]);
        prop_assert_eq!(is_ready, cluster.is_ready.contains(&true).then_some(true));
        prop_assert_eq!(cluster.settle(), named);
    }
}
