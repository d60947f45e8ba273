//! What `EXEC` carries out region by region, if the store was started with `--resp-multi by-region`.

use tinykv_client::{Error, RawClient, TransactError};
use tinykv_command::transaction::{Change, Step, Transacted, Transaction};

use super::reply::Reply;
use super::transact::{Scope, hand_over, told, too_long};

/// Takes steps in as few parts as regions allow, each of them as one, one after the other.
pub(super) async fn carry_out(client: &RawClient, steps: Vec<Step>) -> Result<Transacted, Reply> {
    let mut outcomes = vec![None; steps.len()];
    let mut taken = 0;
    // The next part is last.
    let mut parts = vec![in_order(&steps)];
    while let Some(mut part) = parts.pop() {
        let steps = part.iter().map(|at| steps[*at].clone()).collect();
        let expected = Vec::new();
        match hand_over(client, Transaction { expected, steps }, Scope::OneRegion).await {
            Ok(Transacted::Done(found)) => {
                taken += part.len();
                for (at, outcome) in part.into_iter().zip(found) {
                    outcomes[at] = Some(outcome);
                }
            }
            Err(TransactError::Apart(_)) if part.len() > 1 => {
                let behind = part.split_off(part.len() / 2);
                parts.extend([behind, part]);
            }
            Ok(Transacted::TooLong | Transacted::Unexpected) => {
                return Err(refused(taken, too_long()));
            }
            Err(error @ TransactError::Call(Error::Undetermined { .. })) => {
                return Err(told(error));
            }
            Err(error) => return Err(refused(taken, told(error))),
        }
    }
    Ok(Transacted::Done(outcomes.into_iter().flatten().collect()))
}

/// The places of the steps in the order in which they are taken: by key, so that those of a region follow
/// each other. Steps on different keys do not depend on each other, unless one copies.
fn in_order(steps: &[Step]) -> Vec<usize> {
    let mut places: Vec<usize> = (0..steps.len()).collect();
    let copies = |step: &Step| matches!(step.change, Change::Copy { .. });
    if !steps.iter().any(copies) {
        places.sort_by_key(|at| &steps[*at].key);
    }
    places
}

/// A refusal after so many steps were taken.
fn refused(taken: usize, refusal: Reply) -> Reply {
    match refusal {
        Reply::Error(text) if taken > 0 => Reply::Error(format!(
            "PARTIAL {taken} steps of the transaction were taken, the others were not: {text}"
        )),
        refusal => refusal,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use tinykv_command::transaction::When;

    fn step(key: &'static str, change: Change) -> Step {
        Step {
            key: Bytes::from(key),
            when: When::Always,
            change,
            tells_payload: false,
        }
    }

    #[test]
    fn steps_are_taken_by_key_and_each_key_in_its_order() {
        let mut steps = ["b", "a", "b", "c", "a"].map(|key| step(key, Change::Read));
        assert_eq!(in_order(&steps), [1, 4, 0, 2, 3]);
        steps[2].change = Change::Copy {
            to: Bytes::from("a"),
            replaces: true,
            moves: false,
        };
        assert_eq!(in_order(&steps), [0, 1, 2, 3, 4]);
    }

    #[test]
    fn a_refusal_tells_what_was_done_before() {
        let refusal = || Reply::error("no");
        assert_eq!(refused(0, refusal()), refusal());
        let Reply::Error(text) = refused(2, refusal()) else {
            panic!("an error");
        };
        assert!(text.starts_with("PARTIAL 2 steps of"), "{text}");
    }
}
