//! `export`: writes the records of a range, in key order, to a file or standard output.
//!
//! Only a few pages are held in memory, regardless of the size of the range. The raw keys are those of
//! one `moment`. With `--per-page`, each page is a snapshot of only its region, and every key that exists
//! throughout the export appears exactly once (`raw`). `import` reads the output unchanged and restores
//! each record byte for byte, with its expiry time. Locks are left out, because a copy of one would
//! outlive its release.
//!
//! With `--txn`, the transactional keys are exported, all read at one timestamp (`live`). With
//! `--data-dir`, the records are read from a stopped store (`stopped`). A URL in place of the file
//! names a Redis server (`redis`).

mod live;
mod moment;
pub(crate) mod raw;
mod redis;
mod sink;
mod stopped;

use std::io::{self, ErrorKind, IsTerminal};
use std::path::PathBuf;

use futures::future::LocalBoxFuture;
use serde::Serialize;
use tinykv_client::Scan;
use tinykv_client::lock::is_lock_value;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::key_kind::KeyKind;
use tinykv_console::output::{self, Output};
use tinykv_console::progress::{Progress, TransferStats};
use tinykv_console::range::Range;
use tinykv_records::{Encoder, FileFormat, RecordFormat, UtcTime, Writer, text};
use tinykv_types::portable::Chunk;

use super::redis::address::{Address, RedisArgs};
use raw::Destination;
use sink::Sink;

/// Number of bytes to buffer before each write.
const WRITE_BUFFER_BYTES: usize = 256 << 10;

const TRANSACTIONAL_LEFT_OUT: &str = "the transactional keys; export them with --txn";
const RAW_LEFT_OUT: &str = "the raw keys; export them with --raw";

/// The arguments of `export`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
An import restores exported records byte for byte. An export holds the keys as they were at one moment, \
except for locks. It has either raw or transactional keys, so a range with transactional keys needs --raw or \
--txn.

A record that expires has a third column or field, expires_at. CSV, for spreadsheets, holds text only, and \
a cell that a spreadsheet would interpret as a formula gets a leading apostrophe, which import removes. \
Redis's collections need JSON.

A URL redis://[[USER]:PASSWORD@]HOST[:PORT][/DATABASE], alone or as --file, copies the keys and functions to \
an empty Redis; rediss:// uses TLS. Stop the writers first.

--data-dir reads the disk of a stopped store and changes nothing there. Data whose checksum is wrong is \
skipped and listed, with exit code 1. A store holds only the regions that have a replica on it: export \
several stores to get all regions.")]
pub struct Export {
    #[command(flatten)]
    range: Range,
    /// File to write, compressed if it ends in .gz or .zst; - for standard output [default: -]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Overwrite an existing file, or keys of the same names in Redis
    #[arg(long)]
    yes: bool,
    /// Format of the records [default: from the file extension (.jsonl, .json, .csv), otherwise
    /// tsv]
    #[arg(long, value_enum, value_name = "FORMAT")]
    records: Option<RecordFormat>,
    /// Write CSV cells unchanged, even if a spreadsheet would interpret them as formulas
    #[arg(long)]
    no_formula_guard: bool,
    #[command(flatten)]
    kind: KeyKind,
    /// Read each page of raw keys at its own time. This pauses no writes and keeps no old data on
    /// disk, but the export may hold parts of concurrent transactions
    #[arg(long, conflicts_with_all = ["txn", "data_dir"])]
    per_page: bool,
    /// Read the data directory of a stopped store instead of the cluster
    #[arg(long, value_name = "DIR", conflicts_with = "keyspace")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    redis: RedisArgs,
}

/// The summary of an export.
#[derive(Debug, Default, Serialize)]
struct ExportSummary {
    #[serde(flatten)]
    moved: TransferStats,
    /// The number of CSV cells that got a leading apostrophe.
    #[serde(skip_serializing_if = "is_zero")]
    guarded_cells: u64,
    /// Descriptions of the data that was not exported.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    left_out: Vec<String>,
    /// The number of collections of a stopped store that may be incomplete.
    #[serde(skip_serializing_if = "is_zero")]
    damaged_collections: u64,
    /// The number of locks that were left out.
    #[serde(skip_serializing_if = "is_zero")]
    locks: u64,
    /// Whether a stopped store has keys of the chosen kind that could not be exported.
    #[serde(skip)]
    is_incomplete: bool,
}

/// Returns whether a raw string is a lock or a waiter's reservation.
fn is_lock(value: &[u8], expires_at: Option<UtcTime>) -> bool {
    expires_at.is_some() && is_lock_value(value)
}

fn is_zero<T: Default + PartialEq>(count: &T) -> bool {
    *count == T::default()
}

impl ExportSummary {
    /// Prints a warning for each way in which the file differs from the stored data.
    fn warn(&self) {
        if self.guarded_cells > 0 {
            output::print_note(&format!(
                "cells that got a leading apostrophe, so that spreadsheets do not take them for \
                 formulas: {}; import removes it, and --no-formula-guard leaves it out",
                self.guarded_cells
            ));
        }
        if self.locks > 0 {
            output::print_note(&format!("locks that were left out: {}", self.locks));
        }
        for what in &self.left_out {
            output::print_note(&format!("not exported: {what}"));
        }
    }
}

impl Export {
    /// Runs the command. The future is boxed, so that it is compiled in this crate.
    pub fn run(self, global: &Global) -> LocalBoxFuture<'_, Result<(), Failure>> {
        Box::pin(self.execute(global))
    }

    async fn execute(self, global: &Global) -> Result<(), Failure> {
        let Some((address, range)) = self.redis_destination(global)? else {
            match self.mistaken_file() {
                // No program reads a terminal, so none can depend on this.
                Some(advice) if io::stdout().is_terminal() => return Err(Failure::Refused(advice)),
                Some(advice) => output::print_note(&advice),
                None => {}
            }
            return self.write_file(global).await;
        };
        if self.kind.txn || self.data_dir.is_some() || self.records.is_some() {
            return Err(Failure::Refused(
                "--txn, --data-dir and --records need a file, not Redis".to_owned(),
            ));
        }
        self.kind
            .require_choice(global, &range.lower, &range.upper)
            .await?;
        let mut server = redis::Server::open(&address).map_err(|it| address.attribute(it))?;
        if !self.yes {
            server.check_empty().map_err(|it| address.attribute(it))?;
        }
        Box::pin(server.copy(global, range, &self)).await
    }

    /// Returns advice if the last key looks like a file's name, which is where `import` takes its file.
    fn mistaken_file(&self) -> Option<String> {
        let key = self.range.last_text().filter(|_| self.file.is_none())?;
        let is_path = ["./", "../", "~/", "/tmp/"]
            .iter()
            .any(|it| key.starts_with(it));
        (is_path || FileFormat::is_file_name(key)).then(|| {
            let key = text::shell_quote(key);
            format!(
                "{key} is taken for a key: write a file with `--file {key}`, or confirm the key with \
                 `--file -`"
            )
        })
    }

    /// Returns the server and the range, if the file or the start key is a URL of Redis.
    fn redis_destination(&self, global: &Global) -> Result<Option<(Address, Scan)>, Failure> {
        let parse = |text: &str| Address::parse(text, &self.redis);
        if let Some(file) = &self.file {
            let (lower, upper) = self.range.bounds(global)?;
            return Ok(parse(&file.to_string_lossy())?.map(|it| {
                (
                    it,
                    Scan {
                        lower,
                        upper,
                        ..Scan::default()
                    },
                )
            }));
        }
        let (start, has_end) = self.range.start_text().unwrap_or_default();
        match parse(start)? {
            Some(_) if has_end => Err(Failure::Refused(
                "to copy a range to Redis, give its URL as --file".to_owned(),
            )),
            None if self.yes => Err(Failure::Refused(
                "--yes needs --file, or the URL of a Redis server".to_owned(),
            )),
            address => Ok(address.map(|it| (it, Scan::default()))),
        }
    }

    async fn write_file(self, global: &Global) -> Result<(), Failure> {
        let (lower, upper) = self.range.bounds(global)?;
        let file = self.file.clone().filter(|file| file.as_os_str() != "-");
        let format = FileFormat::choose(file.as_deref(), self.records).map_err(Failure::Refused)?;
        let named = |error: io::Error| {
            let name = file
                .as_ref()
                .map_or("standard output".into(), |file| file.to_string_lossy());
            Failure::Refused(format!("{name}: {error}"))
        };
        let stopped = self.data_dir.as_deref().map(stopped::open).transpose()?;
        if stopped.is_none() {
            self.kind.require_choice(global, &lower, &upper).await?;
        }
        let sink = Sink::open(file.as_deref(), self.yes).map_err(named)?;
        let progress = Progress::new(None);
        let batches =
            BatchWriter::new(format, !self.no_formula_guard, sink, &progress).map_err(named)?;
        let written = match &stopped {
            Some(store) => stopped::copy(store, &lower, &upper, &self.kind, batches),
            None => live::copy(global, Scan::range(lower, upper), &self, batches).await,
        };
        let took = progress.finish();
        let exported = match written {
            Ok(exported) => exported,
            // The reader closed the pipe, as `head` does.
            Err(CopyError::Write(error)) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            Err(CopyError::Write(error)) => return Err(named(error)),
            Err(CopyError::Read(failure)) => return Err(failure),
        };
        exported.warn();
        let sentence = exported.moved.summary(took);
        if let Some(store) = &stopped {
            return stopped::print_summary(store, exported, &sentence, global, file.is_some());
        }
        match (global.output(), &file) {
            (Output::Json, Some(_)) => output::print_json(&exported),
            _ => output::print_note(&format!("exported {sentence}")),
        }
        Ok(())
    }
}

pub(crate) enum CopyError {
    /// The records could not be read, or the output format or the server cannot take them.
    Read(Failure),
    Write(io::Error),
}

impl CopyError {
    fn read(error: impl Into<Failure>) -> CopyError {
        CopyError::Read(error.into())
    }
}

/// A buffer that encodes records and writes them in batches.
struct BatchWriter<'a> {
    writer: Writer,
    output: Encoder<Sink>,
    progress: &'a Progress,
    text: Vec<u8>,
    /// The number of elements written of the current collection.
    elements: u64,
    /// The number of locks that were left out.
    locks: u64,
    moved: TransferStats,
}

impl<'a> BatchWriter<'a> {
    fn new(
        format: FileFormat,
        guards_formulas: bool,
        sink: Sink,
        progress: &'a Progress,
    ) -> io::Result<BatchWriter<'a>> {
        let mut text = Vec::with_capacity(WRITE_BUFFER_BYTES * 2);
        Ok(BatchWriter {
            writer: Writer::begin(format, guards_formulas, &mut text),
            output: Encoder::new(sink, format.compression)?,
            progress,
            text,
            elements: 0,
            locks: 0,
            moved: TransferStats::default(),
        })
    }

    fn write_if_full(&mut self) -> Result<(), CopyError> {
        if self.text.len() >= WRITE_BUFFER_BYTES {
            self.write()
        } else {
            Ok(())
        }
    }

    /// Writes the remaining records and completes the file.
    fn finish(mut self) -> Result<ExportSummary, CopyError> {
        self.writer.end(&mut self.text);
        self.write()?;
        self.output
            .finish()
            .and_then(Sink::complete)
            .map_err(CopyError::Write)?;
        Ok(ExportSummary {
            moved: self.moved,
            guarded_cells: self.writer.guarded,
            locks: self.locks,
            ..ExportSummary::default()
        })
    }

    fn write(&mut self) -> Result<(), CopyError> {
        self.output
            .write_all(&self.text)
            .map_err(CopyError::Write)?;
        let written = self.text.len() as u64;
        self.progress.advance(written, self.moved.records);
        self.text.clear();
        Ok(())
    }
}

impl Destination for BatchWriter<'_> {
    fn add(
        &mut self,
        key: &[u8],
        value: &[u8],
        expires_at: Option<UtcTime>,
    ) -> Result<(), CopyError> {
        if is_lock(value, expires_at) {
            self.locks += 1;
            return Ok(());
        }
        self.writer
            .add(&mut self.text, key, value, expires_at)
            .map_err(|what| CopyError::Read(Failure::Refused(what)))?;
        self.moved.add(key, value);
        self.write_if_full()
    }

    /// Adds the next chunk of a collection, without its expired fields, as one or more records.
    fn add_chunk(&mut self, key: &[u8], mut chunk: Chunk) -> Result<(), CopyError> {
        let now = UtcTime::now().into();
        chunk.elements.retain(|element| !element.is_expired(now));
        chunk.offset = self.elements;
        self.elements = if chunk.is_last { 0 } else { chunk.end() };
        for chunk in chunk.split().into_iter().filter(|it| it.end() > 0) {
            self.moved.add(key, &chunk.encode());
            let added = self.writer.add_chunk(&mut self.text, key, chunk);
            added.map_err(|what| CopyError::Read(Failure::Refused(what)))?;
            self.write_if_full()?;
        }
        Ok(())
    }
}
