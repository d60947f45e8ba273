//! Executes `EXEC` region by region, for stores started with `--resp-multi by-region`.

use tinykv_client::{Error, RawClient, Scope, StepsError};
use tinykv_command::steps::{Change, Step, StepList, StepsOutcome};
use tinykv_types::reply::Reply;

use super::transact::too_long_error;
use crate::cluster::refusal::from_steps_error;

/// Executes the steps in as few parts as the region boundaries allow. The parts run sequentially,
/// and each is atomic.
pub(super) async fn execute(client: &RawClient, steps: Vec<Step>) -> Result<StepsOutcome, Reply> {
    let mut outcomes = vec![None; steps.len()];
    let mut taken = 0;
    // A stack: the last part runs next.
    let mut parts = vec![execution_order(&steps)];
    while let Some(mut part) = parts.pop() {
        let steps = part.iter().map(|at| steps[*at].clone()).collect();
        let expected = Vec::new();
        match client
            .steps(StepList { expected, steps }, Scope::OneRegion)
            .await
        {
            Ok(StepsOutcome::Done(found)) => {
                taken += part.len();
                for (at, outcome) in part.into_iter().zip(found) {
                    outcomes[at] = Some(outcome);
                }
            }
            Err(StepsError::Apart(_)) if part.len() > 1 => {
                let behind = part.split_off(part.len() / 2);
                parts.extend([behind, part]);
            }
            Ok(StepsOutcome::TooLong | StepsOutcome::Unexpected) => {
                return Err(partial_error(taken, too_long_error()));
            }
            Err(error @ StepsError::Call(Error::Undetermined { .. })) => {
                return Err(from_steps_error(error));
            }
            Err(error) => return Err(partial_error(taken, from_steps_error(error))),
        }
    }
    Ok(StepsOutcome::Done(outcomes.into_iter().flatten().collect()))
}

/// Returns the indexes of the steps in execution order. Steps are sorted by key, so that those of
/// one region are adjacent. If any step is a copy, the original order is kept, because only copies
/// make steps on different keys depend on each other.
fn execution_order(steps: &[Step]) -> Vec<usize> {
    let mut places: Vec<usize> = (0..steps.len()).collect();
    let copies = |step: &Step| matches!(step.change, Change::Copy { .. });
    if !steps.iter().any(copies) {
        places.sort_by_key(|at| &steps[*at].key);
    }
    places
}

/// Turns an error into a `PARTIAL` error if any steps were already executed.
fn partial_error(taken: usize, refusal: Reply) -> Reply {
    match refusal.error_text() {
        Some(text) if taken > 0 => Reply::coded_error(format!(
            "PARTIAL {taken} steps of the transaction were taken, the others were not: {text}"
        )),
        _ => refusal,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use tinykv_command::steps::When;

    fn step(key: &'static str, change: Change) -> Step {
        Step {
            key: Bytes::from(key),
            when: When::Always,
            change,
            returns_payload: false,
        }
    }

    #[test]
    fn steps_are_stably_sorted_by_key_unless_they_include_a_copy() {
        let mut steps = ["b", "a", "b", "c", "a"].map(|key| step(key, Change::Read));
        assert_eq!(execution_order(&steps), [1, 4, 0, 2, 3]);
        steps[2].change = Change::Copy {
            to: Bytes::from("a"),
            replaces: true,
            moves: false,
        };
        assert_eq!(execution_order(&steps), [0, 1, 2, 3, 4]);
    }

    #[test]
    fn an_error_after_executed_steps_is_reported_as_partial() {
        let refusal = || Reply::error("no");
        assert_eq!(partial_error(0, refusal()), refusal());
        let reply = partial_error(2, refusal());
        let Some(text) = reply.error_text() else {
            panic!("an error");
        };
        assert!(text.starts_with("PARTIAL 2 steps of"), "{text}");
    }
}
