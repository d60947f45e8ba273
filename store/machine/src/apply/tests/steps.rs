//! Transactions: each step sees what the earlier ones did, and all count or none.

use std::assert_matches;
use std::cmp::Ordering;

use tinykv_command::steps::{
    Change, Expected, ExpiryCondition, NextExpiry, Step, StepError, StepList, StepOutcome,
    StepsOutcome, When,
};

use super::*;

impl Single {
    fn transact(&mut self, now: u64, expected: Vec<Expected>, steps: Vec<Step>) -> StepsOutcome {
        let list = StepList { expected, steps };
        let reply = self.reply(&Command {
            now: PlacementTime(now),
            operation: Operation::Steps(list),
        });
        match reply {
            Reply::Steps(outcome) => outcome,
            other => panic!("{other:?}"),
        }
    }

    fn step(&mut self, now: u64, step: Step) -> Result<StepOutcome, StepError> {
        match self.transact(now, Vec::new(), vec![step]) {
            StepsOutcome::Done(mut outcomes) => outcomes.remove(0),
            other => panic!("{other:?}"),
        }
    }

    /// The value of a key and when it expires.
    fn look(&self, key: &[u8]) -> Option<(String, Option<u64>)> {
        let stored = self.engine.data.get(&plain(key))?;
        let value = StoredValue::decode(stored).expect("written by the machine");
        let text = String::from_utf8_lossy(&value.payload).into_owned();
        Some((text, value.expires_at.map(|at| at.0)))
    }
}

fn step(key: &[u8], change: Change) -> Step {
    Step {
        key: plain(key),
        when: When::Always,
        change,
        returns_payload: true,
    }
}

fn put(key: &[u8], payload: &'static str, expiry: NextExpiry) -> Step {
    let payload = Bytes::from(payload);
    step(key, Change::Put { payload, expiry })
}

fn expire(expiry: NextExpiry, exists: Option<bool>, compares: Option<Ordering>) -> Step {
    let only = ExpiryCondition { exists, compares };
    step(b"k", Change::Expire { expiry, only })
}

fn at(ms: u64) -> NextExpiry {
    NextExpiry::At(PlacementTime(ms))
}

#[test]
fn steps_see_earlier_writes_and_continue_after_an_error() {
    let mut single = Single::open();
    let suffix = Bytes::from_static(b"x");
    let steps = vec![
        put(b"k", "1", NextExpiry::Never),
        step(b"k", Change::Add { delta: 4 }),
        step(b"k", Change::Append { suffix }),
        step(b"k", Change::Add { delta: 1 }),
        step(b"k", Change::Read),
    ];
    let StepsOutcome::Done(outcomes) = single.transact(0, Vec::new(), steps) else {
        panic!("nothing was expected");
    };
    let numbers: Vec<_> = outcomes
        .iter()
        .map(|it| it.as_ref().map(|it| it.number))
        .collect();
    assert_eq!(
        numbers,
        [Ok(0), Ok(5), Ok(2), Err(&StepError::NotAnInteger), Ok(0)]
    );
    assert_eq!(single.look(b"k"), Some(("5x".to_owned(), None)));
}

#[test]
fn no_step_runs_if_an_expected_value_differs() {
    let mut single = Single::open();
    single.transact(10, Vec::new(), vec![put(b"k", "v", NextExpiry::After(5))]);
    let expected = |payload: &'static str, expires_at| Expected {
        key: plain(b"k"),
        value: Some(StoredValue {
            collection: None,
            paged: None,
            expires_at: Some(PlacementTime(expires_at)),
            payload: Bytes::from(payload),
        }),
    };
    let absent = |key| Expected {
        key: plain(key),
        value: None,
    };
    let change = || vec![put(b"l", "new", NextExpiry::Never)];
    for unmet in [expected("w", 15), expected("v", 16), absent(b"k")] {
        let unmet = vec![absent(b"l"), unmet];
        assert_eq!(
            single.transact(11, unmet, change()),
            StepsOutcome::Unexpected
        );
        assert_eq!(single.look(b"l"), None);
    }
    let met = vec![expected("v", 15), absent(b"l")];
    assert_matches!(single.transact(11, met, change()), StepsOutcome::Done(_));
    // An expired value counts as absent.
    let change = vec![step(b"l", Change::Remove)];
    assert_matches!(
        single.transact(15, vec![absent(b"k")], change),
        StepsOutcome::Done(_)
    );
    assert_eq!(single.look(b"l"), None);
}

#[test]
fn an_expected_value_can_ignore_the_expiry() {
    let mut single = Single::open();
    let values = vec![
        put(b"expiring", "v", NextExpiry::After(5)),
        put(b"lasting", "v", NextExpiry::Never),
    ];
    single.transact(10, Vec::new(), values);
    for (now, key, payload, is_met) in [
        (11, &b"expiring"[..], "v", true),
        (11, b"lasting", "v", true),
        (11, b"expiring", "w", false),
        (11, b"missing", "v", false),
        (15, b"expiring", "v", false),
    ] {
        let value = StoredValue::decode(&StoredValue::encode_plain(payload.as_bytes()));
        let mut expected = Expected {
            key: plain(key),
            value: value.ok(),
        };
        expected.ignore_expiry();
        let outcome = single.transact(now, vec![expected], vec![step(b"l", Change::Remove)]);
        assert_eq!(outcome != StepsOutcome::Unexpected, is_met, "{key:?}");
    }
}

#[test]
fn an_expiry_is_set_only_if_its_condition_holds() {
    let (less, greater) = (Some(Ordering::Less), Some(Ordering::Greater));
    // The present expiry, the step, whether it is made, and the expiry after it.
    for (present, step, done, left) in [
        (None, expire(at(50), Some(false), None), true, Some(50)),
        (None, expire(at(50), Some(true), None), false, None),
        (None, expire(at(50), None, greater), false, None),
        (None, expire(at(50), None, less), true, Some(50)),
        (Some(40), expire(at(50), Some(false), None), false, Some(40)),
        (Some(40), expire(at(50), None, greater), true, Some(50)),
        (Some(40), expire(at(40), None, greater), false, Some(40)),
        (Some(40), expire(at(50), None, less), false, Some(40)),
        (Some(40), expire(at(30), Some(true), less), true, Some(30)),
        (
            Some(40),
            expire(NextExpiry::Later(7), Some(true), None),
            true,
            Some(47),
        ),
        (
            Some(40),
            expire(NextExpiry::Never, Some(true), None),
            true,
            None,
        ),
    ] {
        let mut single = Single::open();
        let expiry = present.map_or(NextExpiry::Never, at);
        single.step(10, put(b"k", "v", expiry)).expect("done");
        let outcome = single.step(10, step.clone()).expect("an answer");
        assert_eq!(outcome.done, done, "{step:?}");
        assert_eq!(single.look(b"k"), Some(("v".to_owned(), left)), "{step:?}");
    }
}

#[test]
fn an_expiry_in_the_past_removes_the_key() {
    let mut single = Single::open();
    single
        .step(10, put(b"k", "v", NextExpiry::Never))
        .expect("done");
    let outcome = single.step(10, expire(at(10), None, None)).expect("done");
    assert!(outcome.done);
    assert_eq!(single.look(b"k"), None);
    single.step(10, put(b"k", "v", at(9))).expect("done");
    assert_eq!(single.look(b"k"), None);
}

#[test]
fn overwrite_replaces_a_byte_range_of_a_value() {
    let mut single = Single::open();
    let over = |offset, bytes: &'static str| {
        let bytes = Bytes::from(bytes);
        step(b"k", Change::Overwrite { offset, bytes })
    };
    for (offset, bytes, length, left) in [
        (7, "", 0, None),
        (2, "ab", 4, Some("\0\0ab")),
        (0, "cde", 4, Some("cdeb")),
        (9, "", 4, Some("cdeb")),
    ] {
        let outcome = single.step(0, over(offset, bytes)).expect("done");
        assert_eq!(outcome.number, length);
        assert_eq!(single.look(b"k").map(|(text, _)| text).as_deref(), left);
    }
    let longest = tinykv_keys::VALUE_BYTES_MAX as u64;
    assert_eq!(single.step(0, over(longest, "x")), Err(StepError::TooLong));
    assert_eq!(
        single.step(0, over(u64::MAX >> 1, "x")),
        Err(StepError::TooLong)
    );
}

#[test]
fn values_are_copied_and_moved_with_their_expiry() {
    let mut single = Single::open();
    let copy = |to: &[u8], replaces, moves| {
        let to = plain(to);
        step(
            b"k",
            Change::Copy {
                to,
                replaces,
                moves,
            },
        )
    };
    assert_eq!(
        single.step(0, copy(b"l", true, true)),
        Err(StepError::NotFound)
    );
    single.step(10, put(b"k", "v", at(50))).expect("done");
    assert!(
        single
            .step(10, copy(b"l", false, false))
            .expect("done")
            .done
    );
    assert!(!single.step(10, copy(b"l", false, true)).expect("done").done);
    assert!(single.step(10, copy(b"k", true, true)).expect("done").done);
    let value = Some(("v".to_owned(), Some(50)));
    assert_eq!(
        (single.look(b"k"), single.look(b"l")),
        (value.clone(), value.clone())
    );
    assert!(single.step(10, copy(b"m", true, true)).expect("done").done);
    assert_eq!((single.look(b"k"), single.look(b"m")), (None, value));
}

#[test]
fn a_step_list_over_the_size_limit_changes_nothing() {
    let mut single = Single::open();
    let long = Bytes::from(vec![7; tinykv_keys::VALUE_BYTES_MAX]);
    let expiry = NextExpiry::Never;
    let first = step(
        b"k",
        Change::Put {
            payload: long,
            expiry,
        },
    );
    let mut steps = vec![first];
    steps.extend(vec![step(b"k", Change::Read); 8]);
    assert_eq!(single.transact(0, Vec::new(), steps), StepsOutcome::TooLong);
    assert_eq!(single.look(b"k"), None);
}

const KEYS: [&[u8]; 3] = [b"k", b"l", b"m"];

fn any_expiry() -> impl Strategy<Value = NextExpiry> {
    prop_oneof![
        Just(NextExpiry::Never),
        Just(NextExpiry::Kept),
        (1..20_u64).prop_map(NextExpiry::After),
        (1..20_u64).prop_map(NextExpiry::Later),
        (5..30_u64).prop_map(at),
    ]
}

fn any_change() -> impl Strategy<Value = Change> {
    let text = prop_oneof![Just("7"), Just("0.5"), Just("x"), Just("")];
    let ordering = prop_oneof![Just(Ordering::Less), Just(Ordering::Greater)];
    prop_oneof![
        Just(Change::Read),
        Just(Change::Remove),
        (text.clone(), any_expiry()).prop_map(|(payload, expiry)| Change::Put {
            payload: payload.into(),
            expiry
        }),
        (any_expiry(), of(any::<bool>()), of(ordering)).prop_map(|(expiry, exists, compares)| {
            let only = ExpiryCondition { exists, compares };
            Change::Expire { expiry, only }
        }),
        (-3..4_i64).prop_map(|delta| Change::Add { delta }),
        text.clone().prop_map(|delta| Change::AddDecimal {
            delta: delta.into()
        }),
        text.clone().prop_map(|suffix| Change::Append {
            suffix: suffix.into()
        }),
        (0..4_u64, text).prop_map(|(offset, bytes)| Change::Overwrite {
            offset,
            bytes: bytes.into()
        }),
        (0..KEYS.len(), any::<bool>(), any::<bool>()).prop_map(|(to, replaces, moves)| {
            let to = plain(KEYS[to]);
            Change::Copy {
                to,
                replaces,
                moves,
            }
        }),
    ]
}

pub(super) fn any_step() -> impl Strategy<Value = Step> {
    let when = prop_oneof![
        Just(When::Always),
        Just(When::IfAbsent),
        Just(When::IfPresent),
        Just(When::IfIs(Bytes::from_static(b"7"))),
    ];
    let step = (0..KEYS.len(), when, any_change(), any::<bool>());
    step.prop_map(|(key, when, change, returns_payload)| Step {
        key: plain(KEYS[key]),
        when,
        change,
        returns_payload,
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(500))]

    /// Steps in one transaction have the same effect as the same steps executed one by one with
    /// nothing in between.
    #[test]
    fn a_step_list_matches_running_its_steps_one_by_one(steps in vec(any_step(), 1..12)) {
        let (mut together, mut apart) = (Single::open(), Single::open());
        let one_by_one = steps.iter().map(|step| apart.step(10, step.clone())).collect();
        prop_assert_eq!(together.transact(10, Vec::new(), steps), StepsOutcome::Done(one_by_one));
        for key in KEYS {
            prop_assert_eq!(together.look(key), apart.look(key));
        }
    }
}
