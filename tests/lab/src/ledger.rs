//! Appends results to `tests/ledger.jsonl`. Only the run that measured a result writes it; the file
//! is never edited by hand.

use std::fs::OpenOptions;
use std::io::{self, Write};
use std::path::Path;
use std::process::Command;

use serde::Serialize;

#[derive(Serialize)]
struct Line<'a, T> {
    kind: &'a str,
    /// The commit that this program was built from, with `+` appended if the working tree has
    /// changes.
    commit: String,
    /// The arguments of the run.
    command: String,
    figures: &'a T,
}

/// Appends one line.
///
/// # Errors
/// The file cannot be written.
pub fn append<T: Serialize>(path: &Path, kind: &str, figures: &T) -> io::Result<()> {
    let mut arguments: Vec<String> = std::env::args().collect();
    if let Some(program) = arguments.first_mut() {
        *program = Path::new(program)
            .file_name()
            .map_or_else(String::new, |name| name.to_string_lossy().into_owned());
    }
    let line = Line {
        kind,
        commit: commit(),
        command: arguments.join(" "),
        figures,
    };
    let mut text = serde_json::to_string(&line)?;
    text.push('\n');
    OpenOptions::new()
        .create(true)
        .append(true)
        .open(path)?
        .write_all(text.as_bytes())
}

/// Appends a line to the ledger at the absolute path in `TINYKV_LEDGER`, if that is set. Tests use
/// this to record the results of their long variants.
///
/// # Errors
/// The file cannot be written.
pub fn append_if_asked<T: Serialize>(kind: &str, figures: &T) -> io::Result<()> {
    match std::env::var_os("TINYKV_LEDGER") {
        Some(path) => append(Path::new(&path), kind, figures),
        None => Ok(()),
    }
}

/// Returns the commit that this code was built from. A program may be older than the checkout, so
/// it uses `BUILT_FROM`. A test that includes this file by path has no such value, but was just
/// built, so it uses `HEAD`.
fn commit() -> String {
    let git = |arguments: &[&str]| {
        let output = Command::new("git").args(arguments).output().ok()?;
        let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
        output.status.success().then_some(text)
    };
    let commit = super::BUILT_FROM
        .map(str::to_owned)
        .or_else(|| git(&["rev-parse", "--short=12", "HEAD"]))
        .unwrap_or_else(|| "unknown".to_owned());
    let changes = git(&["status", "--porcelain", "--untracked-files=no"]).unwrap_or_default();
    let is_changed = changes.lines().any(|line| !line.ends_with("ledger.jsonl"));
    let mark = if is_changed { "+" } else { "" };
    format!("{commit}{mark}")
}
