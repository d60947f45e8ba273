//! Turns an RDB snapshot into records.
//!
//! A collection gets its last record only when it has been read whole, so a cut or damaged one is not published.
//! A stream's counters must be written first, and come after its entries, so those wait in a temporary file.

use std::cell::Cell;
use std::io::{self, BufReader, Read, Seek, Write};
use std::ops::ControlFlow;

use bytes::Bytes;
use tempfile::SpooledTempFile;
use tinykv_console::failure::Failure;
use tinykv_keys::Database;
use tinykv_records::text::escaped;
use tinykv_records::{Outcome, Problem, Record, UtcTime};
use tinykv_types::portable::{Chunk, Element, Validator};
use tinykv_types::rdb::file::{self, Ending, Event};

use super::{Key, Output, REFUSED};
use crate::import::read::RecordSink;

/// A record ends with the element that reaches either limit.
const RECORD_ELEMENTS: usize = 512;
const RECORD_BYTES: usize = 256 << 10;

/// The size up to which a stream's entries wait in memory.
const HELD_BYTES_MAX: usize = 4 << 20;

/// Maximum memory for all libraries of functions. A snapshot with more is refused.
const LIBRARY_BYTES_MAX: usize = 64 << 20;

/// Maximum number of warnings; further ones are dropped.
const WARNINGS_MAX: usize = 20;

/// The length of the random mark that follows a snapshot in diskless replication, and in `redis-cli --rdb -`.
pub(crate) const MARK_BYTES: usize = 40;

/// The warning about idempotent producers.
pub(crate) const NO_PRODUCER_IDS: &str =
    "TinyKV lacks XADD's options IDMP and IDMPAUTO, so the ids of producers are not imported";

const AOF_ADVICE: &str =
    "start redis-server with the append-only file, and import from that server";

/// Builds records from the events of a snapshot.
pub(crate) struct Assembler<'a> {
    output: Output<'a>,
    outcome: Outcome,
    /// The key that is being read, unless it was refused.
    current: Option<OpenKey>,
    library_bytes: usize,
    /// The reason that the assembler has asked to stop.
    failure: Option<Failure>,
}

/// A key whose end has not been read yet.
struct OpenKey {
    key: Key,
    /// The elements of the next record, and their size.
    elements: Vec<Element>,
    bytes: usize,
    /// The number of elements in earlier records.
    offset: u64,
    validator: Validator,
    /// The encoded chunks of a stream's entries, and their lengths.
    held: SpooledTempFile,
    held_lengths: Vec<usize>,
}

/// A reader that counts the bytes that it returns.
struct Counted<'a, R>(R, &'a Cell<usize>);

/// Passes the records of a file to `each`.
pub(crate) fn read_file(input: impl Read, each: RecordSink<'_>) -> Outcome {
    let (position, mut reported) = (Cell::new(0), 0);
    let mut input = Counted(BufReader::with_capacity(RECORD_BYTES, input), &position);
    let mut measure = |record: Result<Record, Problem>, may_wait| {
        let text_bytes = position.get() - std::mem::replace(&mut reported, position.get());
        each(record.map(|it| Record { text_bytes, ..it }), may_wait)
    };
    let mut assembler = Assembler::new(&mut measure);
    let read = file::read(&mut input, &mut |event| assembler.on_event(event));
    let read = read
        .map_err(|it| it.to_string())
        .and_then(|()| check_end(input));
    let mut outcome = assembler.finish(read.map_err(|it| {
        format!(
            "the RDB file cannot be read at byte {}: {it}",
            position.get()
        )
    }));
    // Each warning of a snapshot names missing data. A live move reports that only when it completes.
    let mut missing = std::mem::take(&mut outcome.warnings);
    missing.extend(outcome.left_out);
    outcome.left_out = (!missing.is_empty()).then(|| missing.join("\n"));
    outcome
}

fn check_end(input: impl Read) -> Result<(), String> {
    let mut rest = Vec::new();
    match input
        .take(MARK_BYTES as u64 + 1)
        .read_to_end(&mut rest)
        .map_err(|it| it.to_string())?
    {
        0 | MARK_BYTES if rest.iter().all(u8::is_ascii_hexdigit) => Ok(()),
        _ => Err(format!(
            "data follows the snapshot; if it is commands (AOF), {AOF_ADVICE}"
        )),
    }
}

impl<'a> Assembler<'a> {
    pub(crate) fn new(each: RecordSink<'a>) -> Assembler<'a> {
        Assembler {
            output: Output::new(each),
            outcome: Outcome {
                layout: "an RDB file".to_owned(),
                ..Outcome::default()
            },
            current: None,
            library_bytes: 0,
            failure: None,
        }
    }

    pub(crate) fn on_event(&mut self, event: Event) -> ControlFlow<()> {
        let refused_before = self.output.refused.count;
        if let Err(failure) = self.handle(event) {
            self.failure = Some(failure);
            return ControlFlow::Break(());
        }
        self.current
            .take_if(|_| self.output.refused.count > refused_before);
        ControlFlow::Continue(())
    }

    /// Passes on the problem that has ended the reading, if there is one.
    pub(crate) fn finish(self, read: Result<(), String>) -> Outcome {
        let problem = match self.failure {
            Some(Failure::Quiet) => None,
            Some(failure) => Some(failure.to_string()),
            None => read.err().map(|problem| match &self.current {
                Some(OpenKey { key, .. }) => format!(
                    "{problem}\nthe key was `{:.200}` of database {}",
                    escaped(&key.name),
                    key.database
                ),
                None => problem,
            }),
        };
        if let Some(problem) = problem {
            let _ends_anyway = (self.output.each)(Err(Problem::at(0, None, problem)), false);
        }
        Outcome {
            left_out: self.output.refused.describe(REFUSED),
            ..self.outcome
        }
    }

    fn handle(&mut self, event: Event) -> Result<(), Failure> {
        match (event, &mut self.current) {
            (Event::Key(key), _) => self.begin(key),
            (Event::Element(element), Some(open)) => open.add(element, &mut self.output)?,
            (Event::End(ending), Some(open)) => {
                open.end(ending, &mut self.output)?;
                self.current = None;
            }
            (Event::Library(text), _) => {
                self.library_bytes += size_of::<Bytes>() + text.len();
                if self.library_bytes > LIBRARY_BYTES_MAX {
                    return Err(Failure::Refused(
                        "the libraries of functions exceed 64 MiB".to_owned(),
                    ));
                }
                self.outcome.libraries.push(text);
            }
            (Event::ModuleData(name), _) => self.warn(format!(
                "TinyKV has no modules, so the data of {name} is not imported"
            )),
            (Event::ProducerIds, _) => self.warn(NO_PRODUCER_IDS.to_owned()),
            (Event::Property(name, value), _) if name == "aof-base" && value == "1" => {
                self.warn(format!(
                    "this base of an AOF lacks the later writes; {AOF_ADVICE}"
                ));
            }
            (Event::Property(..) | Event::Element(_) | Event::End(_), _) => {}
        }
        Ok(())
    }

    fn begin(&mut self, key: file::Key) {
        let Some(database) = Database::new(key.database.cast_signed()) else {
            return self.output.refused.add(
                key.database,
                &key.name,
                "TinyKV has only the databases 0 to 15",
            );
        };
        self.current = Some(OpenKey {
            key: Key {
                database,
                name: key.name,
                kind: None,
                expires_at: key.expires_at.map(|it| UtcTime::new(it.0)),
                needs_pages: false,
            },
            elements: Vec::new(),
            bytes: 0,
            offset: 0,
            validator: Validator::default(),
            held: SpooledTempFile::new(HELD_BYTES_MAX),
            held_lengths: Vec::new(),
        });
    }

    fn warn(&mut self, warning: String) {
        let warnings = &mut self.outcome.warnings;
        if warnings.len() < WARNINGS_MAX && !warnings.contains(&warning) {
            warnings.push(warning);
        }
    }
}

impl OpenKey {
    fn add(&mut self, element: Element, output: &mut Output<'_>) -> Result<(), Failure> {
        self.key.kind = Some(element.kind());
        if let Element::Stream { .. } = element {
            return self.release(element, output);
        }
        if self.elements.len() >= RECORD_ELEMENTS || self.bytes >= RECORD_BYTES {
            let chunk = self.take_chunk();
            match element {
                Element::Entry { .. } => self.hold(chunk, output)?,
                _ => output.emit_chunk(&self.key, &chunk, &mut self.validator)?,
            }
        }
        self.bytes += element.size();
        self.elements.push(element);
        Ok(())
    }

    fn end(&mut self, ending: Ending, output: &mut Output<'_>) -> Result<(), Failure> {
        match ending {
            Ending::String(value) => output.emit_record(&self.key, value)?,
            Ending::Unsupported(reason) => {
                output
                    .refused
                    .add(self.key.database, &self.key.name, &reason)
            }
            // Redis ignores an empty collection too.
            Ending::Collection if self.key.kind.is_none() => {}
            Ending::Collection => {
                let last = Chunk {
                    is_last: true,
                    ..self.take_chunk()
                };
                output.emit_chunk(&self.key, &last, &mut self.validator)?;
            }
        }
        Ok(())
    }

    fn take_chunk(&mut self) -> Chunk {
        let chunk = self
            .key
            .chunk(self.offset, std::mem::take(&mut self.elements));
        (self.offset, self.bytes) = (chunk.end(), 0);
        chunk
    }

    /// Keeps a chunk of entries until the stream's counters, which take the first position, are known.
    fn hold(&mut self, mut chunk: Chunk, output: &mut Output<'_>) -> Result<(), Failure> {
        chunk.offset += 1;
        if let Err(reason) = self.validator.admit(&chunk) {
            output
                .refused
                .add(self.key.database, &self.key.name, reason);
            return Ok(());
        }
        let encoded = chunk.encode();
        self.held_lengths.push(encoded.len());
        self.held
            .write_all(&encoded)
            .map_err(temporary_file_failure)
    }

    /// Puts a stream's counters before its entries.
    fn release(&mut self, counters: Element, output: &mut Output<'_>) -> Result<(), Failure> {
        if self.held_lengths.is_empty() {
            self.elements.insert(0, counters);
            return Ok(());
        }
        let refused_before = output.refused.count;
        output.emit_record(&self.key, self.key.chunk(0, vec![counters]).encode())?;
        if output.refused.count > refused_before {
            return Ok(());
        }
        self.offset += 1;
        self.held.rewind().map_err(temporary_file_failure)?;
        for len in self.held_lengths.drain(..) {
            let mut encoded = vec![0; len];
            self.held
                .read_exact(&mut encoded)
                .map_err(temporary_file_failure)?;
            output.emit_record(&self.key, encoded.into())?;
        }
        Ok(())
    }
}

impl<R: Read> Read for Counted<'_, R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.0
            .read(out)
            .inspect(|len| self.1.set(self.1.get() + len))
    }
}

pub(crate) fn temporary_file_failure(error: io::Error) -> Failure {
    let folder = std::env::temp_dir();
    Failure::Refused(format!(
        "a temporary file in {} (TMPDIR): {error}",
        folder.display()
    ))
}
