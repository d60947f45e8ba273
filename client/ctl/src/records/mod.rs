//! Files of records: what `import` reads, and what `export` and `scan` write.
//!
//! The reader decompresses the input ([`container`]), converts it to UTF-8 ([`encoding`]) and detects
//! the format from its start ([`layout`]). It then parses lines ([`lines`]), rows ([`table`], [`cells`],
//! [`escapes`], [`columns`]) or JSON ([`json`], [`document`]) into keys and values. It makes no guess
//! that could change a value: it refuses an ambiguous file and names the option that decides.
//!
//! The output of [`writer`] ([`tsv`], [`csv`], [`json`]) is unambiguous, and reading it restores every byte.
//!
//! Memory holds one record, which is limited, and the first megabyte.

mod cells;
mod columns;
mod container;
mod csv;
mod document;
mod encoding;
mod escapes;
mod formula;
mod json;
mod layout;
mod lines;
mod moment;
mod names;
mod reader;
mod table;
mod tsv;
mod writer;

use std::fmt;

use bytes::Bytes;

pub(crate) use container::{Compression, Encoder};
pub(crate) use encoding::TextEncoding;
pub(crate) use escapes::Backslash;
pub(crate) use json::WrittenRecord;
pub(crate) use moment::Moment;
pub(crate) use reader::{Outcome, Patience, Reader};
pub(crate) use writer::{FileFormat, Writer};

/// How records stand in a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum RecordFormat {
    /// A line each: key, tab, value.
    Tsv,
    /// A row each, separated by commas or semicolons, below the names of the columns.
    Csv,
    /// JSON objects with key and value, or key_base64 and value_base64.
    #[value(alias = "json", alias = "ndjson")]
    Jsonl,
}

/// Appends a line of a TSV file without its end.
pub(crate) fn write_line(line: &mut Vec<u8>, key: &[u8], value: &[u8]) {
    tsv::write(line, key, value, None);
}

/// What options say about a file; what they leave open, the file tells.
#[derive(Clone, Debug, Default)]
pub(crate) struct Choices {
    pub(crate) format: Option<RecordFormat>,
    pub(crate) encoding: Option<TextEncoding>,
    pub(crate) separator: Option<u8>,
    /// Cells may stand in quotes.
    pub(crate) quotes: Option<bool>,
    pub(crate) escapes: Option<Backslash>,
    /// The first row names the columns.
    pub(crate) header: Option<bool>,
    /// Keep the apostrophes that `export` puts before formulas.
    pub(crate) keeps_guards: bool,
    pub(crate) columns: Columns,
}

/// Which columns of a table, or fields of JSON, make up a record.
#[derive(Clone, Debug, Default)]
pub(crate) struct Columns {
    /// `key` if left out.
    pub(crate) key: Option<String>,
    /// `value` if there are none; several become one JSON object.
    pub(crate) values: Vec<String>,
    /// Leave out those that are not known instead of refusing the record.
    pub(crate) ignore_others: bool,
}

impl Columns {
    /// Whether a column is asked for by name.
    fn takes(&self, name: &str) -> bool {
        self.key.as_deref() == Some(name) || self.values.iter().any(|value| value == name)
    }
}

/// One record of a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Record {
    /// Its line, from 1.
    pub(crate) line: u64,
    /// Checked against the limits.
    pub(crate) key: Bytes,
    /// Checked against the limits.
    pub(crate) value: Bytes,
    /// When it ends to exist.
    pub(crate) expires_at: Option<Moment>,
    /// Bytes of the text it took.
    pub(crate) text_bytes: usize,
}

/// What is wrong with a file, and what would be right.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Problem {
    /// From 1.
    pub(crate) line: u64,
    /// From 1: of a table the column, of JSON the character.
    pub(crate) column: Option<u64>,
    pub(crate) what: String,
    /// What comes after it cannot be read.
    pub(crate) is_last: bool,
}

impl Problem {
    pub(crate) fn at(line: u64, column: Option<u64>, what: String) -> Problem {
        Problem {
            line,
            column,
            what,
            is_last: false,
        }
    }

    fn last(line: u64, what: String) -> Problem {
        Problem {
            is_last: true,
            ..Problem::at(line, None, what)
        }
    }

    /// The input fails.
    fn ended(line: u64, error: &std::io::Error) -> Problem {
        Problem::last(line, format!("cannot be read: {error}"))
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.column {
            Some(column) => write!(f, "line {}, column {column}: {}", self.line, self.what),
            None => write!(f, "line {}: {}", self.line, self.what),
        }
    }
}

/// A problem whose line is still to be added.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Wrong {
    column: Option<u64>,
    what: String,
}

impl Wrong {
    /// In a column of a table, from 0.
    fn in_column(at: usize, what: String) -> Wrong {
        Wrong {
            column: Some(at as u64 + 1),
            what,
        }
    }

    fn at(self, line: u64) -> Problem {
        Problem::at(line, self.column, self.what)
    }
}

impl From<String> for Wrong {
    fn from(what: String) -> Wrong {
        Wrong { column: None, what }
    }
}

/// A record that is not yet checked against the limits.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Parts {
    key: Vec<u8>,
    value: Vec<u8>,
    expires_at: Option<Moment>,
}

/// "unknown fields db, ttl; …".
fn unknown_names(what: &str, names: &[&str]) -> String {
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
