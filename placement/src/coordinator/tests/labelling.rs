//! Stores that get their labels one by one.

use super::*;
use crate::view::LABELLING_PAUSE;

impl World {
    fn label(&mut self, store: u64, host: &str) {
        let command = Command::SetLabels {
            store: StoreId(store),
            labels: BTreeMap::from([("host".to_owned(), host.to_owned())]),
        };
        assert_eq!(self.state.apply(command, &mut Vec::new()), Reply::Done);
        self.coordinator.sync_view(&self.state);
    }

    fn planned_rules(&mut self) -> Vec<Rule> {
        self.plan().iter().map(|it| it.reason.rule).collect()
    }
}

#[test]
fn labelling_stores_one_by_one_moves_no_replica() {
    let mut world = scattering::four_stores();
    for (store, host) in [(1_003, "h4"), (1_000, "h1"), (1_001, "h2"), (1_002, "h3")] {
        world.label(store, host);
        assert_eq!(world.planned_rules(), [], "after {host}");
    }
    world.label(1_002, "h2");
    assert_eq!(
        world.planned_rules(),
        [Rule::BadIsolation],
        "all have labels"
    );
}

#[test]
fn replicas_move_apart_in_the_end_if_some_stores_get_no_labels() {
    let mut world = scattering::four_stores();
    world.label(1_003, "h4");
    for _ in 1..LABELLING_PAUSE.as_secs() - 60 {
        assert_eq!(world.planned_rules(), []);
    }
    let later = Vec::from_iter((0..60).flat_map(|_| world.planned_rules()));
    assert!(later.contains(&Rule::BadIsolation), "{later:?}");
}
