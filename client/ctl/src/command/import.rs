//! `import`: records from a file or standard input, written in batches, several at once.
//!
//! The parts: a thread reads records into batches ([`read`]), a window says which batches may be
//! under way together so that the last record of a key wins ([`window`]), each batch's answers are
//! kept account of ([`fate`]), and so is how much of the input is written without a gap ([`done`]).
//! This file moves batches between them. A file is read to its end first ([`check`]).
//!
//! A record that is refused ends the import: nothing more is read, what is under way is waited
//! for, and the records written, undetermined and not written are told. A record whose fate is
//! unknown does not end it. With `--resend` it is sent again, with its own value, while its key is
//! still kept from later batches; this is the only place where anything does so. Undetermined is
//! told of records, not of keys: a later record of the key may have been written since, but as
//! the earlier write may still arrive, it is not certain that the later one stays.

mod check;
mod choices;
mod done;
mod fate;
mod read;
mod source;
mod target;
mod window;

use std::path::PathBuf;
use std::time::Duration;

use futures::stream::{FuturesUnordered, StreamExt};
use serde::Serialize;
use tokio::sync::mpsc;

use self::check::Checked;
use self::choices::Reading;
use self::done::Done;
use self::fate::Fate;
use self::read::{Batch, Plan, Told};
use self::source::Source;
use self::target::Target;
use self::window::Window;
use super::key_kind::KeyKind;
use super::progress::{Moved, Progress, records};
use super::{Failure, Global, data};
use crate::output::{self, Output};
use crate::records::{Moment, Record};
use crate::signals::Signals;

/// Runs of undetermined lines that are printed.
const RUNS_MAX: usize = 20;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Tables: TSV and CSV; the first row may name the columns [default: key, value].
JSON: {\"key\":\"a\",\"value\":\"b\"} on lines or in an array, with key_base64 and value_base64 for \
binary data; also the output of `etcdctl get -w json`.
An optional third column or field, expires_at (2026-12-18T17:00:00Z), sets when a record expires.
Files compressed with gzip or zstd are decompressed.

A file is checked first, and nothing is written if it has an error. A pipe is written as it is read, \
up to the first error. If a key occurs several times, its last record counts.")]
pub(crate) struct Import {
    /// File to read; - for standard input [default: -]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Write nothing; show what would be written and all errors
    #[arg(long)]
    check: bool,
    /// Skip this many records at the beginning; an interrupted import prints the number
    #[arg(
        long,
        value_name = "RECORDS",
        default_value = "0",
        hide_default_value = true
    )]
    skip: u64,
    /// Number of batches written at the same time
    #[arg(long, value_name = "N", default_value = "4", value_parser = clap::value_parser!(u8).range(1..=64))]
    concurrency: u8,
    /// Send undetermined records again (the connection was lost before the answer); without this
    /// flag, they are counted and their lines printed
    #[arg(long)]
    resend: bool,
    #[command(flatten)]
    kind: KeyKind,
    #[command(flatten)]
    reading: Reading,
}

impl Import {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let path = self.file.as_deref().filter(|file| file.as_os_str() != "-");
        let name = path.map_or("standard input".into(), |path| path.to_string_lossy());
        let wrong = |error| Failure::Refused(format!("{name}: {error}"));
        let source = Source::open(path).map_err(wrong)?;
        let start = |plan| {
            let (input, patience) = source.input()?;
            read::start(input, patience, self.reading.choices(), plan)
        };
        let mut account = Account::default();
        let mut text_bytes = None;
        if self.check || source.is_file() {
            let to_the_end = Plan {
                skip: 0,
                to_the_end: true,
                is_transactional: self.kind.txn,
            };
            let progress = Progress::new(source.bytes);
            let checked = Checked::read(start(to_the_end).map_err(wrong)?, &progress).await;
            progress.finish();
            warn(&checked.warnings);
            let problems = checked.problems();
            if self.check {
                checked.print(global.output());
                return problems.map_or(Ok(()), |problems| Err(Failure::Refused(problems)));
            }
            if let Some(problems) = problems {
                account.print(global.output(), Duration::ZERO);
                let sentence = format!("{problems}\nnothing was written");
                return Err(Failure::Refused(sentence));
            }
            text_bytes = Some(checked.text_bytes);
        }
        account.done = Done::new(self.skip);
        let plan = Plan {
            skip: self.skip,
            to_the_end: false,
            is_transactional: self.kind.txn,
        };
        let batches = start(plan).map_err(wrong)?;
        let target = match self.kind.txn {
            true => Target::Transactional(self.kind.connect(global).await?),
            false => Target::Raw(data::connect(global)),
        };
        let mut import = Running {
            target,
            warnings: Vec::new(),
            resend: self.resend,
            window: Window::new(usize::from(self.concurrency)),
            progress: Progress::new(text_bytes),
            account,
            end: None,
        };
        import.drive(batches, Signals::listen()?).await;
        import.target.settle().await;
        let took = import.progress.finish();
        if !source.is_file() {
            warn(&import.warnings);
        }
        import.account.print(global.output(), took);
        let failure = match import.end {
            Some(failure) => failure,
            None => match import.account.verdict() {
                Ok(()) => return Ok(()),
                Err(failure) => failure,
            },
        };
        Err(failure.and(&import.account.what_is_left()))
    }
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        output::note(&format!("warning: {warning}"));
    }
}

/// An import under way.
struct Running {
    target: Target,
    warnings: Vec<String>,
    resend: bool,
    window: Window,
    progress: Progress,
    account: Account,
    /// Why no more is read.
    end: Option<Failure>,
}

impl Running {
    /// Reads and writes to the end of the input, or until something ends it; returns when nothing
    /// is under way any more.
    async fn drive(&mut self, mut batches: mpsc::Receiver<Told>, mut signals: Signals) {
        let mut under_way = FuturesUnordered::new();
        let mut next: Option<Batch> = None;
        let mut more = true;
        loop {
            if self.end.is_some() {
                next = None;
                more = false;
            }
            if let Some(batch) = next.take() {
                if self.window.admits(&batch) {
                    self.window.start(&batch);
                    under_way.push(self.target.clone().write(batch, self.resend));
                } else {
                    next = Some(batch);
                }
            }
            if !more && next.is_none() && under_way.is_empty() {
                return;
            }
            tokio::select! {
                Some((batch, fate)) = under_way.next() => {
                    self.window.finish(&batch);
                    self.on_written(&batch, fate);
                }
                read = batches.recv(), if more && next.is_none() => match read {
                    Some(Told::Batch(mut batch)) => {
                        self.account.leave_out_expired(&mut batch);
                        next = Some(batch);
                    }
                    Some(Told::Problem(problem)) => {
                        self.end_with(Failure::Refused(problem.to_string()));
                    }
                    Some(Told::Layout(outcome)) => self.warnings = outcome.warnings,
                    None => more = false,
                },
                () = signals.next(), if more => {
                    self.end_with(Failure::Refused("interrupted".to_owned()));
                }
            }
        }
    }

    fn on_written(&mut self, batch: &Batch, fate: Fate) {
        self.account.add(batch, &fate);
        self.progress
            .advance(batch.text_bytes, self.account.done.records());
        if let Some(failure) = fate.refused {
            self.end_with(failure);
        }
    }

    /// The first reason is printed.
    fn end_with(&mut self, failure: Failure) {
        self.end.get_or_insert(failure);
    }
}

/// What became of all records so far.
#[derive(Debug, Default)]
struct Account {
    written: Moved,
    undetermined: u64,
    not_written: u64,
    /// Records sent again, each time counted.
    resent: u64,
    /// Records that had expired before they could be written.
    expired: u64,
    /// Records at the beginning of the input that are written.
    done: Done,
    /// First and last line of runs of undetermined records; at most [`RUNS_MAX`].
    runs: Vec<(u64, u64)>,
    doubt: Option<String>,
}

/// The account as it is printed.
#[derive(Serialize)]
struct Summary {
    #[serde(flatten)]
    written: Moved,
    undetermined: u64,
    not_written: u64,
    resent: u64,
    expired: u64,
    /// What `--skip` is given to go on from here.
    next_skip: u64,
    seconds: f64,
}

impl Account {
    fn leave_out_expired(&mut self, batch: &mut Batch) {
        if batch
            .records
            .iter()
            .all(|record| record.expires_at.is_none())
        {
            return;
        }
        let now = Moment::now();
        let before = batch.records.len();
        let lives = |record: &Record| record.expires_at.is_none_or(|at| at > now);
        batch.records.retain(lives);
        self.expired += (before - batch.records.len()) as u64;
    }

    fn add(&mut self, batch: &Batch, fate: &Fate) {
        if fate.undetermined.is_empty() && fate.not_written.is_empty() {
            self.done.add(batch.before, batch.end);
        }
        for record in &batch.records {
            if fate.undetermined.contains(&record.key) {
                self.undetermined += 1;
                self.add_line(record.line);
            } else if fate.not_written.contains(&record.key) {
                self.not_written += 1;
            } else {
                self.written.add(&record.key, &record.value);
            }
        }
        self.resent += fate.resent;
        if self.doubt.is_none() {
            self.doubt.clone_from(&fate.doubt);
        }
    }

    fn add_line(&mut self, line: u64) {
        if let Some((_, last)) = self.runs.last_mut()
            && *last + 1 == line
        {
            *last = line;
        } else if self.runs.len() < RUNS_MAX {
            self.runs.push((line, line));
        }
    }

    /// Exit code 2 when an answer got lost.
    fn verdict(&self) -> Result<(), Failure> {
        if self.undetermined == 0 {
            return Ok(());
        }
        Err(Failure::Unreachable(format!(
            "{} are undetermined: they may have been written or not. Import the same file again, or use \
             --resend next time\n{}",
            self.undetermined_lines(),
            self.doubt.as_deref().unwrap_or("no answer came")
        )))
    }

    /// "; 2000 records were written; to go on behind them, give --skip 2000".
    fn what_is_left(&self) -> String {
        let written = records(self.written.records);
        let were = if self.written.records == 1 {
            "was"
        } else {
            "were"
        };
        match self.done.records() {
            0 => format!("{written} {were} written"),
            done => format!(
                "{written} {were} written; to go on where it stopped, repeat it with --skip {done}"
            ),
        }
    }

    /// "1025 records (lines 1-1024, 2000)".
    fn undetermined_lines(&self) -> String {
        let mut runs = self.runs.clone();
        runs.sort_unstable();
        let told: u64 = runs.iter().map(|(first, last)| last - first + 1).sum();
        let run = |(first, last): &(u64, u64)| match first == last {
            true => first.to_string(),
            false => format!("{first}-{last}"),
        };
        let lines: Vec<String> = runs.iter().map(run).collect();
        let others = match self.undetermined - told {
            0 => String::new(),
            others => format!(" and {others} others"),
        };
        let word = if self.undetermined == 1 {
            "line"
        } else {
            "lines"
        };
        format!(
            "{} ({word} {}{others})",
            records(self.undetermined),
            lines.join(", ")
        )
    }

    fn print(&self, output: Output, took: Duration) {
        if output == Output::Json {
            output::json(&Summary {
                written: self.written,
                undetermined: self.undetermined,
                not_written: self.not_written,
                resent: self.resent,
                expired: self.expired,
                next_skip: self.done.records(),
                seconds: took.as_secs_f64(),
            });
            return;
        }
        output::line(&format!(
            "imported {}, {} undetermined",
            self.written.sentence(took),
            self.undetermined
        ));
        if self.resent > 0 {
            output::line(&format!("resent: {}", records(self.resent)));
        }
        if self.expired > 0 {
            output::line(&format!("expired, not written: {}", records(self.expired)));
        }
        if self.not_written > 0 {
            output::line(&format!("refused: {}", records(self.not_written)));
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    #[test]
    fn the_account_names_lines_in_runs() {
        let mut batch = Batch::default();
        let mut fate = Fate::default();
        for line in 1..=60 {
            let key = Bytes::from(line.to_string());
            if line <= 4 || line % 2 == 0 {
                fate.undetermined.insert(key.clone());
            }
            batch.push(Record {
                line,
                key,
                value: Bytes::from_static(b"v"),
                expires_at: None,
                text_bytes: 5,
            });
        }
        let mut account = Account::default();
        account.add(&batch, &fate);
        assert_eq!(account.undetermined, 32);
        assert_eq!(account.written.records, 28);
        let told = account.undetermined_lines();
        assert!(told.starts_with("32 records (lines 1-4, 6, 8, "), "{told}");
        assert!(told.ends_with(" 42 and 9 others)"), "{told}");
        assert_eq!(account.verdict().expect_err("lost").exit_code(), 2);
    }
}
