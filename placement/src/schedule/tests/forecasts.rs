//! Forecasts that start from an unsettled cluster.

use super::*;

/// Returns the predicted number of moves to a new store, after `disturb` was applied to every region.
fn moves(disturb: impl Fn(&mut World, u64)) -> u64 {
    let mut world = World::new(4, 3);
    for id in 1..=20 {
        world.region(id, &[1, 2, 3]);
        disturb(&mut world, id);
    }
    let mut simulation = Simulation {
        view: world.view,
        settings: world.settings,
        now: NOW,
        speed: MoveSpeed(None),
        next_id: world.next_peer,
        begun: Vec::new(),
    };
    assert!(!simulation.run(|| false), "an abandoned forecast ends");
    assert_eq!(simulation.move_count(), 0);
    assert!(simulation.run(|| true));
    simulation.move_count()
}

fn lag(world: &mut World, id: u64) {
    world.known(id).pending.insert(PeerId(id * 100 + 3));
}

#[test]
fn a_transient_lag_or_election_does_not_change_a_forecast() {
    assert_eq!(moves(|_, _| ()), 14);
    assert_eq!(moves(lag), 14);
    assert_eq!(moves(|world, id| world.known(id).leader = None), 14);
}

#[test]
fn a_silent_store_is_not_expected_to_catch_up() {
    let silent = |world: &mut World, id| {
        lag(world, id);
        world.silent_for(3, 10);
    };
    assert_eq!(moves(silent), 0);
}
