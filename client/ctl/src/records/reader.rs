//! Reads the records of a file.

use std::io::{self, BufReader, Cursor, Read};
use std::ops::ControlFlow;

use encoding_rs::{Encoding, UTF_8};
use tinykv_keys::{check_key, check_value};

use super::cells::Quoting;
use super::container::{self, Compression};
use super::document::Extent;
use super::encoding::{Mark, Utf8};
use super::layout::{Head, Layout};
use super::lines::{Lines, without_end};
use super::sequence::Sequence;
use super::table::{Rows, not_utf8};
use super::{Choices, Parts, Problem, Record, TextEncoding, Wrong, document, json};

/// Number of leading bytes used to detect the format.
const HEAD_BYTES: usize = 1 << 20;

/// Size of the read buffer.
const READ_BYTES: usize = 256 << 10;

const ETCD_HAS_MORE: &str = "the file is incomplete: etcd had more keys than it returned (\"more\": true); \
                             run etcdctl without --limit to get all";

const NO_LINE_END: &str = "the last line has no line end; if the file was cut off, the last value is \
                           incomplete and records are missing";

/// The amount of input to wait for before detecting the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Patience {
    /// Read the full detection buffer. Used for files, whose data is all available.
    Whole,
    /// Use only the first bytes that arrive. Used for pipes, which may deliver data slowly.
    First,
}

/// The detected format of a file, and the warnings from reading it.
#[derive(Debug, Default)]
pub(crate) struct Outcome {
    /// A description of the format.
    pub(crate) layout: String,
    /// Signs that the file is incomplete or was misread, and changes made to its values.
    pub(crate) warnings: Vec<String>,
}

/// A reader for a file whose format has been detected.
pub(crate) struct Reader {
    input: BufReader<Box<dyn Read + Send>>,
    compression: Option<Compression>,
    encoding: &'static Encoding,
    layout: Layout,
    choices: Choices,
    /// The beginning of the file, converted to UTF-8.
    head: Vec<u8>,
}

impl Reader {
    /// Reads the beginning of the input and detects its format.
    pub(crate) fn open(
        input: impl Read + Send + 'static,
        patience: Patience,
        choices: &Choices,
    ) -> Result<Reader, Problem> {
        let failed = |error| Problem::ended(1, &error);
        let mut input: Box<dyn Read + Send> = Box::new(input);
        let (mut raw, mut whole) = beginning(&mut input, patience).map_err(failed)?;
        let is_bytes = choices.encoding == Some(TextEncoding::Bytes);
        let compression = Compression::of(&raw);
        if let Some(compression) = compression {
            let compressed = Box::new(Cursor::new(raw).chain(input));
            input = compression.decoder(compressed).map_err(failed)?;
            (raw, whole) = beginning(&mut input, patience).map_err(failed)?;
        }
        if let Some(advice) = container::foreign(&raw).filter(|_| !is_bytes) {
            return Err(Problem::last(1, advice.to_owned()));
        }
        let mark = Mark::of(&raw);
        let encoding = match choices.encoding {
            None => mark.encoding,
            Some(TextEncoding::Bytes) => UTF_8,
            Some(TextEncoding::Named(encoding)) => encoding,
        };
        let mark_length = match is_bytes {
            true => 0,
            false if mark.encoding == encoding => mark.length,
            false => 0,
        };
        let raw = raw[mark_length..].to_vec();
        let mut head = match encoding == UTF_8 {
            true => raw.clone(),
            false => encoding
                .decode_without_bom_handling(&raw)
                .0
                .into_owned()
                .into_bytes(),
        };
        let mut text: Box<dyn Read + Send> = Box::new(Cursor::new(raw).chain(input));
        if encoding != UTF_8 {
            text = Box::new(Utf8::new(text, encoding));
        }
        let returns = &head[..head.len() - usize::from(!whole && !head.is_empty())];
        if !head.contains(&b'\n') && returns.contains(&b'\r') {
            text = Box::new(ReturnEnds(text));
            to_newlines(&mut head);
        }
        let beginning = Head {
            text: &head,
            is_whole: whole,
        };
        let layout = Layout::of(beginning, choices).map_err(|what| Problem::last(1, what))?;
        Ok(Reader {
            input: BufReader::with_capacity(READ_BYTES, text),
            compression,
            encoding,
            layout,
            choices: choices.clone(),
            head,
        })
    }

    /// Passes each record or problem to `each` until it returns `Break`, and returns the format and
    /// any warnings. The flag passed to `each` is true if reading the next record may block.
    pub(crate) fn run(
        self,
        mut each: impl FnMut(Result<Record, Problem>, bool) -> ControlFlow<()>,
    ) -> Outcome {
        let (mut sequence, mut flow) = (Sequence::default(), ControlFlow::Continue(()));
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
            Layout::JsonLines => json_lines(Lines::new(input), &choices, each),
            Layout::JsonDocument => {
                let read = document::read(input, |object, place| {
                    let parts = object.parts(&choices.columns);
                    each(record(parts, place.line, place.bytes), false)
                });
                match read {
                    Ok(Extent::Whole) => {}
                    Ok(Extent::Limited) => warnings.push(ETCD_HAS_MORE.to_owned()),
                    Err(problem) => {
                        // Reading ends here, so the callback's result does not matter.
                        let _ = each(Err(problem), false);
                    }
                }
            }
            Layout::Table(table) => {
                warnings.extend(table.header_warning.clone());
                let mut rows = Rows::new(table, &head, &choices);
                drop(head);
                if !table_rows(Lines::new(input), &mut rows, each) {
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
        }
    }
}

/// Reads the beginning of the input. Also returns whether that is the entire input.
fn beginning(input: &mut impl Read, patience: Patience) -> io::Result<(Vec<u8>, bool)> {
    let mut head = vec![0; HEAD_BYTES];
    let mut length = 0;
    // A byte-order mark has up to three bytes.
    while length < HEAD_BYTES && (patience == Patience::Whole || length < 4) {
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

/// A reader that converts bare carriage returns, the line endings of classic Mac OS, to newlines.
struct ReturnEnds<R>(R);

impl<R: Read> Read for ReturnEnds<R> {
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

fn json_lines(
    mut lines: Lines<Input>,
    choices: &Choices,
    mut each: impl FnMut(Result<Record, Problem>, bool) -> ControlFlow<()>,
) {
    let mut line = Vec::new();
    loop {
        line.clear();
        let read = match lines.append(&mut line) {
            Ok(false) => return,
            Ok(true) if line.trim_ascii().is_empty() => continue,
            Ok(true) => {
                let text = without_end(&line);
                let parts = match str::from_utf8(text) {
                    Ok(_) => json::parse(text, &choices.columns),
                    Err(error) => Err(Wrong {
                        column: Some(error.valid_up_to() as u64 + 1),
                        what: not_utf8(text, error),
                    }),
                };
                record(parts, lines.number, line.len())
            }
            Err(problem) => Err(problem),
        };
        let is_last = matches!(&read, Err(problem) if problem.is_last);
        if each(read, lines.input.buffer().is_empty()).is_break() || is_last {
            return;
        }
    }
}

/// Passes each row's record or problem to `each`. Returns `false` if the last record has no line
/// ending.
fn table_rows(
    mut lines: Lines<Input>,
    rows: &mut Rows,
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
                let length = without_end(&row).len();
                has_end = length < row.len() || row.trim_ascii().is_empty();
                row.truncate(length);
                row.push(b'\n');
                match rows.read(&row).transpose() {
                    None => continue,
                    Some(parts) => record(parts, number, (lines.bytes - before) as usize),
                }
            }
            Err(problem) => Err(problem),
        };
        let read = read.map_err(|problem| Problem {
            is_last: problem.is_last || rows.is_lost(),
            ..problem
        });
        let is_last = matches!(&read, Err(problem) if problem.is_last);
        if each(read, lines.input.buffer().is_empty()).is_break() || is_last {
            break;
        }
    }
    has_end
}

/// Appends the next row, which spans several lines if a quoted cell does. Returns `false` at the
/// end of the input.
fn append_row(lines: &mut Lines<Input>, rows: &Rows, row: &mut Vec<u8>) -> Result<bool, Problem> {
    let number = lines.number + 1;
    let mut quoting = Quoting::default();
    while lines.append(row)? {
        match rows.is_open(&mut quoting, row) {
            Ok(true) => {}
            Ok(false) => return Ok(true),
            Err(wrong) => return Err(wrong.at(number)),
        }
    }
    match row.is_empty() {
        true => Ok(false),
        false => Err(Problem::last(
            number,
            "a quoted cell without an end; the file was cut off, or a quote is missing".to_owned(),
        )),
    }
}

/// Checks a record against the limits.
fn record(parts: Result<Parts, Wrong>, line: u64, text_bytes: usize) -> Result<Record, Problem> {
    let checked = parts.and_then(|parts| {
        check_key(&parts.key).map_err(|error| error.to_string())?;
        if !parts.is_chunk {
            check_value(&parts.value).map_err(|error| error.to_string())?;
        }
        Ok(parts)
    });
    let Parts {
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
