//! Sends operations on keys in any regions as one transaction, as Redis's `EXEC` does.

use bytes::Bytes;
use tinykv_checker::{Action, Outcome};
use tinykv_command::steps::{Change, NextExpiry, Step, StepList, StepsOutcome, When};

pub(super) fn steps(actions: &[(String, Action)]) -> StepList {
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
    StepList { expected, steps }
}

pub(super) fn outcomes(actions: &[(String, Action)], answer: StepsOutcome) -> Vec<Outcome> {
    let StepsOutcome::Done(steps) = answer else {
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
