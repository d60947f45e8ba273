//! Logging to standard error or a file, as human-readable text or as JSON for log collectors.

mod writer;

use std::io::IsTerminal;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use clap::ValueEnum;
use parking_lot::Mutex;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, reload};

use crate::failure::Failure;
use writer::{LogQueue, Target};

/// The log of this process.
static LOG_QUEUE: OnceLock<LogQueue> = OnceLock::new();

/// The current log level and the handle for changing it.
static LEVEL: Mutex<Option<(LogLevel, reload::Handle<Targets, Registry>)>> = Mutex::new(None);

/// The minimum severity of logged messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogLevel {
    /// Fatal failures and data loss.
    Error,
    /// Problems that may need an operator's attention.
    Warn,
    /// Infrequent events: start, stop, elections and scheduling.
    Info,
    /// Frequent events, including every call, for troubleshooting.
    Debug,
    /// All events, including those of libraries.
    Trace,
}

/// The format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// One human-readable line per event.
    Text,
    /// One JSON object per line.
    Json,
}

/// Starts logging the process's events to `file`, or to standard error. Libraries (HTTP, h2) log
/// only at `warn` and above, unless the level is `trace`. Lines that cannot be written are dropped.
///
/// # Errors
/// [`Failure::Configuration`] when the file cannot be opened.
pub fn start(level: LogLevel, format: LogFormat, file: Option<&Path>) -> Result<(), Failure> {
    let target = match file {
        None => Target::StandardError,
        Some(path) => Target::open(path.to_owned()).map_err(|error| {
            let path = path.display();
            Failure::configuration(format!("cannot write to --log-file {path}: {error}"))
                .unless_shortage(&error)
        })?,
    };
    let lines = LogQueue::start(target)
        .map_err(|error| Failure::other(format!("cannot start a thread for the log: {error}")))?;
    let lines = LOG_QUEUE.get_or_init(|| lines);
    let (filter, handle) = reload::Layer::new(event_filter(level));
    let filtered = tracing_subscriber::registry().with(filter);
    let layer = tracing_subscriber::fmt::layer()
        .with_writer(lines.clone())
        .log_internal_errors(false)
        .with_ansi(file.is_none() && std::io::stderr().is_terminal());
    // An embedding program (the playground, a test) may have installed a subscriber first. That
    // subscriber then decides where lines go, which is not an error.
    let installed = match format {
        LogFormat::Text => filtered.with(layer).try_init(),
        LogFormat::Json => filtered.with(layer.json()).try_init(),
    };
    if installed.is_ok() {
        *LEVEL.lock() = Some((level, handle));
    }
    Ok(())
}

/// Sets the log level to `wanted`, if given, and returns the current level. Returns `None` if an
/// embedding program controls logging.
pub fn update_level(wanted: Option<LogLevel>) -> Option<LogLevel> {
    let mut level = LEVEL.lock();
    let (level, handle) = level.as_mut()?;
    if let Some(wanted) = wanted {
        handle.reload(event_filter(wanted)).ok()?;
        *level = wanted;
    }
    Some(*level)
}

/// Returns the event filter for a log level.
fn event_filter(level: LogLevel) -> Targets {
    let level = match level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => return Targets::new().with_default(LevelFilter::TRACE),
    };
    let libraries = ["h2", "hyper", "object_store", "tower", "tonic"];
    Targets::new()
        .with_default(level)
        .with_targets(libraries.map(|name| (name, level.min(LevelFilter::WARN))))
}

/// Returns whether the log goes to a file instead of standard error.
pub(crate) fn is_file() -> bool {
    LOG_QUEUE.get().is_some_and(LogQueue::is_file)
}

/// Reopens the log file after it was renamed.
pub(crate) fn reopen() {
    if let Some(lines) = LOG_QUEUE.get() {
        lines.reopen();
    }
}

/// Waits up to `patience` for all queued lines to be written.
pub(crate) fn flush(patience: Duration) {
    if let Some(lines) = LOG_QUEUE.get() {
        lines.flush(patience);
    }
}

/// Returns the number of lines dropped since the process started.
pub fn lost_lines() -> u64 {
    LOG_QUEUE.get().map_or(0, LogQueue::lost_lines)
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn dependencies_log_only_warnings_and_errors_except_at_trace_level() {
        let shows = |level, target: &str, event| event_filter(level).would_enable(target, &event);
        assert!(shows(LogLevel::Info, "tinykv_store::process", Level::INFO));
        assert!(!shows(
            LogLevel::Info,
            "tinykv_store::process",
            Level::DEBUG
        ));
        assert!(shows(LogLevel::Debug, "h2::codec", Level::WARN));
        assert!(!shows(LogLevel::Debug, "h2::codec", Level::INFO));
        assert!(!shows(LogLevel::Error, "h2::codec", Level::WARN));
        assert!(shows(LogLevel::Trace, "h2::codec", Level::TRACE));
    }

    #[test]
    fn an_unusable_log_file_is_a_configuration_failure() {
        let dir = tempfile::tempdir().expect("temp dir");
        for path in [dir.path().to_owned(), dir.path().join("no/such")] {
            let refused = start(LogLevel::Info, LogFormat::Text, Some(&path));
            let failure = refused.expect_err("no file");
            assert_eq!(failure.exit_code(), 2);
            let sentence = failure.to_string();
            let name = path.display().to_string();
            assert!(sentence.contains("--log-file") && sentence.contains(&name));
        }
    }
}
