use super::*;

/// Checks operations given as begin, end, commands and replies. `?` is an unknown outcome, and
/// neighbours with the same times are one call.
fn has_order(operations: &[(u64, u64, &str, &str)]) -> bool {
    let split = |text: &str| text.split("; ").map(str::to_owned).collect();
    let (mut history, mut previous) = (History::default(), None);
    for &(begin, end, commands, replies) in operations {
        history.record(Operation {
            commands: split(commands),
            replies: (replies != "?").then(|| split(replies)),
            begin: Duration::from_secs(begin),
            end: Duration::from_secs(end),
            follows: previous.replace((begin, end)) == Some((begin, end)),
        });
    }
    history.check().is_ok()
}

#[test]
fn only_concurrent_calls_may_be_reordered() {
    let push = (0, 2, "RPUSH a x", "1");
    assert!(has_order(&[push, (1, 3, "LPOP a", "nil")]));
    assert!(!has_order(&[push, (2, 3, "LPOP a", "nil")]));
    assert!(!has_order(&[push, (0, 2, "LPOP a", "nil")]));
}

#[test]
fn a_unit_is_observed_atomically() {
    let write = (0, 9, "INCR a; INCR b", "1; 1");
    assert!(has_order(&[
        write,
        (1, 2, "GET a", "nil"),
        (3, 4, "GET b", "1")
    ]));
    assert!(!has_order(&[
        write,
        (1, 2, "GET a", "1"),
        (3, 4, "GET b", "nil")
    ]));
}

#[test]
fn a_unit_with_an_unknown_outcome_runs_at_most_once() {
    let ends_at = |it| {
        has_order(&[
            (0, 1, "INCR a", "?"),
            (2, 3, "GET a", "nil"),
            (4, 5, "GET a", it),
        ])
    };
    assert_eq!(["nil", "1", "2"].map(ends_at), [true, true, false]);
}

#[test]
fn an_expired_field_does_not_return() {
    let set = (0, 1, "HSET a f x; HPEXPIRE a 5 FIELDS 1 f", "1; 1");
    let persist = |reply| (2, 9, "HPERSIST a FIELDS 1 f", reply);
    let gone = (3, 4, "HMGET a f", "nil");
    assert!(has_order(&[set, persist("-2"), gone]));
    assert!(!has_order(&[set, persist("1"), gone]));
    assert!(!has_order(&[set, gone, (5, 6, "HMGET a f", "x")]));
}

#[test]
fn a_command_on_several_keys_is_never_mixed_with_another() {
    let ends_with = |values| {
        has_order(&[
            (0, 2, "MSET a x b x", "OK"),
            (1, 2, "MSET a y b y", "OK"),
            (3, 4, "MGET a b", values),
        ])
    };
    assert_eq!(["x x", "y y", "x y"].map(ends_with), [true, true, false]);
}

#[test]
fn a_lost_pipeline_leaves_a_prefix() {
    let ends_with = |values| {
        has_order(&[
            (0, 1, "SET a x", "?"),
            (0, 1, "SET b x", "?"),
            (2, 3, "MGET a b", values),
        ])
    };
    let states = ["nil nil", "x nil", "x x", "nil x"];
    assert_eq!(states.map(ends_with), [true, true, true, false]);
}

#[test]
fn a_watch_ends_with_any_write_of_its_key() {
    let holds_after = |commands, replies| {
        has_order(&[
            (0, 1, "WATCH a id", "OK"),
            (2, 3, commands, replies),
            (4, 5, "UNCHANGED a id", "1"),
        ])
    };
    assert!(holds_after("DEL a; SET b x", "0; OK"));
    assert!(!holds_after("SET a x; DEL a", "OK; 1"));
}
