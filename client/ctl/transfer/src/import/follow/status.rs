//! Judges the progress of a move, and prints it.

use std::time::Duration;

use serde::Serialize;
use tinykv_console::failure::Failure;
use tinykv_console::output::{self, Output};
use tokio::time::Instant;

use super::checkpoint::Position;

/// The time without a write after which the source's writers count as stopped.
const QUIET_TIME: Duration = Duration::from_millis(500);

/// The lag and the number of stale keys up to which a switch is quick.
const LAG_MAX: Duration = Duration::from_secs(1);
const STALE_KEYS_MAX: u64 = 2_048;

/// The time between two lines with different states, and with the same.
const CHANGE_INTERVAL: Duration = Duration::from_millis(500);
const REPEAT_INTERVAL: Duration = Duration::from_secs(5);

/// The stage of a move.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum State {
    CatchingUp,
    /// The lag is small.
    Following,
    /// The cluster equals the source, which has no writers.
    InSync,
    /// The cluster was in sync after the operator asked for the end.
    Complete,
}

/// The findings of a round. Times count from the creation of the [`Status`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sample {
    /// The time just before the source was asked for its offset.
    pub(super) at: Duration,
    /// Whether the operator had asked for the end by then.
    pub(super) ends: bool,
    /// Whether clients have written between the previous offset and this one.
    pub(super) has_writes: bool,
    pub(super) stale_keys: u64,
}

/// The history of the rounds.
pub(super) struct Status {
    output: Output,
    started: Instant,
    /// The last round.
    last: Option<Sample>,
    /// The time of the last round with writes.
    written_at: Duration,
    /// The state and the time of the last line.
    printed: Option<(State, Duration)>,
}

impl Status {
    pub(super) fn new(output: Output) -> Status {
        Status {
            output,
            started: Instant::now(),
            last: None,
            written_at: Duration::ZERO,
            printed: None,
        }
    }

    pub(super) fn now(&self) -> Duration {
        self.started.elapsed()
    }

    /// Returns the state after a round. Fails if a client has written after the request for the end.
    pub(super) fn on_round(&mut self, sample: Sample) -> Result<State, Failure> {
        let previous = self.last.replace(sample);
        if sample.has_writes {
            self.written_at = sample.at;
            if previous.is_some_and(|it| it.ends) {
                return Err(Failure::Refused(
                    "do not switch: Redis still has writers".to_owned(),
                ));
            }
        }
        Ok(
            match sample.stale_keys == 0 && sample.at >= self.written_at + QUIET_TIME {
                true if sample.ends => State::Complete,
                true => State::InSync,
                false => self.within_round(),
            },
        )
    }

    /// Returns the state while there is work to do.
    pub(super) fn within_round(&self) -> State {
        match self.last {
            Some(last) if self.lag() <= LAG_MAX && last.stale_keys <= STALE_KEYS_MAX => {
                State::Following
            }
            _ => State::CatchingUp,
        }
    }

    pub(super) fn is_due(&self, state: State) -> bool {
        self.printed.is_none_or(|(last, at)| {
            self.now()
                >= at
                    + if last == state {
                        REPEAT_INTERVAL
                    } else {
                        CHANGE_INTERVAL
                    }
        })
    }

    pub(super) fn print(
        &mut self,
        state: State,
        position: &Position,
        lag_bytes: u64,
        stale_keys: u64,
    ) {
        self.printed = Some((state, self.now()));
        // Before the first round has ended, the age of the stream is unknown.
        let lag_ms = self.last.map(|_| self.lag().as_millis() as u64);
        let lag = format!(
            "{}{} behind, {} to copy again",
            output::format_size(lag_bytes),
            lag_ms.map_or(String::new(), |ms| format!(" and {ms} ms")),
            output::format_count(stale_keys, "key")
        );
        output::print_best_effort(&match state {
            _ if self.output == Output::Json => serde_json::json!({
                "state": state,
                "offset": position.offset,
                "skipped": position.has_skipped,
                "lag_bytes": lag_bytes,
                "lag_ms": lag_ms,
                "stale_keys": stale_keys,
            })
            .to_string(),
            State::CatchingUp => format!("catching up: {lag}"),
            State::Following => {
                format!("following: {lag}; to switch, stop Redis's writers and press Ctrl-C")
            }
            State::InSync => {
                "in sync, and nothing writes to Redis; to switch, press Ctrl-C".to_owned()
            }
            State::Complete if position.has_skipped => {
                "complete, without the data of modules or the ids of \
                 producers; switch only if no application needs them"
                    .to_owned()
            }
            State::Complete => {
                "complete: the cluster has all of Redis's writes, and it is safe to switch"
                    .to_owned()
            }
        });
    }

    /// Returns the time since the source had nothing more than the cluster has now.
    fn lag(&self) -> Duration {
        self.now().saturating_sub(self.last.unwrap_or_default().at)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    /// Returns the state after rounds 300 ms apart, in which `w` is a write, `s` a stale key and `e` the request.
    fn after(rounds: &str) -> Result<State, Failure> {
        let mut status = Status::new(Output::Json);
        (0..)
            .zip(rounds.split(' '))
            .try_fold(State::CatchingUp, |_, (index, round)| {
                status.on_round(Sample {
                    at: Duration::from_millis(300 * index),
                    ends: round.contains('e'),
                    has_writes: round.contains('w'),
                    stale_keys: round.contains('s').into(),
                })
            })
    }

    #[test]
    fn a_move_completes_only_on_request_and_without_writers() {
        assert_eq!(after("w - -"), Ok(State::InSync));
        assert_eq!(after("w - - e"), Ok(State::Complete));
        assert_eq!(after("w wse e e"), Ok(State::Complete));
        for early in ["e", "- - we", "- - we e", "w se se se"] {
            assert_matches!(
                after(early),
                Ok(State::Following | State::CatchingUp),
                "{early}"
            );
        }
        assert!(after("w e we").is_err());
    }
}
