//! Log lines on standard error or in a file, as text for people or JSON for collectors.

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
use writer::{Lines, Target};

/// The log of this process.
static LINES: OnceLock<Lines> = OnceLock::new();

/// The level in force, and the means to change it.
static LEVEL: Mutex<Option<(LogLevel, reload::Handle<Targets, Registry>)>> = Mutex::new(None);

/// The least important messages that are logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogLevel {
    /// The process cannot go on, or lost something.
    Error,
    /// Something an operator should look at.
    Warn,
    /// What happens once in a while: start, stop, elections, schedules.
    Info,
    /// What happens often, every call included, for finding a fault.
    Debug,
    /// Everything, the libraries included.
    Trace,
}

/// How log lines look.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// One line for people.
    Text,
    /// One JSON object on a line.
    Json,
}

/// Sends the events of the whole process to the file, or to standard error. Libraries below (HTTP,
/// h2) speak only from `warn` up unless the level is `trace`. What cannot be written is left out.
///
/// # Errors
/// [`Failure::Configuration`] when the file cannot be opened.
pub fn start(level: LogLevel, format: LogFormat, file: Option<&Path>) -> Result<(), Failure> {
    let target = match file {
        None => Target::StandardError,
        Some(path) => Target::open(path.to_owned()).map_err(|error| {
            let path = path.display();
            Failure::configuration(format!("cannot write to --log-file {path}: {error}"))
        })?,
    };
    let lines = Lines::to(target)
        .map_err(|error| Failure::other(format!("cannot start a thread for the log: {error}")))?;
    let lines = LINES.get_or_init(|| lines);
    let (filter, handle) = reload::Layer::new(events_of(level));
    let filtered = tracing_subscriber::registry().with(filter);
    let layer = tracing_subscriber::fmt::layer()
        .with_writer(lines.clone())
        .log_internal_errors(false)
        .with_ansi(file.is_none() && std::io::stderr().is_terminal());
    // An embedding program (the playground, a test) may have set a subscriber first; then it
    // decides where lines go, which is no failure of this process.
    let installed = match format {
        LogFormat::Text => filtered.with(layer).try_init(),
        LogFormat::Json => filtered.with(layer.json()).try_init(),
    };
    if installed.is_ok() {
        *LEVEL.lock() = Some((level, handle));
    }
    Ok(())
}

/// The level in force, after it is set to `wanted`. `None` if an embedding program decides.
pub(crate) fn level(wanted: Option<LogLevel>) -> Option<LogLevel> {
    let mut level = LEVEL.lock();
    let (level, handle) = level.as_mut()?;
    if let Some(wanted) = wanted {
        handle.reload(events_of(wanted)).ok()?;
        *level = wanted;
    }
    Some(*level)
}

/// The events that a level lets through.
fn events_of(level: LogLevel) -> Targets {
    let level = match level {
        LogLevel::Error => LevelFilter::ERROR,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Trace => return Targets::new().with_default(LevelFilter::TRACE),
    };
    let libraries = ["h2", "hyper", "tower", "tonic"];
    Targets::new()
        .with_default(level)
        .with_targets(libraries.map(|name| (name, level.min(LevelFilter::WARN))))
}

/// Whether standard error shows nothing of the log.
pub(crate) fn is_file() -> bool {
    LINES.get().is_some_and(Lines::is_file)
}

/// Opens the log file anew, after it was renamed.
pub(crate) fn reopen() {
    if let Some(lines) = LINES.get() {
        lines.reopen();
    }
}

/// Waits until all lines so far are written, but not longer than `patience`.
pub(crate) fn flush(patience: Duration) {
    if let Some(lines) = LINES.get() {
        lines.flush(patience);
    }
}

/// Lines that could not be written since the start.
pub(crate) fn lost_lines() -> u64 {
    LINES.get().map_or(0, Lines::lost)
}

#[cfg(test)]
mod tests {
    use tracing::Level;

    use super::*;

    #[test]
    fn libraries_speak_from_warnings_up() {
        let shows = |level, target: &str, event| events_of(level).would_enable(target, &event);
        assert!(shows(LogLevel::Info, "tinykv_store::run", Level::INFO));
        assert!(!shows(LogLevel::Info, "tinykv_store::run", Level::DEBUG));
        assert!(shows(LogLevel::Debug, "h2::codec", Level::WARN));
        assert!(!shows(LogLevel::Debug, "h2::codec", Level::INFO));
        assert!(!shows(LogLevel::Error, "h2::codec", Level::WARN));
        assert!(shows(LogLevel::Trace, "h2::codec", Level::TRACE));
    }

    #[test]
    fn a_log_file_that_cannot_be_is_refused_in_one_sentence() {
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
