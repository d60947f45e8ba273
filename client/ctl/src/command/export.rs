//! `export`: the records of a range in key order, to a file or standard output.
//!
//! Memory holds one page of the scan, whatever the range. Each page is a snapshot of its region,
//! not the range as a whole: what is written meanwhile may be in it or not. Every key that stays
//! is there exactly once. What comes out goes into `import` as it is and comes out of it again
//! byte for byte, with the moment it expires.
//!
//! With `--txn` the records are the transactional keys, all read at one timestamp (`live`). With
//! `--data-dir` the records are those of a store that does not run (`stopped`).

mod live;
mod sink;
mod stopped;

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use serde::Serialize;

use self::sink::Sink;
use super::key_kind::KeyKind;
use super::progress::{Moved, Progress};
use super::{Failure, Global, data};
use crate::output::{self, Output};
use crate::records::{Encoder, FileFormat, Moment, RecordFormat, Writer};

/// Bytes collected before they are written.
const WRITE_BYTES: usize = 256 << 10;

const TRANSACTIONAL_LEFT_OUT: &str = "the transactional keys; export them with --txn";
const RAW_LEFT_OUT: &str = "the raw keys; export them without --txn";

#[derive(Debug, clap::Args)]
#[command(after_help = "\
An import restores exported records byte for byte. During concurrent writes, an export of raw keys is not \
a snapshot of the whole range: each page of up to 1,024 records is a snapshot of its region. An export with \
--txn is a snapshot. Keys of the other kind are left out, and the export says so.

A record that expires has a third column or field, expires_at. CSV, for spreadsheets, holds text only, and \
a cell that a spreadsheet would take for a formula gets a leading apostrophe, which import removes.

--data-dir reads the disk of a stopped store and changes nothing there. Data whose checksum is wrong is \
skipped and listed, with exit code 1. A store holds only the regions that have a replica on it: export \
several stores to get all regions.")]
pub(crate) struct Export {
    #[command(flatten)]
    range: data::Range,
    /// File to write, compressed if it ends in .gz or .zst; - for standard output [default: -]
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Overwrite an existing file
    #[arg(long, requires = "file")]
    yes: bool,
    /// Format of the records [default: by the file's name (.jsonl, .json, .csv), else tsv]
    #[arg(long, value_enum, value_name = "FORMAT")]
    records: Option<RecordFormat>,
    /// Write CSV cells unchanged, even if a spreadsheet would take them for formulas
    #[arg(long)]
    no_formula_guard: bool,
    #[command(flatten)]
    kind: KeyKind,
    /// Read the data directory of a stopped store instead of the cluster
    #[arg(long, value_name = "DIR", conflicts_with = "keyspace")]
    data_dir: Option<PathBuf>,
}

/// The summary of an export.
#[derive(Debug, Default, Serialize)]
struct Exported {
    #[serde(flatten)]
    moved: Moved,
    /// The number of CSV cells that got a leading apostrophe.
    #[serde(skip_serializing_if = "is_zero")]
    guarded_cells: u64,
    /// Descriptions of the data that the file does not hold.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    left_out: Vec<String>,
}

fn is_zero<T: Default + PartialEq>(count: &T) -> bool {
    *count == T::default()
}

impl Exported {
    /// Prints how the file differs from the stored data.
    fn warn(&self) {
        if self.guarded_cells > 0 {
            output::note(&format!(
                "cells that got a leading apostrophe, so that spreadsheets do not take them for \
                 formulas: {}; import removes it, and --no-formula-guard leaves it out",
                self.guarded_cells
            ));
        }
        for what in &self.left_out {
            output::note(&format!("not exported: {what}"));
        }
    }
}

impl Export {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let (lower, upper) = self.range.bounds(global)?;
        let file = self.file.filter(|file| file.as_os_str() != "-");
        let format = FileFormat::choose(file.as_deref(), self.records).map_err(Failure::Refused)?;
        let named = |error: io::Error| {
            let name = file
                .as_ref()
                .map_or("standard output".into(), |file| file.to_string_lossy());
            Failure::Refused(format!("{name}: {error}"))
        };
        let stopped = self.data_dir.as_deref().map(stopped::open).transpose()?;
        let sink = Sink::open(file.as_deref(), self.yes).map_err(named)?;
        let progress = Progress::new(None);
        let batches =
            Batches::new(format, !self.no_formula_guard, sink, &progress).map_err(named)?;
        let written = match &stopped {
            Some(store) => stopped::copy(store, (&lower, &upper), self.kind.txn, batches),
            None => live::copy(global, (lower, upper), &self.kind, batches).await,
        };
        let took = progress.finish();
        let exported = match written {
            Ok(exported) => exported,
            // The reader has seen enough (`| head`).
            Err(CopyError::Write(error)) if error.kind() == ErrorKind::BrokenPipe => return Ok(()),
            Err(CopyError::Write(error)) => return Err(named(error)),
            Err(CopyError::Read(failure)) => return Err(failure),
        };
        exported.warn();
        let sentence = exported.moved.sentence(took);
        if let Some(store) = &stopped {
            return stopped::conclude(store, exported, &sentence, global, file.is_some());
        }
        match (global.output(), &file) {
            (Output::Json, Some(_)) => output::json(&exported),
            _ => output::note(&format!("exported {sentence}")),
        }
        Ok(())
    }
}

enum CopyError {
    /// The records cannot be had, or not be written in this format.
    Read(Failure),
    Write(io::Error),
}

impl CopyError {
    fn read(error: impl Into<Failure>) -> CopyError {
        CopyError::Read(error.into())
    }
}

/// Records on their way, written many at a time.
struct Batches<'a> {
    writer: Writer,
    output: Encoder<Sink>,
    progress: &'a Progress,
    text: Vec<u8>,
    moved: Moved,
}

impl<'a> Batches<'a> {
    fn new(
        format: FileFormat,
        guards_formulas: bool,
        sink: Sink,
        progress: &'a Progress,
    ) -> io::Result<Batches<'a>> {
        let mut text = Vec::with_capacity(WRITE_BYTES * 2);
        Ok(Batches {
            writer: Writer::begin(format, guards_formulas, &mut text),
            output: Encoder::new(sink, format.compression)?,
            progress,
            text,
            moved: Moved::default(),
        })
    }

    fn add(
        &mut self,
        key: &[u8],
        value: &[u8],
        expires_at: Option<Moment>,
    ) -> Result<(), CopyError> {
        self.writer
            .add(&mut self.text, key, value, expires_at)
            .map_err(|what| CopyError::Read(Failure::Refused(what)))?;
        self.moved.add(key, value);
        match self.text.len() >= WRITE_BYTES {
            true => self.write(),
            false => Ok(()),
        }
    }

    /// Writes the remaining records and completes the file.
    fn finish(mut self) -> Result<Exported, CopyError> {
        self.writer.end(&mut self.text);
        self.write()?;
        self.output
            .finish()
            .and_then(Sink::complete)
            .map_err(CopyError::Write)?;
        Ok(Exported {
            moved: self.moved,
            guarded_cells: self.writer.guarded,
            left_out: Vec::new(),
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
