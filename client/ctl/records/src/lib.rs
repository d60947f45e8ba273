//! The record file formats that `import` reads and that `export` and `scan` write.
//!
//! The reader decompresses the input (`container`), converts it to UTF-8 (`encoding`) and detects
//! the format from its start (`layout`). It then parses lines (`lines`), rows (`table`, `cells`,
//! `escapes`, `columns`) or JSON (`json`, `document`) into keys and values. It makes no guess
//! that could change a value: it refuses an ambiguous file and names the option that decides.
//!
//! The output of `writer` (`tsv`, `csv`, `json`) is unambiguous, and reading it restores every byte.
//! Only JSON holds Redis's collections (`collection`, `scalars`, `sequence`).
//!
//! The reader keeps only the first megabyte of the file and one size-limited record in memory.

mod cells;
mod collection;
mod columns;
mod container;
mod csv;
mod document;
mod encoding;
mod escapes;
mod formula;
mod json;
mod key_list;
mod layout;
mod lines;
mod names;
mod reader;
mod scalars;
mod sequence;
mod table;
pub mod text;
mod tsv;
mod utc_time;
mod writer;

use std::fmt;

use bytes::Bytes;
use tinykv_keys::Database;
use tinykv_types::portable::Chunk;

pub use collection::kind_named;
pub use container::{Compression, Encoder};
pub use encoding::{TextEncoding, decode_text, read_first_line};
pub use escapes::Backslash;
pub use json::WrittenRecord;
pub use key_list::read_keys;
pub use reader::{Decompressed, Lookahead, Outcome, Reader};
pub use tsv::write_expiry_cell;
pub use utc_time::UtcTime;
pub use writer::{FileFormat, Writer};

/// The format of the records in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum RecordFormat {
    /// One record per line: key, tab, value.
    Tsv,
    /// A header row, then one record per row, separated by commas or semicolons.
    Csv,
    /// JSON objects with key and value, or key_base64 and value_base64.
    #[value(alias = "json", alias = "ndjson")]
    Jsonl,
}

/// Appends a TSV line without a line ending.
pub fn write_line(line: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    tsv::write(line, key, value, None);
}

/// The format options given by the user. Unset options are detected from the file.
#[derive(Clone, Debug, Default)]
pub struct FormatOptions {
    /// The format of the records.
    pub format: Option<RecordFormat>,
    /// The character encoding.
    pub encoding: Option<TextEncoding>,
    /// The byte between the cells of a row.
    pub separator: Option<u8>,
    /// Whether cells may be quoted.
    pub quotes: Option<bool>,
    /// The meaning of a backslash in a cell.
    pub escapes: Option<Backslash>,
    /// Whether the first row names the columns.
    pub header: Option<bool>,
    /// Whether to keep the apostrophes that `export` puts before formulas.
    pub keeps_guards: bool,
    /// The columns or fields of key and value.
    pub columns: Columns,
}

/// The table columns or JSON fields that make up a record.
#[derive(Clone, Debug, Default)]
pub struct Columns {
    /// The key's column; `key` by default.
    pub key: Option<String>,
    /// The value's columns; `value` by default. Several columns are combined into one JSON object.
    pub values: Vec<String>,
    /// Whether to ignore unknown columns instead of rejecting the record.
    pub ignore_others: bool,
}

impl Columns {
    /// Returns whether no option selects fields. Otherwise `type` may be the user's.
    fn are_standard(&self) -> bool {
        self.key.is_none() && self.values.is_empty()
    }

    /// Returns whether `redis_db` names the key's database. Otherwise it is the user's.
    fn reads_database(&self) -> bool {
        self.key.is_none() && !self.selects("redis_db")
    }

    /// Returns whether the column `name` is explicitly selected for the key or the value.
    fn selects(&self, name: &str) -> bool {
        self.key.as_deref() == Some(name) || self.values.iter().any(|value| value == name)
    }
}

/// One record of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The 1-based line number.
    pub line: u64,
    /// The key, already checked against the size limits.
    pub key: Bytes,
    /// The value, already checked against the size limit.
    pub value: Bytes,
    /// Whether the value is an encoded chunk of a collection.
    pub is_chunk: bool,
    /// The expiry time, if any.
    pub expires_at: Option<UtcTime>,
    /// Size of the record in the input text, in bytes.
    pub text_bytes: usize,
}

impl Record {
    /// Returns the record's chunk without its elements, or `None` for a string.
    pub fn chunk_header(&self) -> Option<Chunk> {
        self.is_chunk
            .then(|| Chunk::decode_header(&self.value).expect("the reader has checked it"))
    }

    /// Returns whether the record continues a collection.
    pub fn is_continuation(&self) -> bool {
        self.chunk_header().is_some_and(|it| it.offset > 0)
    }

    /// Returns whether the record completes its key's value.
    pub fn is_last(&self) -> bool {
        self.chunk_header().is_none_or(|it| it.is_last)
    }

    /// Returns the record's chunk, or `None` for a string.
    pub fn chunk(&self) -> Option<Chunk> {
        self.is_chunk
            .then(|| Chunk::decode(&self.value).expect("the reader has checked it"))
    }
}

/// An error in a file, with its location and advice on fixing it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The 1-based line number, or 0 if the input is not a file.
    pub line: u64,
    /// The 1-based column of a table, or the character position in JSON.
    pub column: Option<u64>,
    /// The description, with the advice.
    pub what: String,
    /// Whether the rest of the file cannot be read.
    pub is_fatal: bool,
}

impl Problem {
    /// Creates a problem after which the file can still be read.
    pub fn at(line: u64, column: Option<u64>, what: String) -> Problem {
        Problem {
            line,
            column,
            what,
            is_fatal: false,
        }
    }

    fn fatal(line: u64, what: String) -> Problem {
        Problem {
            is_fatal: true,
            ..Problem::at(line, None, what)
        }
    }

    /// Creates a fatal problem from a read error.
    fn from_read_error(line: u64, error: &std::io::Error) -> Problem {
        Problem::fatal(line, format!("cannot be read: {error}"))
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.column {
            _ if self.line == 0 => f.write_str(&self.what),
            Some(column) => write!(f, "line {}, column {column}: {}", self.line, self.what),
            None => write!(f, "line {}: {}", self.line, self.what),
        }
    }
}

/// A problem that has no line number yet.
#[derive(Clone, Debug, PartialEq, Eq)]
struct RecordError {
    column: Option<u64>,
    what: String,
}

impl RecordError {
    /// Creates a problem in the table column with the 0-based index `at`.
    fn in_column(at: usize, what: String) -> RecordError {
        RecordError {
            column: Some(at as u64 + 1),
            what,
        }
    }

    fn at(mut self, line: u64) -> Problem {
        // A message may quote the record, and `--check` keeps many messages.
        const MESSAGE_BYTES_MAX: usize = 4 << 10;
        if self.what.len() > MESSAGE_BYTES_MAX {
            let end = self.what.floor_char_boundary(MESSAGE_BYTES_MAX);
            self.what = format!("{}…", &self.what[..end]);
        }
        Problem::at(line, self.column, self.what)
    }
}

impl From<String> for RecordError {
    fn from(what: String) -> RecordError {
        RecordError { column: None, what }
    }
}

/// A record that is not yet checked against the limits.
#[derive(Clone, Debug, PartialEq, Eq)]
struct UncheckedRecord {
    key: Vec<u8>,
    value: Vec<u8>,
    is_chunk: bool,
    expires_at: Option<UtcTime>,
}

/// Returns the raw key of `key` in the database with this number.
fn key_in_database(key: Vec<u8>, number: &str) -> Result<Vec<u8>, String> {
    let database = number.parse().ok().and_then(Database::new);
    let database = database.ok_or("redis_db is not a number from 0 to 15")?;
    Ok(database.raw_key(&key).unwrap_or(key))
}

/// Returns the error message for unknown columns or fields.
fn unknown_names_error(what: &str, names: &[&str]) -> String {
    format!(
        "unknown {what} {}; leave them out with --ignore-fields, or name those that make up the \
         value with --value",
        names.join(", ")
    )
}

#[cfg(test)]
mod file_tests;
#[cfg(test)]
mod tests;
