//! Sends operations on keys in any regions as one transaction, as Redis's `EXEC` does.

use bytes::Bytes;
use tinykv_checker::{Action, Outcome};
use tinykv_command::steps::{Change, NextExpiry, Step, StepList, StepsOutcome, When};
use tinykv_proto::store::RawWriteRequest;

pub(super) fn request(actions: &[(String, Action)]) -> RawWriteRequest {
    let step = |(key, action): &(String, Action)| {
        let put = |value: &String| Change::Put {
            payload: value.clone().into(),
            expiry: NextExpiry::Never,
        };
        let (when, change) = match action {
            Action::Get => (When::Always, Change::Read),
            Action::Put(value) => (When::Always, put(value)),
            Action::Delete => (When::Always, Change::Remove),
            Action::CompareAndSwap { expected, new } => {
                let expected = expected.clone().map(Bytes::from);
                (expected.map_or(When::IfAbsent, When::IfIs), put(new))
            }
            Action::Append(it) => (
                When::Always,
                Change::Append {
                    suffix: it.clone().into(),
                },
            ),
            Action::Increment(delta) => (When::Always, Change::Add { delta: *delta }),
        };
        let returns_payload = matches!(action, Action::Get | Action::CompareAndSwap { .. });
        Step {
            key: key.clone().into(),
            when,
            change,
            returns_payload,
        }
    };
    let (expected, steps) = (Vec::new(), actions.iter().map(step).collect());
    RawWriteRequest {
        command: StepList { expected, steps }.encode(),
        ..RawWriteRequest::default()
    }
}

pub(super) fn outcomes(actions: &[(String, Action)], answer: &Bytes) -> Vec<Outcome> {
    // The store has not learned the cluster version yet.
    if answer.is_empty() {
        return vec![Outcome::DefinitelyNot; actions.len()];
    }
    let Ok(StepsOutcome::Done(steps)) = StepsOutcome::decode(answer) else {
        panic!("{actions:?} are answered by {answer:?}");
    };
    let outcomes = actions.iter().zip(steps).map(|((_, action), step)| {
        let step = step.expect("each key has values of one kind");
        let previous = step.previous.map(|it| super::task::text(&it.payload));
        match action {
            Action::Get => Outcome::Found(previous),
            Action::Put(_) | Action::Delete => Outcome::Done,
            Action::CompareAndSwap { .. } => Outcome::Swapped {
                swapped: step.done,
                previous,
            },
            Action::Append(_) => Outcome::Appended(step.number.unsigned_abs()),
            Action::Increment(_) => Outcome::Sum(step.number),
        }
    });
    outcomes.collect()
}
