//! Validates a whole file before anything is written, and reports its contents and errors.

use std::fmt::Write;

use serde::Serialize;
use tinykv_console::failure::Failure;
use tinykv_console::output::{self, Output};
use tinykv_console::progress::{Progress, TransferStats, format_records};
use tinykv_records::{Problem, UtcTime, WrittenRecord};
use tokio::sync::mpsc;

use super::is_zero;
use super::read::{Batch, ReaderEvent};
use crate::libraries;

/// Maximum number of records in the preview.
const PREVIEW_RECORDS_MAX: usize = 10;

/// Maximum number of characters per record in the table preview.
const PREVIEW_CHARACTERS_MAX: usize = 100;

/// Maximum number of distinct problems to report. Further problems are only counted.
const PROBLEMS_MAX: usize = 20;

/// The result of validating a file.
#[derive(Debug, Default, Serialize)]
pub(super) struct CheckReport {
    #[serde(flatten)]
    moved: TransferStats,
    /// Number of expired records, which are not written.
    expired: u64,
    /// Number of records of locks, which are not written.
    #[serde(skip_serializing_if = "is_zero")]
    locks: u64,
    /// A description of the format in which the file was read.
    read_as: String,
    /// Signs that the file is incomplete or was misread.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) warnings: Vec<String>,
    /// The first lines of Redis's libraries of functions.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    libraries: Vec<String>,
    /// Descriptions of the keys and libraries that an import would skip.
    #[serde(skip)]
    left_out: Vec<String>,
    /// The first records.
    first: Vec<WrittenRecord>,
    problems: Vec<ProblemCount>,
    /// Number of lines that are not valid records.
    wrong: u64,
    /// The first records, formatted for table output.
    #[serde(skip)]
    shown: Vec<String>,
    /// Size of the text in bytes.
    #[serde(skip)]
    pub(super) text_bytes: u64,
}

/// A problem, with its first location and its number of occurrences.
#[derive(Debug, Serialize)]
struct ProblemCount {
    line: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    column: Option<u64>,
    what: String,
    times: u64,
}

impl CheckReport {
    /// Consumes the reader's messages until the end of the input.
    pub(super) async fn read(
        mut events: mpsc::Receiver<ReaderEvent>,
        progress: &Progress,
    ) -> CheckReport {
        let mut checked = CheckReport::default();
        let now = UtcTime::now();
        while let Some(event) = events.recv().await {
            match event {
                ReaderEvent::Batch(batch) => {
                    checked.add(&batch, now);
                    progress.advance(batch.text_bytes, checked.moved.records);
                }
                ReaderEvent::Problem(problem) => checked.add_problem(problem),
                ReaderEvent::Layout(outcome) => {
                    (checked.read_as, checked.warnings) = (outcome.layout, outcome.warnings);
                    checked.libraries = outcome
                        .libraries
                        .iter()
                        .map(|it| libraries::title(it))
                        .collect();
                    checked.left_out = libraries::check(&outcome.libraries);
                    checked.left_out.extend(outcome.left_out);
                }
            }
        }
        checked
    }

    fn add(&mut self, batch: &Batch, now: UtcTime) {
        self.text_bytes += batch.text_bytes;
        self.locks += batch.locks;
        for record in &batch.records {
            if record.expires_at.is_some_and(|at| at <= now) {
                self.expired += 1;
                continue;
            }
            self.moved.add(&record.key, &record.value);
            if self.first.len() < PREVIEW_RECORDS_MAX {
                let (key, value, expires_at) = (&record.key, &record.value, record.expires_at);
                let kind = record.chunk().map(|chunk| chunk.kind.name());
                let mut first =
                    WrittenRecord::new(key, kind.is_none().then_some(value), expires_at);
                first.kind = kind;
                self.first.push(first);
                let value = &kind.map_or(value.clone(), |kind| format!("({kind})").into());
                let mut line = Vec::new();
                tinykv_records::write_line(&mut line, key, value);
                let line = String::from_utf8_lossy(&line);
                self.shown
                    .push(line.chars().take(PREVIEW_CHARACTERS_MAX).collect());
            }
        }
    }

    /// Prints the result of `--check`. Fails if an import would fail, or skip anything.
    pub(super) fn conclude(mut self, output: Output) -> Result<(), Failure> {
        for list in std::mem::take(&mut self.left_out) {
            self.add_problem(Problem::at(0, None, list));
        }
        self.print(output);
        self.problems()
            .map_or(Ok(()), |it| Err(Failure::Refused(it)))
    }

    fn add_problem(&mut self, problem: Problem) {
        self.wrong += 1;
        let Problem {
            line, column, what, ..
        } = problem;
        if let Some(found) = self.problems.iter_mut().find(|found| found.what == what) {
            found.times += 1;
        } else if self.problems.len() < PROBLEMS_MAX {
            self.problems.push(ProblemCount {
                line,
                column,
                what,
                times: 1,
            });
        }
    }

    /// Returns the problems, one per line, or `None` if there are none.
    pub(super) fn problems(&self) -> Option<String> {
        let mut text = String::new();
        for found in &self.problems {
            let problem = Problem::at(found.line, found.column, found.what.clone());
            // Writing to a string cannot fail.
            let _ = write!(text, "{problem}");
            let _ = match found.times - 1 {
                0 => writeln!(text),
                1 => writeln!(text, " (and in 1 more line)"),
                more => writeln!(text, " (and in {more} more lines)"),
            };
        }
        let listed: u64 = self.problems.iter().map(|found| found.times).sum();
        if self.wrong > listed {
            let _ = writeln!(text, "and {} other problems", self.wrong - listed);
        }
        (!text.is_empty()).then(|| text.trim_end().to_owned())
    }

    fn print(&self, output: Output) {
        if output == Output::Json {
            output::print_json(self);
            return;
        }
        output::print_line(&format!(
            "would write {}, {}; read as {}",
            format_records(self.moved.records),
            output::format_size(self.moved.bytes),
            self.read_as
        ));
        if self.expired > 0 {
            output::print_line(&format!(
                "expired, not written: {}",
                format_records(self.expired)
            ));
        }
        if self.locks > 0 {
            output::print_line(&format!(
                "locks, not written: {}",
                format_records(self.locks)
            ));
        }
        for title in &self.libraries {
            output::print_line(&format!("would load the functions of `{title}`"));
        }
        for line in &self.shown {
            output::print_line(&format!("  {line}"));
        }
        if self.moved.records > self.shown.len() as u64 {
            output::print_line("  …");
        }
    }
}
