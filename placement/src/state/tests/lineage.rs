//! Older copies of the state, and the marks of stores (M16).

use proptest::prelude::*;
use tinykv_proto::pdpb::StateMark;

use super::*;

fn current() -> State {
    State {
        cluster_version: 8,
        ..bootstrapped()
    }
}

fn mark(state: &State) -> StateMark {
    StateMark {
        generation: state.generation(),
        revision: state.revision(),
        leadership: state.leadership(),
        timestamp_bound_ms: state.timestamp_bound_ms(),
    }
}

/// Begins a leadership for each `true`, and reserves ids for each `false`. Returns the marks on the way.
fn advance(state: &mut State, steps: &[bool], history: u64) -> Vec<StateMark> {
    let marks = steps.iter().map(|is_leadership| {
        let command = match is_leadership {
            true => Command::BeginLeadership {
                number: history + state.revision(),
                bound_ms: 0,
            },
            false => Command::ReserveIds { count: 1 },
        };
        apply(state, command);
        mark(state)
    });
    marks.collect()
}

proptest! {
    #[test]
    fn a_restored_state_accepts_exactly_the_marks_of_its_own_history(
        [shared, lost, later] in prop::array::uniform3(prop::collection::vec(any::<bool>(), 0..20)),
    ) {
        let mut restored = current();
        let mut own = advance(&mut restored, &shared, 1_000);
        let foreign = advance(&mut restored.clone(), &lost, 2_000);
        for step in [true].iter().chain(&later) {
            for mark in &foreign {
                prop_assert_eq!(restored.check_mark(mark, true), Err(Obsolescence::OldCopy));
            }
            let lagging = restored.clone();
            own.extend(advance(&mut restored, &[*step], 3_000));
            for mark in &own {
                prop_assert_eq!(restored.check_mark(mark, true), Ok(()));
                prop_assert_eq!(lagging.check_mark(mark, false), Ok(()));
            }
        }
    }
}

#[test]
fn a_store_that_has_missed_many_leaderships_is_accepted() {
    let mut state = current();
    for mark in advance(&mut state, &[true; 200], 1_000) {
        assert_eq!(state.check_mark(&mark, true), Ok(()));
    }
}

#[test]
fn a_higher_timestamp_bound_shows_an_older_copy_at_the_same_revision() {
    let mut copy = current();
    advance(&mut copy, &[true], 1_000);
    let mut state = copy.clone();
    apply(&mut state, Command::RaiseTimestampBound { bound_ms: 5 });
    assert_eq!(
        copy.check_mark(&mark(&state), true),
        Err(Obsolescence::OldCopy)
    );
}
