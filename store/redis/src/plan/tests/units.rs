//! Tests the planning of direct calls, jobs and their batches.

use std::assert_matches;
use std::sync::Arc;

use tinykv_types::commands;

use super::words;
use crate::plan::{Action, Call, Job, Reply, Session, Shared, command_of, missing, plan, planners};

fn session() -> Session {
    let shared = Shared {
        transaction_bytes_max: 100,
        arguments_max: 100,
        ..Shared::default()
    };
    Session {
        shared: Arc::new(shared),
        ..Session::default()
    }
}

/// Plans commands that are separated by semicolons.
fn actions(lines: &str, mut session: Session) -> Vec<Action> {
    lines
        .split("; ")
        .map(|line| plan(&words(line), &mut session).1)
        .collect()
}

fn calls(lines: &str) -> Vec<Call> {
    let calls = actions(lines, session())
        .into_iter()
        .filter_map(|action| match action {
            Action::Call(call) => Some(call),
            _ => None,
        });
    calls.collect()
}

#[track_caller]
fn assert_last_error(lines: &str, session: Session, beginning: &str) {
    let last = actions(lines, session).pop();
    assert_matches!(&last, Some(Action::Answer(Reply::Error(it))) if it.starts_with(beginning.as_bytes()),
        "{lines}: {last:?}");
}

#[test]
fn excluded_features_are_refused_by_name() {
    for (line, feature) in [
        ("config set maxmemory 1gb", "eviction"),
        (
            "config set maxmemory 0 MAXMEMORY-policy allkeys-lru",
            "eviction",
        ),
        ("module load x", "modules"),
        ("JSON.SET k . 1", "RedisJSON"),
        ("acl setuser x on", "changing users"),
    ] {
        let error = format!("{:?}", actions(line, session()));
        assert!(
            error.contains("does not support") && error.contains(feature),
            "{error}"
        );
    }
    let unchanged = actions("config set maxmemory-policy noeviction", session());
    assert_eq!(unchanged, [Action::Answer(Reply::OK)]);
}

#[test]
fn a_direct_call_converts_back_into_its_command() {
    let lines = "GET a, SET a 1, MGET a b, EXISTS a b, TTL a, PTTL a, TYPE a, STRLEN a, GETRANGE a 1 -2, \
                 OBJECT ENCODING a";
    for (line, database) in lines.split(", ").flat_map(|line| [(line, 0), (line, 15)]) {
        let command = command_of(&calls(&format!("select {database}; {line}"))[0]).expect(line);
        assert_eq!(
            (command.words, command.database.number()),
            (words(line), database)
        );
    }
}

#[test]
fn consecutive_compatible_commands_are_batched_into_one_call() {
    for (lines, shared) in [
        (
            "incr a; get a; set a 1; publish c m; multi; incr a; exec; get a",
            5,
        ),
        (
            "incr a; xread streams s 0; xread block 0 streams s 0; incr a",
            2,
        ),
        ("blpop l 0; incr a", 1),
        ("incr a; mget a z; incr a", 3),
        ("set a 1; mset b 1 z 1; del a z; set a 2; get a; get b", 4),
        ("get a; hget h f; exists a z; set a 1; get a", 3),
        ("set a 1", 0),
        ("set a 1; get a", 0),
        ("get a; set a 1", 0),
        ("dbsize; incr a", 0),
        ("watch a; multi; exec", 1),
        ("incr a; multi; flushall; exec", 1),
        (&["incr a"; 300].join("; "), 300),
        (
            &vec![format!("incr {}", "k".repeat(60_000)); 20].join("; "),
            17,
        ),
    ] {
        assert_eq!(Job::batch(calls(lines).iter()).len(), shared, "{lines:.99}");
    }
}

#[test]
fn refusals_name_their_reason() {
    let long = format!("multi; set a {}", "v".repeat(100));
    assert_last_error(&long, session(), "ERR the transaction is too long");
    assert_last_error(&format!("{long}; exec"), session(), "EXECABORT");
    assert_last_error("multi; subscribe c; exec", session(), "EXECABORT");
    assert_last_error(
        "swapdb 0 1",
        session(),
        "ERR unknown command 'swapdb': TinyKV does not support swapping",
    );
    let subscribed = Session {
        subscriptions: [0, 1, 0],
        ..session()
    };
    assert_last_error("get a", subscribed, "ERR Can't execute 'get'");
    for line in [
        "eval return 0",
        "evalsha_ro x 0",
        "script load return",
        "fcall f 0",
        "function load x",
    ] {
        let shared = Arc::new(Shared {
            refuses_scripts: true,
            ..Shared::default()
        });
        assert_last_error(
            line,
            Session {
                shared,
                ..session()
            },
            "ERR scripts are not allowed",
        );
    }
}

#[test]
fn every_command_can_be_planned_at_its_minimum_arity() {
    for name in commands::all().map(|it| it.name) {
        assert_eq!(missing::required_feature(name.as_bytes()), None, "{name}");
        for count in 0..5 {
            let line = name.to_owned() + &" 1".repeat(count);
            assert_eq!(plan(&words(&line), &mut session()).0, name);
        }
    }
}

#[test]
fn every_command_has_a_planner_or_runs_in_a_unit() {
    for name in commands::all().map(|it| it.name) {
        let runs_in_unit = commands::of_units().any(|it| it.name == name);
        assert!(runs_in_unit || planners::find(name).is_some(), "{name}");
    }
}
