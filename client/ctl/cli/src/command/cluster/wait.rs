//! Implements `--wait` by polling the progress of a long-running operation.
//!
//! The cluster runs the operation, so it continues if the command exits. The remaining work and any
//! blockers are printed to standard error as they change.

use std::time::Duration;

use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output;
use tokio::time::{Instant, sleep};

/// Interval at which the placement driver is polled for progress.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The flags of a command after which an operator may switch a process off. Such a command waits by default.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct DefaultWait {
    /// Wait for the result and show the progress, up to --timeout; this is the default, and an
    /// interruption ends only the waiting
    #[arg(long, overrides_with = "no_wait")]
    wait: bool,
    /// Exit as soon as the change has begun
    #[arg(long)]
    no_wait: bool,
}

impl DefaultWait {
    pub(crate) fn waits(self) -> bool {
        self.wait || !self.no_wait
    }
}

/// The state of the awaited operation.
pub(crate) enum Stage {
    /// The operation has finished.
    Done,
    /// The operation is in progress. The lines describe the remaining work, then any blockers.
    InProgress(Vec<String>),
    /// The operation will not finish, for the given reason.
    Cancelled(String),
}

impl Stage {
    /// Creates an in-progress stage from the remaining work `left` and the blockers `by`.
    pub(crate) fn blocked(left: String, by: &[String]) -> Stage {
        let by = by.iter().map(|by| format!("blocked: {by}"));
        Stage::InProgress(std::iter::once(left).chain(by).collect())
    }
}

/// Polls `look` until the operation finishes. The timeout error starts with `not_yet` and refers to
/// the command `see` for details.
pub(crate) async fn poll_until_done<P>(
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
            Stage::Cancelled(sentence) => return Err(Failure::Refused(sentence)),
            Stage::InProgress(lines) => lines,
        };
        for line in lines.iter().filter(|line| !shown.contains(*line)) {
            output::print_note(line);
        }
        shown = lines;
        let waited = began.elapsed();
        if global.timeout.is_some_and(|patience| waited >= patience) {
            let left = shown.first().map_or("", String::as_str);
            return Err(Failure::Unreachable(format!(
                "{not_yet} after {waited:.0?}: {left}; it continues, see `{see}`"
            )));
        }
        sleep(POLL_INTERVAL).await;
        progress = look().await?;
    }
}
