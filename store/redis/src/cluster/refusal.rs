//! Converts failed calls into error replies for Redis clients.
//!
//! `UNDETERMINED` means that the write may have been applied, may be applied later, or may never
//! be; it is applied at most once. `PARTIAL` means that only the first parts of a command were executed, and
//! no client retries it automatically. Every other error means that nothing was changed. Among
//! those, `TRYAGAIN` means that the stores could not serve the call in time but may later, and many
//! clients retry it.

use tinykv_client::{Error, Reason, StepsError};
use tinykv_command::archive::CLOSED_REASON;
use tinykv_types::reply::Reply;

use crate::cluster::units::SendError;

/// Maximum length in bytes of the attempt log in an error reply.
const ATTEMPT_LOG_BYTES_MAX: usize = 1_024;

/// The result of a call: its normal reply, or the error reply to send instead.
pub(crate) type Outcome = Result<Reply, Reply>;

/// Converts the error of a raw call.
pub(crate) fn from_error(error: &Error) -> Reply {
    match error {
        Error::DefinitelyNot {
            reason: Reason::Refused { .. },
            ..
        } => refusal_reply(&error.to_string()),
        _ => from_unit_error(error.clone().into()),
    }
}

/// Like [`from_error`], for `map_err`.
pub(crate) fn error_reply(error: Error) -> Reply {
    from_error(&error)
}

/// Converts the error of a unit.
pub(crate) fn from_unit_error(error: SendError) -> Reply {
    match error {
        SendError::Undetermined(story) => undetermined_reply(&story),
        SendError::Unavailable(story) => try_again(&story),
        SendError::Refused(story) => refusal_reply(&story),
    }
}

/// Converts the error of a command's later part. `done` describes the earlier parts.
pub(crate) fn partial_failure_reply(done: &str, error: Reply) -> Reply {
    match error.error_text() {
        Some(text) => Reply::coded_error(format!("PARTIAL {done}, and the rest failed: {text}")),
        None => error,
    }
}

/// Converts the error of a step list.
pub(crate) fn from_steps_error(error: StepsError) -> Reply {
    match error {
        StepsError::Call(error) => from_error(&error),
        StepsError::Apart(keys) => {
            let [one, other] = keys.map(|key| key.escape_ascii().to_string());
            Reply::coded_error(format!(
                "CROSSSLOT nothing was done: '{one}' and '{other}' are in different regions"
            ))
        }
    }
}

/// Returns the reply of a cluster that is not the primary. Clients know its code from Redis's replicas, and
/// look for the primary again.
pub(crate) fn closed_reply() -> Reply {
    Reply::coded_error(format!("READONLY {CLOSED_REASON}"))
}

fn refusal_reply(story: &str) -> Reply {
    // TiKV's protocol carries a refusal only as text.
    if story.contains(CLOSED_REASON) {
        closed_reply()
    } else {
        Reply::error(one_line(story))
    }
}

fn undetermined_reply(story: &str) -> Reply {
    Reply::coded_error(format!("UNDETERMINED {}", one_line(story)))
}

fn try_again(story: &str) -> Reply {
    Reply::coded_error(format!("TRYAGAIN {}", one_line(story)))
}

/// Joins an error message into one line and truncates it.
fn one_line(story: &str) -> String {
    let mut line = String::new();
    for part in story.lines().map(str::trim) {
        match line.chars().last() {
            None => {}
            Some(':') => line.push(' '),
            Some(_) => line.push_str("; "),
        }
        line.push_str(part);
    }
    if line.len() > ATTEMPT_LOG_BYTES_MAX {
        let mut end = ATTEMPT_LOG_BYTES_MAX;
        while !line.is_char_boundary(end) {
            end -= 1;
        }
        line.truncate(end);
        line.push('…');
    }
    line
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tinykv_client::{AttemptLog, Doubt, Tried};

    use super::*;

    fn refused(reason: Reason) -> Error {
        Error::DefinitelyNot {
            reason,
            story: story(),
        }
    }

    fn doubtful() -> Error {
        let after = Duration::from_secs(1);
        Error::Undetermined {
            doubt: Doubt::Deadline { after },
            story: story(),
        }
    }

    fn story() -> Box<AttemptLog> {
        Box::new(AttemptLog::new(Duration::ZERO, Duration::from_secs(1)))
    }

    fn text(reply: Reply) -> String {
        match reply {
            Reply::Error(text) => String::from_utf8_lossy(&text).into_owned(),
            other => panic!("no error: {other:?}"),
        }
    }

    #[test]
    fn an_unknown_outcome_is_reported_as_undetermined() {
        assert_eq!(
            text(from_error(&doubtful())),
            "UNDETERMINED the write may or may not have been applied: no answer within 1000 ms"
        );
    }

    #[test]
    fn a_call_without_a_leader_may_be_tried_again() {
        assert_eq!(
            text(from_error(&refused(Reason::NoLeader))),
            "TRYAGAIN the region has no leader"
        );
    }

    #[test]
    fn the_attempt_log_is_joined_into_one_line() {
        let mut story = *story();
        for at in [1, 2] {
            let (at, ended) = (Duration::from_millis(at), "no leader".to_owned());
            story.add(at, at, Tried::Locate, ended);
        }
        let error = Error::DefinitelyNot {
            reason: Reason::NoLeader,
            story: Box::new(story),
        };
        assert_eq!(
            text(from_error(&error)),
            "TRYAGAIN the region has no leader; 2 attempts failed, 1000 ms allowed: at 1 ms, 2 \
             times in 1 ms: look up the region: no leader"
        );
    }

    #[test]
    fn a_long_attempt_log_is_truncated() {
        let message = "ä".repeat(2 * ATTEMPT_LOG_BYTES_MAX);
        let told = text(from_error(&refused(Reason::Refused { message })));
        assert!(told.len() < ATTEMPT_LOG_BYTES_MAX + 20, "{}", told.len());
    }
}
