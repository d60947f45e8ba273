//! Reads the records of a file.

use std::io::{self, BufReader, Cursor, Read};
use std::ops::ControlFlow;

use bytes::Bytes;
use encoding_rs::{Encoding, UTF_8};
use tinykv_keys::{check_key, check_value};

use super::cells::QuoteScanner;
use super::container::{self, Compression};
use super::document::Completeness;
use super::encoding::Utf8Reader;
use super::layout::{Head, Layout};
use super::lines::{Lines, strip_line_end};
use super::sequence::SequenceChecker;
use super::table::{RowParser, utf8_error};
use super::{
    FormatOptions, Problem, Record, RecordError, TextEncoding, UncheckedRecord, document, json,
};

/// Number of leading bytes used to detect the format.
const HEAD_BYTES: usize = 1 << 20;

/// Size of the read buffer.
const READ_BUFFER_BYTES: usize = 256 << 10;

const ETCD_HAS_MORE: &str = "the file is incomplete: etcd had more keys than it returned (\"more\": true); \
                             run etcdctl without --limit to get all";

const NO_LINE_END: &str = "the last line has no line end; if the file was cut off, the last value is \
                           incomplete and records are missing";

const ZERO_BYTE: &str = "a zero byte; for UTF-16 without a byte-order mark give --encoding utf-16le or \
                         utf-16be, convert UTF-32 to UTF-8, or keep the bytes of a table with --encoding bytes";

/// The amount of input to wait for before detecting the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lookahead {
    /// Read the full detection buffer. Used for files, whose data is all available.
    Whole,
    /// Use only the first bytes that arrive. Used for pipes, which may deliver data slowly.
    First,
}

/// The detected format of a file, and the warnings from reading it.
#[derive(Debug, Default)]
pub struct Outcome {
    /// A description of the format.
    pub layout: String,
    /// Signs that the file is incomplete or was misread, and changes made to its values.
    pub warnings: Vec<String>,
    /// A list of Redis's keys that were skipped. The import writes the others, and then fails.
    pub left_out: Option<String>,
    /// The texts of Redis's libraries of functions.
    pub libraries: Vec<Bytes>,
}

/// An input without its compression, whose beginning has been read.
pub struct Decompressed {
    /// The beginning.
    raw: Vec<u8>,
    /// Whether nothing follows the beginning.
    whole: bool,
    /// The rest.
    input: Box<dyn Read + Send>,
    compression: Option<Compression>,
}

/// A reader for a file whose format has been detected.
pub struct Reader {
    input: BufReader<Box<dyn Read + Send>>,
    compression: Option<Compression>,
    encoding: &'static Encoding,
    layout: Layout,
    choices: FormatOptions,
    /// The beginning of the file, converted to UTF-8.
    head: Vec<u8>,
}

impl Decompressed {
    /// Reads the start of `input`, and detects its compression.
    pub fn open(
        input: impl Read + Send + 'static,
        patience: Lookahead,
    ) -> Result<Decompressed, Problem> {
        let failed = |error| Problem::from_read_error(1, &error);
        let mut input: Box<dyn Read + Send> = Box::new(input);
        let (mut raw, mut whole) = read_head(&mut input, patience).map_err(failed)?;
        let compression = Compression::detect(&raw);
        if let Some(compression) = compression {
            let compressed = Box::new(Cursor::new(raw).chain(input));
            input = compression.decoder(compressed).map_err(failed)?;
            (raw, whole) = read_head(&mut input, patience).map_err(failed)?;
        }
        Ok(Decompressed {
            raw,
            whole,
            input,
            compression,
        })
    }

    /// Returns whether the input is a snapshot of Redis, which [`Reader`] does not read.
    pub fn is_rdb(&self, choices: &FormatOptions) -> bool {
        container::is_rdb(&self.raw) && choices.encoding != Some(TextEncoding::Bytes)
    }

    /// Returns the whole decompressed input.
    pub fn into_read(self) -> impl Read {
        Cursor::new(self.raw).chain(self.input)
    }
}

impl Reader {
    /// Detects the format of an input.
    pub fn open(input: Decompressed, choices: &FormatOptions) -> Result<Reader, Problem> {
        let Decompressed {
            raw,
            whole,
            input,
            compression,
        } = input;
        let is_bytes = choices.encoding == Some(TextEncoding::Bytes);
        if let Some(advice) = container::detect_unsupported(&raw).filter(|_| !is_bytes) {
            return Err(Problem::fatal(1, advice.to_owned()));
        }
        let is_marked = Encoding::for_bom(&raw).is_some();
        let source = match choices.encoding {
            Some(TextEncoding::Named(named)) if named != UTF_8 => Some(named),
            _ if is_marked && !is_bytes => Some(UTF_8),
            // The parsers check such input themselves, so that a bad byte fails only its record.
            _ => None,
        };
        let (mut head, encoding) = match source.map(|it| it.decode(&raw)) {
            Some((head, encoding, _)) => (head.into_owned().into_bytes(), encoding),
            None => (raw.clone(), UTF_8),
        };
        if choices.encoding.is_none() && first_line_has_zero(&head) {
            return Err(Problem::fatal(1, ZERO_BYTE.to_owned()));
        }
        let mut text: Box<dyn Read + Send> = Box::new(Cursor::new(raw).chain(input));
        if let Some(source) = source {
            text = Box::new(Utf8Reader::new(text, source));
        }
        let returns = &head[..head.len() - usize::from(!whole && !head.is_empty())];
        if !head.contains(&b'\n') && returns.contains(&b'\r') {
            text = Box::new(NewlineNormalizer(text));
            to_newlines(&mut head);
        }
        let beginning = Head {
            text: &head,
            is_whole: whole,
        };
        let layout = Layout::detect(beginning, choices).map_err(|what| Problem::fatal(1, what))?;
        Ok(Reader {
            input: BufReader::with_capacity(READ_BUFFER_BYTES, text),
            compression,
            encoding,
            layout,
            choices: choices.clone(),
            head,
        })
    }

    /// Passes each record or problem to `each` until it returns `Break`, and returns the format and
    /// any warnings. The flag passed to `each` is true if reading the next record may block.
    pub fn run(
        self,
        mut each: impl FnMut(Result<Record, Problem>, bool) -> ControlFlow<()>,
    ) -> Outcome {
        let (mut sequence, mut flow) = (SequenceChecker::default(), ControlFlow::Continue(()));
        let outcome = self.parse(|read, may_wait| {
            flow = each(read.and_then(|record| sequence.admit(record)), may_wait);
            flow
        });
        if let Some(problem) = sequence.end().filter(|_| flow.is_continue()) {
            let _ends_anyway = each(Err(problem), false);
        }
        outcome
    }

    fn parse(
        self,
        mut each: impl FnMut(Result<Record, Problem>, bool) -> ControlFlow<()>,
    ) -> Outcome {
        let Reader {
            input,
            compression,
            encoding,
            layout,
            choices,
            head,
        } = self;
        let mut description = match &layout {
            Layout::JsonLines => "JSON lines".to_owned(),
            Layout::JsonDocument => "JSON".to_owned(),
            Layout::Table(table) => table.describe(),
        };
        if encoding != UTF_8 {
            description += &format!(", {}", encoding.name());
        }
        if let Some(compression) = compression {
            description += &format!(", {}", compression.name());
        }
        let mut warnings = Vec::new();
        match layout {
            Layout::JsonLines => read_json_lines(Lines::new(input), &choices, each),
            Layout::JsonDocument => {
                let read = document::read(input, |object, place| {
                    let parts = object.build_record(&choices.columns);
                    each(check_record(parts, place.line, place.bytes), false)
                });
                match read {
                    Ok(Completeness::Whole) => {}
                    Ok(Completeness::Limited) => warnings.push(ETCD_HAS_MORE.to_owned()),
                    Err(problem) => {
                        // Reading ends here, so the callback's result does not matter.
                        let _ = each(Err(problem), false);
                    }
                }
            }
            Layout::Table(table) => {
                warnings.extend(table.header_warning.clone());
                let mut rows = RowParser::new(table, &head, &choices);
                drop(head);
                if !read_table_rows(Lines::new(input), &mut rows, each) {
                    warnings.push(NO_LINE_END.to_owned());
                }
                if rows.unguarded > 0 {
                    warnings.push(format!(
                        "cells whose leading apostrophe was removed, because export puts one before \
                         formulas: {}; --no-formula-guard keeps it",
                        rows.unguarded
                    ));
                }
                if rows.has_escapes() {
                    description += ", \\t \\n \\r \\\\ taken as escapes";
                }
            }
        }
        Outcome {
            layout: description,
            warnings,
            ..Outcome::default()
        }
    }
}

/// Reads the beginning of the input. Also returns whether that is the entire input.
fn read_head(input: &mut impl Read, patience: Lookahead) -> io::Result<(Vec<u8>, bool)> {
    let mut head = vec![0; HEAD_BYTES];
    let mut length = 0;
    // A byte-order mark has up to three bytes.
    while length < HEAD_BYTES && (patience == Lookahead::Whole || length < 4) {
        match input.read(&mut head[length..]) {
            Ok(0) => {
                head.truncate(length);
                return Ok((head, true));
            }
            Ok(read) => length += read,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    head.truncate(length);
    Ok((head, false))
}

/// Returns whether the first line that is not empty has a zero byte. `export` writes none there. UTF-16
/// and UTF-32 do, and could otherwise pass for a table of binary keys.
fn first_line_has_zero(head: &[u8]) -> bool {
    let mut lines = head.split(|byte| *byte == b'\n');
    lines
        .find(|it| !it.is_empty())
        .is_some_and(|it| it.contains(&0))
}

/// A reader that converts bare carriage returns, the line endings of classic Mac OS, to newlines.
struct NewlineNormalizer<R>(R);

impl<R: Read> Read for NewlineNormalizer<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(out)?;
        to_newlines(&mut out[..length]);
        Ok(length)
    }
}

fn to_newlines(text: &mut [u8]) {
    for byte in text.iter_mut().filter(|byte| **byte == b'\r') {
        *byte = b'\n';
    }
}

type Input = BufReader<Box<dyn Read + Send>>;

fn read_json_lines(
    mut lines: Lines<Input>,
    choices: &FormatOptions,
    mut each: impl FnMut(Result<Record, Problem>, bool) -> ControlFlow<()>,
) {
    let mut line = Vec::new();
    loop {
        line.clear();
        let read = match lines.append(&mut line) {
            Ok(false) => return,
            Ok(true) if line.trim_ascii().is_empty() => continue,
            Ok(true) => {
                let text = strip_line_end(&line);
                let parts = match str::from_utf8(text) {
                    Ok(_) => json::parse(text, &choices.columns),
                    Err(error) => Err(RecordError {
                        column: Some(error.valid_up_to() as u64 + 1),
                        what: utf8_error(text, error),
                    }),
                };
                check_record(parts, lines.number, line.len())
            }
            Err(problem) => Err(problem),
        };
        let is_last = matches!(&read, Err(problem) if problem.is_fatal);
        if each(read, lines.input.buffer().is_empty()).is_break() || is_last {
            return;
        }
    }
}

/// Passes each row's record or problem to `each`. Returns `false` if the last record has no line
/// ending.
fn read_table_rows(
    mut lines: Lines<Input>,
    rows: &mut RowParser,
    mut each: impl FnMut(Result<Record, Problem>, bool) -> ControlFlow<()>,
) -> bool {
    let mut row = Vec::new();
    let mut has_end = true;
    for _ in 0..rows.table().rows_skipped {
        // Any error here surfaces when the next line is read.
        let _ = lines.append(&mut row);
    }
    loop {
        row.clear();
        let (number, before) = (lines.number + 1, lines.bytes);
        let read = match append_row(&mut lines, rows, &mut row) {
            Ok(false) => break,
            Ok(true) => {
                let length = strip_line_end(&row).len();
                has_end = length < row.len() || row.trim_ascii().is_empty();
                row.truncate(length);
                row.push(b'\n');
                match rows.read(&row).transpose() {
                    None => continue,
                    Some(parts) => check_record(parts, number, (lines.bytes - before) as usize),
                }
            }
            Err(problem) => Err(problem),
        };
        let read = read.map_err(|problem| Problem {
            is_fatal: problem.is_fatal || rows.is_unmappable(),
            ..problem
        });
        let is_last = matches!(&read, Err(problem) if problem.is_fatal);
        if each(read, lines.input.buffer().is_empty()).is_break() || is_last {
            break;
        }
    }
    has_end
}

/// Appends the next row, which spans several lines if a quoted cell does. Returns `false` at the
/// end of the input.
fn append_row(
    lines: &mut Lines<Input>,
    rows: &RowParser,
    row: &mut Vec<u8>,
) -> Result<bool, Problem> {
    let number = lines.number + 1;
    let mut quoting = QuoteScanner::default();
    while lines.append(row)? {
        match rows.ends_in_quotes(&mut quoting, row) {
            Ok(true) => {}
            Ok(false) => return Ok(true),
            Err(wrong) => return Err(wrong.at(number)),
        }
    }
    if row.is_empty() {
        Ok(false)
    } else {
        Err(Problem::fatal(
            number,
            "a quoted cell without an end; the file was cut off, or a quote is missing".to_owned(),
        ))
    }
}

/// Checks a record against the limits.
fn check_record(
    parts: Result<UncheckedRecord, RecordError>,
    line: u64,
    text_bytes: usize,
) -> Result<Record, Problem> {
    let checked = parts.and_then(|parts| {
        check_key(&parts.key).map_err(|error| error.to_string())?;
        if !parts.is_chunk {
            check_value(&parts.value).map_err(|error| error.to_string())?;
        }
        Ok(parts)
    });
    let UncheckedRecord {
        key,
        value,
        is_chunk,
        expires_at,
    } = checked.map_err(|wrong| wrong.at(line))?;
    Ok(Record {
        line,
        key: key.into(),
        value: value.into(),
        is_chunk,
        expires_at,
        text_bytes,
    })
}
