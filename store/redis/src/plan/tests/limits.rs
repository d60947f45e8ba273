//! Tests the limits that are checked while a command is planned.

use std::sync::Arc;

use super::words;
use crate::plan::{Action, Mode, Session, Shared, plan};

fn session() -> Session {
    let shared = Shared {
        transaction_bytes_max: 1 << 20,
        arguments_max: 10_000,
        ..Shared::default()
    };
    Session {
        mode: Mode::Units,
        cluster_version: 7,
        shared: Arc::new(shared),
        ..Session::default()
    }
}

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
