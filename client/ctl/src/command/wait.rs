//! Waiting for what a store comes to, with `--wait`.
//!
//! The work belongs to the cluster: it continues when the command ends. What is left
//! is shown on standard error as it becomes less, and what keeps it from that.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::{Failure, Global};
use crate::output;

/// How often placement is asked for the progress.
const POLL: Duration = Duration::from_millis(500);

/// How far something is that is waited for.
pub(super) enum Stage {
    /// It is done.
    Done,
    /// It goes on: what is left, then what blocks it, a line each.
    UnderWay(Vec<String>),
    /// It will not be done: why.
    CalledOff(String),
}

impl Stage {
    /// It goes on with what is `left`, unless something blocks it.
    pub(super) fn blocked(left: String, by: &[String]) -> Stage {
        let by = by.iter().map(|by| format!("blocked: {by}"));
        Stage::UnderWay(std::iter::once(left).chain(by).collect())
    }
}

/// Looks again and again until it is done; `not_yet` begins the sentence that the time is over, and
/// `see` is the command that shows more.
pub(super) async fn watch<P>(
    global: &Global,
    not_yet: &str,
    see: &str,
    mut progress: P,
    stage: impl Fn(&P) -> Stage,
    look: impl AsyncFn() -> Result<P, Failure>,
) -> Result<P, Failure> {
    let began = Instant::now();
    let mut shown = Vec::new();
    loop {
        let lines = match stage(&progress) {
            Stage::Done => return Ok(progress),
            Stage::CalledOff(sentence) => return Err(Failure::Refused(sentence)),
            Stage::UnderWay(lines) => lines,
        };
        for line in lines.iter().filter(|line| !shown.contains(*line)) {
            output::note(line);
        }
        shown = lines;
        let waited = began.elapsed();
        if global.timeout.is_some_and(|patience| waited >= patience) {
            let left = shown.first().map_or("", String::as_str);
            return Err(Failure::Unreachable(format!(
                "{not_yet} after {waited:.0?}: {left}; it continues, see `{see}`"
            )));
        }
        sleep(POLL).await;
        progress = look().await?;
    }
}
