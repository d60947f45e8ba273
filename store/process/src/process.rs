//! The life cycle of a process, from its command line to its exit code.

use std::ffi::OsString;
use std::future::Future;
use std::io::Write;
use std::process::ExitCode;
use std::time::Duration;

use clap::{CommandFactory, FromArgMatches};
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::descriptors;
use crate::ending::{LOG_FLUSH_TIMEOUT, end_process_on_panic, write_stderr};
use crate::failure::Failure;
use crate::logging;
use crate::settings::{self, CommonArgs, LoadOutcome, Sources};

/// Maximum time from the request to stop to the exit. Unfinished work is then abandoned, which is no
/// worse than a crash.
const SHUTDOWN_TIME_MAX: Duration = Duration::from_secs(20);

/// A shared signal that requests the process to stop. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Stop {
    token: CancellationToken,
    /// Cancelled by the signal, which precedes the request by `--shutdown-delay-ms`.
    announced: CancellationToken,
}

impl Stop {
    /// Creates a signal that has not been triggered.
    pub fn new() -> Stop {
        Stop::default()
    }

    /// Requests the stop. Further calls have no effect.
    pub fn request(&self) {
        self.token.cancel();
    }

    /// Returns whether the stop has been requested.
    pub fn is_requested(&self) -> bool {
        self.token.is_cancelled()
    }

    /// Returns whether the stop has been requested, or soon will be.
    pub(crate) fn is_announced(&self) -> bool {
        self.announced.is_cancelled() || self.is_requested()
    }

    /// Waits until the stop is requested.
    pub async fn requested(&self) {
        self.token.cancelled().await;
    }
}

/// Runs a process. Reads its settings from `arguments` (program name first), the environment and
/// the configuration file, starts logging and a runtime, and calls `role`. The role runs until
/// SIGTERM or SIGINT requests [`Stop`], and then shuts down in its own order. A second signal or a
/// 20-second timeout terminates the process immediately.
///
/// A failure, or a panic anywhere in the process, is reported as one sentence on standard error and
/// the exit code from [`Failure::exit_code`].
pub fn run<T, F>(
    arguments: impl IntoIterator<Item = OsString>,
    common: fn(&T) -> &CommonArgs,
    role: impl FnOnce(T, Stop) -> F,
) -> ExitCode
where
    T: CommandFactory + FromArgMatches,
    F: Future<Output = Result<(), Failure>>,
{
    end_process_on_panic();
    run_to_end(arguments, common, role)
}

fn run_to_end<T, F>(
    arguments: impl IntoIterator<Item = OsString>,
    common: fn(&T) -> &CommonArgs,
    role: impl FnOnce(T, Stop) -> F,
) -> ExitCode
where
    T: CommandFactory + FromArgMatches,
    F: Future<Output = Result<(), Failure>>,
{
    crate::huge_pages::suspend();
    let name = T::command().get_name().to_owned();
    let outcome = settings::load_from::<T>(&Sources {
        arguments: arguments.into_iter().collect(),
        environment: &|name| std::env::var_os(name),
        read_file: &|path| tinykv_tls::read_small_text(path),
    })
    .and_then(|loaded| match loaded {
        LoadOutcome::Print(text) => {
            // A closed standard output is not an error.
            let _ = std::io::stdout().write_all(text.as_bytes());
            Ok(())
        }
        LoadOutcome::Settings(settings) => {
            let common = common(&settings);
            logging::start(
                common.log_level,
                common.log_format,
                common.log_file.as_deref(),
            )?;
            descriptors::raise_limit()?;
            let has_log_file = common.log_file.is_some();
            let delay = Duration::from_millis(common.shutdown_delay_ms);
            run_role(has_log_file, delay, |stop| role(settings, stop))
        }
    });
    if let (Err(failure), true) = (&outcome, logging::is_file()) {
        tracing::error!(exit_code = failure.exit_code(), "{failure}");
    }
    logging::flush(LOG_FLUSH_TIMEOUT);
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            write_stderr(format!("{name}: {failure}"));
            ExitCode::from(failure.exit_code())
        }
    }
}

fn run_role<F>(
    has_log_file: bool,
    delay: Duration,
    role: impl FnOnce(Stop) -> F,
) -> Result<(), Failure>
where
    F: Future<Output = Result<(), Failure>>,
{
    // A single thread is slightly faster on two cores, but larger machines need more.
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .thread_name("tinykv-io")
        .build()
        .map_err(|error| Failure::other(format!("cannot start the runtime: {error}")))?;
    let stop = Stop::new();
    let outcome = runtime.block_on(async {
        let role = role(stop.clone());
        tokio::select! {
            outcome = role => outcome,
            outcome = end_after_signal(&stop, delay) => outcome,
            outcome = reopen_log_file(), if has_log_file => outcome,
        }
    });
    // The only remaining tasks are blocking reads whose results are not needed.
    runtime.shutdown_timeout(Duration::from_millis(200));
    outcome
}

/// Reopens the log file on each SIGHUP. Returns only on failure.
async fn reopen_log_file() -> Result<(), Failure> {
    let mut hang_up = signal(SignalKind::hangup())
        .map_err(|error| Failure::other(format!("cannot listen for signals: {error}")))?;
    while hang_up.recv().await.is_some() {
        logging::reopen();
    }
    std::future::pending().await
}

/// Requests the stop `delay` after the first signal. Returns when the role must be abandoned.
async fn end_after_signal(stop: &Stop, delay: Duration) -> Result<(), Failure> {
    let listen = |kind| {
        signal(kind).map_err(|error| Failure::other(format!("cannot listen for signals: {error}")))
    };
    let mut terminate = listen(SignalKind::terminate())?;
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut wait = async || {
        tokio::select! {
            _ = terminate.recv() => "SIGTERM",
            _ = interrupt.recv() => "SIGINT",
        }
    };
    let signal = wait().await;
    tracing::info!(signal, "stopping");
    stop.announced.cancel();
    let mut second = tokio::time::timeout(delay, wait()).await;
    if second.is_err() {
        stop.request();
        second = tokio::time::timeout(SHUTDOWN_TIME_MAX, wait()).await;
    }
    match second {
        Ok(signal) => Err(Failure::other(format!(
            "stopped at once by a second {signal}"
        ))),
        Err(_) => Err(Failure::other(format!(
            "stopping took more than {} seconds and was cut short",
            SHUTDOWN_TIME_MAX.as_secs()
        ))),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    #[command(name = "trial")]
    struct Trial {
        #[command(flatten)]
        common: CommonArgs,
    }

    fn code(arguments: &[&str], outcome: Result<(), Failure>) -> String {
        let arguments = std::iter::once("trial").chain(arguments.iter().copied());
        let role = |_, stop: Stop| async move {
            assert!(!stop.is_requested());
            outcome
        };
        let code = run_to_end(
            arguments.map(OsString::from),
            |trial: &Trial| &trial.common,
            role,
        );
        format!("{code:?}")
    }

    #[test]
    fn exit_codes_match_the_documentation() {
        let expected = |code: u8| format!("{:?}", ExitCode::from(code));
        assert_eq!(code(&["--log-level", "error"], Ok(())), expected(0));
        assert_eq!(
            code(&["--version"], Err(Failure::other("not reached"))),
            expected(0)
        );
        assert_eq!(code(&["--log-level", "loud"], Ok(())), expected(2));
        assert_eq!(code(&["--config", "/no/such.toml"], Ok(())), expected(2));
        assert_eq!(code(&[], Err(Failure::storage("locked"))), expected(3));
        assert_eq!(
            code(&[], Err(Failure::FailedSync("disk".to_owned()))),
            expected(74)
        );
    }
}
