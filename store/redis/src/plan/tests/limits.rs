//! Tests the limits that are checked while a command is planned.

use super::{session, words};
use crate::plan::{Action, Session, plan};

/// Plans a command, and returns its error if it has one.
fn refusal(line: &str, session: &mut Session) -> Option<String> {
    match plan(&words(line), session).1 {
        Action::Answer(reply) => reply.error_text().map(String::from),
        _ => None,
    }
}

#[track_caller]
fn assert_limit(accepted: &str, refused: &str, reason: &str) {
    assert_eq!(refusal(accepted, &mut session()), None, "{accepted:.50}");
    let text = refusal(refused, &mut session()).unwrap_or_default();
    assert!(text.contains(reason), "{refused:.50}: {text}");
}

#[test]
fn slow_patterns_for_commands_and_settings_are_refused() {
    let class = |bytes| format!("*[{}]", "~".repeat(bytes));
    for command in ["command list filterby pattern", "config get"] {
        let [short, long] = [100, 2_000_000].map(|bytes| format!("{command} {}", class(bytes)));
        assert_limit(&short, &long, "steps");
    }
    let [few, many] = [100, 10_000].map(|count| format!("config get{}", " *~".repeat(count)));
    assert_limit(&few, &many, "steps");
}

#[test]
fn repeated_parts_with_a_high_cost_are_counted() {
    for (command, word, count_max) in [
        ("command info", " get", 1_024),
        ("command docs", " get", 1_024),
        ("script exists", " 0", 4_096),
        ("blpop", " 0", 16_383),
    ] {
        let line = |count| format!("{command}{}", word.repeat(count));
        assert_limit(&line(count_max), &line(count_max + 1), "too many");
    }
    let key = "k".repeat(65_000) + " ";
    let line = |count| format!("blpop {}0", key.repeat(count));
    assert_limit(&line(32), &line(33), "at most 2097152 bytes");
    let line = |bytes| format!("client setinfo lib-name {}", "x".repeat(bytes));
    assert_limit(&line(1_024), &line(1_025), "1024 are allowed");
}

#[test]
fn a_transaction_is_aborted_once_by_the_first_command_beyond_a_limit() {
    for (command, accepted, reason) in [
        ("info", 1_000..=10_000, "too long"),
        ("command", 1..=10, "too long"),
        ("incr a", 5_000..=5_000, "10000 arguments"),
        ("dbsize", 1_024..=1_024, "1024 commands"),
    ] {
        let mut session = session();
        assert_eq!(refusal("multi", &mut session), None);
        let refusals = (0..11_000).filter_map(|at| Some((at, refusal(command, &mut session)?)));
        let refusals = Vec::from_iter(refusals);
        let [(at, text)] = &refusals[..] else {
            panic!("{command}: {} refusals", refusals.len());
        };
        assert!(
            accepted.contains(at) && text.contains(reason),
            "{command}: {at}: {text}"
        );
        assert!(refusal("exec", &mut session).is_some_and(|it| it.starts_with("EXECABORT")));
    }
}
