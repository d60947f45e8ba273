//! `import`: writes records from a file, standard input or a [`redis`] server in concurrent batches.
//!
//! A thread reads records into batches ([`read`]). A window decides which batches may be in flight
//! together, so that the last record of a key wins ([`window`]). Two modules track the outcome of
//! each batch ([`outcome`]) and the prefix of the input that is fully written ([`written_prefix`]). This module
//! moves batches between them. A file is validated completely before the first write ([`check`]).
//!
//! A rejected record stops the import: the command stops reading, waits for the batches in flight,
//! and reports the written, undetermined and unwritten records. An undetermined record, whose write
//! may or may not have been applied, does not stop the import. With `--resend`, such a record is
//! sent again with the same value while later batches with its key are still held back. No other
//! code resends undetermined writes. The report counts undetermined records rather than keys: even
//! if a later record of the same key was written, the earlier write may still arrive and overwrite
//! it.

mod check;
mod follow;
mod format_flags;
mod input;
mod load;
mod outcome;
mod read;
mod redis;
mod source;
mod target;
mod window;
mod written_prefix;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use futures::future::OptionFuture;
use futures::stream::{FuturesUnordered, StreamExt};
use serde::Serialize;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::key_kind::KeyKind;
use tinykv_console::output::{self, Output};
use tinykv_console::progress::{Progress, TransferStats, format_records};
use tinykv_console::signals::Signals;
use tinykv_records::{Outcome, Record, UtcTime};
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::collections::Client;
use super::libraries;
use super::redis::address::RedisArgs;
use check::CheckReport;
use follow::Follow;
use format_flags::FormatArgs;
use input::Input;
use outcome::BatchOutcome;
use read::{Batch, ReaderEvent, ReaderOptions};
use redis::OnWrite;
use target::Target;
use window::Window;
use written_prefix::WrittenPrefix;

/// Maximum number of ranges of undetermined lines to print.
const LINE_RANGES_MAX: usize = 20;

/// An import waits for busy stores, until no batch has been written for this long.
const BUSY_TIME_MAX: Duration = Duration::from_mins(10);

/// The arguments of `import`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Tables: TSV and CSV; the first row may name the columns [default: key, value].
JSON: {\"key\":\"a\",\"value\":\"b\"} on lines or in an array, with key_base64 and value_base64 for \
binary data; also the output of `etcdctl get -w json`.
An optional third column or field, expires_at (2026-12-18T17:00:00Z), sets when a record expires.
RDB: the snapshots of Redis and Valkey.
Files compressed with gzip or zstd are decompressed.
redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE] copies the keys of a running Redis; rediss:// uses TLS. \
Stop its writers first: the import exits with 1 if Redis was written meanwhile.

A file is checked first, and nothing is written if it has an error. A pipe is written as it is read, \
up to the first error. If a key occurs several times, its last record wins. Records of locks are left out.")]
pub struct Import {
    /// File to read, - for standard input, or the URL of a Redis server [default: -]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Write nothing; show what would be written and all errors. With --follow, Redis takes a snapshot for this
    #[arg(long)]
    check: bool,
    /// Copy a Redis into an empty cluster as its replica, and apply its writes until Ctrl-C; continues an
    /// interrupted move
    #[arg(long, conflicts_with_all = ["skip", "txn"])]
    follow: bool,
    /// With --follow, first remove ALL raw keys and functions from the cluster, and start over
    #[arg(long, requires = "follow")]
    replace: bool,
    /// Accept a copy of a Redis that was written meanwhile, such as a cache; it may lack keys and elements
    #[arg(long, conflicts_with = "follow")]
    allow_writes: bool,
    /// Number of leading records to skip; an interrupted import prints the number to resume from
    #[arg(
        long,
        value_name = "RECORDS",
        default_value = "0",
        hide_default_value = true
    )]
    skip: u64,
    /// Number of batches to write concurrently
    #[arg(long, value_name = "N", default_value = "4", value_parser = clap::value_parser!(u8).range(1..=64))]
    concurrency: u8,
    /// Resend undetermined records (the connection was lost before the response); by default they
    /// are only counted, and their line numbers printed
    #[arg(long)]
    resend: bool,
    #[command(flatten)]
    redis: RedisArgs,
    #[command(flatten)]
    kind: KeyKind,
    #[command(flatten)]
    reading: FormatArgs,
}

impl Import {
    /// Runs the command. The future is boxed, so that it is compiled in this crate.
    pub fn run(self, global: &Global) -> LocalBoxFuture<'_, Result<(), Failure>> {
        Box::pin(self.execute(global))
    }

    async fn execute(self, global: &Global) -> Result<(), Failure> {
        let source = Input::open(self.file.as_deref(), &self.redis)?;
        if self.follow {
            let Input::Redis(address) = &source else {
                return Err(Failure::Refused(
                    "--follow needs the URL of a Redis server".to_owned(),
                ));
            };
            let follow = Follow {
                global,
                address,
                replaces: self.replace,
                concurrency: self.concurrency.into(),
            };
            return if self.check {
                Box::pin(follow.check()).await
            } else {
                Box::pin(follow.run()).await
            };
        }
        let start = |plan| source.start(self.reading.format_options(), plan, self.on_write());
        let mut account = Totals::default();
        let mut text_bytes = None;
        if self.check || source.is_file() {
            let to_the_end = ReaderOptions {
                skip: 0,
                resumes_after: self.skip,
                continues_on_error: true,
                forms_runs: false,
                is_transactional: self.kind.txn,
            };
            let progress = Progress::new(source.bytes());
            let mut checked = CheckReport::read(start(to_the_end)?, &progress).await;
            progress.finish();
            if let Input::Redis(address) = &source {
                checked.warnings.extend(follow::predict_refusal(address));
            }
            warn(&checked.warnings);
            if self.check {
                return checked.conclude(global.output());
            }
            if let Some(problems) = checked.problems() {
                account.print(global.output(), Duration::ZERO);
                let sentence = format!("{problems}\nnothing was written");
                return Err(Failure::Refused(sentence));
            }
            text_bytes = Some(checked.text_bytes);
        }
        account.done = WrittenPrefix::new(self.skip);
        let plan = ReaderOptions {
            skip: self.skip,
            resumes_after: self.skip,
            continues_on_error: false,
            forms_runs: source.is_file() && !self.kind.txn,
            is_transactional: self.kind.txn,
        };
        let batches = start(plan)?;
        let target = if self.kind.txn {
            Target::Transactional(self.kind.connect(global).await?)
        } else {
            Target::Raw(Client::new(global), load::Uploads::default())
        };
        let mut import = Importer {
            target,
            input: Outcome::default(),
            resend: self.resend,
            window: Window::new(usize::from(self.concurrency)),
            progress: Progress::new(text_bytes),
            totals: account,
            end: None,
        };
        import.drive(batches, Some(Signals::listen()?)).await;
        import.target.wait_for_commits().await;
        let took = import.progress.finish();
        if !source.is_file() {
            warn(&import.input.warnings);
        }
        import.totals.print(global.output(), took);
        let failure = match import.end {
            Some(failure) => failure,
            None => match import.totals.check_determined() {
                Ok(()) => return complete(import.input, global).await,
                Err(failure) => failure,
            },
        };
        Err(match source {
            Input::File { .. } => failure.with_line(&import.totals.resume_hint()),
            Input::Redis(_) => failure,
        })
    }

    fn on_write(&self) -> OnWrite {
        match (self.allow_writes, self.check) {
            (true, _) => OnWrite::Ignore,
            // A check usually runs before the writers are stopped.
            (false, true) => OnWrite::Warn,
            (false, false) => OnWrite::Fail,
        }
    }
}

/// Ends an import whose records are all written: loads the libraries, and fails if anything was left out.
async fn complete(input: Outcome, global: &Global) -> Result<(), Failure> {
    match (
        libraries::load(global, &input.libraries).await,
        input.left_out,
    ) {
        (loaded, None) => loaded,
        (Ok(()), Some(list)) => Err(Failure::Refused(list)),
        (Err(failure), Some(list)) => Err(failure.with_line(&list)),
    }
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

fn warn(warnings: &[String]) {
    for warning in warnings {
        output::print_note(&format!("warning: {warning}"));
    }
}

/// The state of a running import.
struct Importer {
    target: Target,
    /// The findings of the reader, once it has ended.
    input: Outcome,
    resend: bool,
    window: Window,
    progress: Progress,
    totals: Totals,
    /// The failure that stopped the import, if any.
    end: Option<Failure>,
}

impl Importer {
    /// Reads and writes batches until the input ends or the import is stopped. Returns once no
    /// batch is in flight.
    async fn drive(
        &mut self,
        mut batches: mpsc::Receiver<ReaderEvent>,
        mut signals: Option<Signals>,
    ) {
        let mut in_progress = FuturesUnordered::new();
        let mut next: Option<Batch> = None;
        let (mut more, mut written_at) = (true, Instant::now());
        loop {
            if self.end.is_some() {
                next = None;
                more = false;
            }
            if let Some(batch) = next.take() {
                if self.window.admits(&batch) {
                    self.window.start(&batch);
                    in_progress.push(self.target.clone().write(batch, self.resend));
                } else {
                    next = Some(batch);
                }
            }
            if !more && next.is_none() && in_progress.is_empty() {
                return;
            }
            tokio::select! {
                Some((batch, fate)) = in_progress.next() => {
                    // The batch stays in the window, so no later write to its keys overtakes it.
                    let may_wait = self.end.is_none() && written_at.elapsed() < BUSY_TIME_MAX;
                    if may_wait && fate.may_repeat(&batch) {
                        // The progress shows that the import still runs.
                        self.progress.advance(0, self.totals.done.records());
                        in_progress.push(self.target.clone().write(batch, self.resend));
                        continue;
                    }
                    written_at = Instant::now();
                    self.window.finish(&batch);
                    self.on_written(&batch, fate);
                }
                read = batches.recv(), if more && next.is_none() => match read {
                    Some(ReaderEvent::Batch(mut batch)) => {
                        self.totals.drop_expired(&mut batch);
                        next = Some(batch);
                    }
                    Some(ReaderEvent::Problem(problem)) => {
                        self.end_with(Failure::Refused(problem.to_string()));
                    }
                    Some(ReaderEvent::Layout(outcome)) => self.input = outcome,
                    None => more = false,
                },
                Some(()) = OptionFuture::from(signals.as_mut().map(Signals::next)), if self.end.is_none() => {
                    self.end_with(Failure::Refused("interrupted".to_owned()));
                }
            }
        }
    }

    fn on_written(&mut self, batch: &Batch, fate: BatchOutcome) {
        self.totals.add(batch, &fate);
        self.progress
            .advance(batch.text_bytes, self.totals.done.records());
        if let Some(failure) = fate.refused {
            self.end_with(failure);
        }
    }

    /// Stops the import. Only the first failure is kept and printed.
    fn end_with(&mut self, failure: Failure) {
        self.end.get_or_insert(failure);
    }
}

/// The outcome of all records so far.
#[derive(Debug, Default)]
struct Totals {
    written: TransferStats,
    /// The records of incomplete collections, by key. They count as written with the last one.
    incomplete: BTreeMap<Bytes, TransferStats>,
    undetermined: u64,
    not_written: u64,
    /// Number of resent records, counting every resend.
    resent: u64,
    /// Number of records that expired before they could be written.
    expired: u64,
    /// Number of records that were left out because they are locks.
    locks: u64,
    /// The prefix of the input that is fully written.
    done: WrittenPrefix,
    /// The first and last line of each range of undetermined records, for up to [`LINE_RANGES_MAX`]
    /// ranges.
    line_ranges: Vec<(u64, u64)>,
    undetermined_error: Option<String>,
}

/// The JSON summary of an import.
#[derive(Serialize)]
struct Summary {
    #[serde(flatten)]
    written: TransferStats,
    undetermined: u64,
    not_written: u64,
    resent: u64,
    expired: u64,
    #[serde(skip_serializing_if = "is_zero")]
    locks: u64,
    /// The value of `--skip` that resumes this import.
    next_skip: u64,
    seconds: f64,
}

impl Totals {
    fn drop_expired(&mut self, batch: &mut Batch) {
        if batch
            .records
            .iter()
            .all(|record| record.expires_at.is_none())
        {
            return;
        }
        let now = UtcTime::now();
        let before = batch.records.len();
        let lives = |record: &Record| record.expires_at.is_none_or(|at| at > now);
        batch.records.retain(lives);
        self.expired += (before - batch.records.len()) as u64;
    }

    fn add(&mut self, batch: &Batch, fate: &BatchOutcome) {
        if fate.undetermined.is_empty() && fate.not_written.is_empty() && batch.before < batch.end {
            self.done.add(batch.before, batch.end);
        }
        for record in &batch.records {
            if fate.undetermined.contains(&record.key) {
                self.undetermined += 1;
                self.add_line(record.line);
            } else if fate.not_written.contains(&record.key) {
                self.not_written += 1;
            } else {
                self.add_written(record);
            }
        }
        self.locks += batch.locks;
        self.resent += fate.resent;
        if self.undetermined_error.is_none() {
            self.undetermined_error.clone_from(&fate.undetermined_error);
        }
    }

    fn add_written(&mut self, record: &Record) {
        let earlier = self.incomplete.remove(&record.key);
        let mut value = earlier
            .filter(|_| record.is_continuation())
            .unwrap_or_default();
        value.add(&record.key, &record.value);
        if record.is_last() {
            self.written.records += value.records;
            self.written.bytes += value.bytes;
        } else {
            self.incomplete.insert(record.key.clone(), value);
        }
    }

    fn add_line(&mut self, line: u64) {
        if let Some((_, last)) = self.line_ranges.last_mut()
            && *last + 1 == line
        {
            *last = line;
        } else if self.line_ranges.len() < LINE_RANGES_MAX {
            self.line_ranges.push((line, line));
        }
    }

    /// Fails with exit code 2 if any record is undetermined.
    fn check_determined(&self) -> Result<(), Failure> {
        if self.undetermined == 0 {
            return Ok(());
        }
        Err(Failure::Unreachable(format!(
            "{} are undetermined: they may have been written or not. Import the same file again, or use \
             --resend next time\n{}",
            self.undetermined_lines(),
            self.undetermined_error
                .as_deref()
                .unwrap_or("no answer came")
        )))
    }

    /// Describes how many records were written and which `--skip` value resumes the import.
    fn resume_hint(&self) -> String {
        let written = format_records(self.written.records);
        let were = if self.written.records == 1 {
            "was"
        } else {
            "were"
        };
        match self.done.records() {
            0 => format!("{written} {were} written"),
            done => format!(
                "{written} {were} written; to resume, run the command again with --skip {done}"
            ),
        }
    }

    /// Describes the undetermined records, as in "1025 records (lines 1-1024, 2000)".
    fn undetermined_lines(&self) -> String {
        let mut runs = self.line_ranges.clone();
        runs.sort_unstable();
        let listed: u64 = runs.iter().map(|(first, last)| last - first + 1).sum();
        let run = |(first, last): &(u64, u64)| {
            if first == last {
                first.to_string()
            } else {
                format!("{first}-{last}")
            }
        };
        let lines: Vec<String> = runs.iter().map(run).collect();
        let others = match self.undetermined - listed {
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
            format_records(self.undetermined),
            lines.join(", ")
        )
    }

    fn print(&self, output: Output, took: Duration) {
        if output == Output::Json {
            output::print_json(&Summary {
                written: self.written,
                undetermined: self.undetermined,
                not_written: self.not_written,
                resent: self.resent,
                expired: self.expired,
                locks: self.locks,
                next_skip: self.done.records(),
                seconds: took.as_secs_f64(),
            });
            return;
        }
        output::print_line(&format!(
            "imported {}, {} undetermined",
            self.written.summary(took),
            self.undetermined
        ));
        if self.resent > 0 {
            output::print_line(&format!("resent: {}", format_records(self.resent)));
        }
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
        if self.not_written > 0 {
            output::print_line(&format!("refused: {}", format_records(self.not_written)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undetermined_lines_are_reported_as_ranges() {
        let mut batch = Batch::default();
        let mut fate = BatchOutcome::default();
        for line in 1..=60 {
            let key = Bytes::from(line.to_string());
            if line <= 4 || line % 2 == 0 {
                fate.undetermined.insert(key.clone());
            }
            batch.push(Record {
                line,
                key,
                value: Bytes::from_static(b"v"),
                is_chunk: false,
                expires_at: None,
                text_bytes: 5,
            });
        }
        let mut account = Totals::default();
        account.add(&batch, &fate);
        assert_eq!(account.undetermined, 32);
        assert_eq!(account.written.records, 28);
        let text = account.undetermined_lines();
        assert!(text.starts_with("32 records (lines 1-4, 6, 8, "), "{text}");
        assert!(text.ends_with(" 42 and 9 others)"), "{text}");
        assert_eq!(account.check_determined().expect_err("lost").exit_code(), 2);
    }
}
