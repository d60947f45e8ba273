//! Detects a file's layout from its first lines: JSON or a table, the column separator, quoting,
//! and the presence of a header row.

use serde::de::IgnoredAny;

use super::cells::{Cells, QuoteScanner};
use super::escapes::{Backslash, Backslashes};
use super::lines::strip_line_end;
use super::names::HeaderDetector;
use super::{FormatOptions, RecordFormat, csv, json};

/// Maximum number of rows to inspect.
const ROWS_MAX: usize = 1_000;

/// The beginning of a file.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head<'a> {
    pub(super) text: &'a [u8],
    /// Whether `text` is the entire file.
    pub(super) is_whole: bool,
}

/// The layout of the records in a file.
#[derive(Clone, Debug)]
pub(super) enum Layout {
    /// One JSON object per line.
    JsonLines,
    /// Multi-line JSON: objects, an array of objects, or the output of `etcdctl`.
    JsonDocument,
    /// Rows of cells.
    Table(Table),
}

/// The layout of a table.
#[derive(Clone, Debug)]
pub(super) struct Table {
    pub(super) separator: u8,
    /// Whether cells may be quoted.
    pub(super) quoted: bool,
    /// Whether the first lines gave no evidence about quoting. If so, a later cell that needs its
    /// quotes is rejected as ambiguous.
    pub(super) quotes_unknown: bool,
    /// Whether the first row names the columns.
    pub(super) has_header: bool,
    /// Number of lines that precede the table, such as Excel's `sep=;`.
    pub(super) rows_skipped: usize,
    pub(super) backslashes: Backslashes,
    /// Whether the header is that of `export`, in which case cells may have formula guards.
    pub(super) has_guards: bool,
    /// A warning, set if the first row is read as a record but looks like column names.
    pub(super) header_warning: Option<String>,
}

impl Layout {
    /// Detects the layout from the beginning of a file.
    ///
    /// # Errors
    /// If the layout is ambiguous, returns a message that names the option that resolves it.
    pub(super) fn detect(head: Head<'_>, choices: &FormatOptions) -> Result<Layout, String> {
        let text = head.text;
        let is_json = match choices.format {
            Some(format) => format == RecordFormat::Jsonl,
            None => looks_like_json(text) || looks_like_json(skip_comment(text)),
        };
        if is_json {
            return Ok(if is_document(text) {
                Layout::JsonDocument
            } else {
                Layout::JsonLines
            });
        }
        Table::detect(head, choices).map(Layout::Table)
    }
}

/// Returns the text after the first line, if that line has no tab and so may be a comment.
fn skip_comment(head: &[u8]) -> &[u8] {
    let mut lines = head.splitn(2, |byte| *byte == b'\n');
    match (lines.next(), lines.next()) {
        (Some(first), Some(rest)) if !first.contains(&b'\t') => rest,
        _ => b"",
    }
}

/// Returns whether `text` starts like JSON records, as opposed to a key such as `{user}:1`.
pub(super) fn looks_like_json(text: &[u8]) -> bool {
    // Do not skip tabs: a tab may follow a key that consists of spaces.
    let blank = |byte: &u8| matches!(byte, b' ' | b'\n' | b'\r');
    let start = text.iter().take_while(|byte| blank(byte)).count();
    let text = &text[start..];
    let inner = |text: &[u8]| text.trim_ascii_start().first().copied();
    let begins = match text {
        [b'{', rest @ ..] => matches!(inner(rest), None | Some(b'"' | b'}')),
        [b'[', rest @ ..] => matches!(inner(rest), None | Some(b'{' | b']')),
        _ => false,
    };
    // A complete JSON value followed by a tab is a TSV key.
    let line = text.split(|byte| *byte == b'\n').next().unwrap_or_default();
    let mut values = serde_json::Deserializer::from_slice(line).into_iter::<IgnoredAny>();
    begins
        && !(matches!(values.next(), Some(Ok(_)))
            && line.get(values.byte_offset()) == Some(&b'\t')
            && !line[values.byte_offset()..].trim_ascii().is_empty())
}

/// Returns whether the JSON is not line-delimited: an array, a multi-line object, or an object with
/// `kvs`.
fn is_document(head: &[u8]) -> bool {
    let text = head.trim_ascii_start();
    let mut lines = text.splitn(2, |byte| *byte == b'\n');
    let line = lines.next().unwrap_or_default();
    if text.first() == Some(&b'[') {
        return true;
    }
    match json::field_names(line) {
        Ok(names) => names.iter().any(|name| name == "kvs") || names == ["header"],
        Err(error) if error.is_eof() => {
            let start = &line[..line.len().min(4 << 10)];
            (lines.next().is_some() && line.trim_ascii().len() < 3)
                || start.windows(5).any(|window| window == b"\"kvs\"")
                || start.windows(8).any(|window| window == b"\"header\"")
        }
        Err(_) => false,
    }
}

impl Table {
    fn detect(mut head: Head<'_>, choices: &FormatOptions) -> Result<Table, String> {
        let (mut rows_skipped, mut told) = (0, None);
        let first = head.text.split_inclusive(|byte| *byte == b'\n').next();
        if let Some(line) = first
            && let [separator] = strip_line_end(line)
                .strip_prefix(b"sep=")
                .unwrap_or_default()
        {
            (rows_skipped, told) = (1, Some(*separator));
            head.text = &head.text[line.len()..];
        }
        let asked = choices.separator.or(told);
        let separator = match (asked, choices.format) {
            (Some(separator), _) => separator,
            (None, Some(RecordFormat::Tsv)) => b'\t',
            (None, format) => detect_separator(head, format)?,
        };
        let quotes = match choices.quotes {
            Some(quotes) => Quotes::Known(quotes),
            None if separator != b'\t' => Quotes::Known(true),
            None => Quotes::detect(head)?,
        };
        let quoted = quotes.are_stripped();
        let mut table = Table {
            separator,
            quoted,
            quotes_unknown: quotes == Quotes::Unknown,
            has_header: false,
            rows_skipped,
            backslashes: Backslashes::new(choices.escapes),
            has_guards: false,
            header_warning: None,
        };
        table.backslashes.quoted = quoted;
        let mut cells = Cells::new(separator);
        let mut is_first = true;
        let mut first_row = HeaderDetector::default();
        for row in head.rows(separator, quotes) {
            let mut row = strip_line_end(row).to_vec();
            row.push(b'\n');
            let cut = if quoted {
                cells.unquote(&row)
            } else {
                cells.split(strip_line_end(&row))
            };
            if cut.is_err() || cells.iter().all(<[u8]>::is_empty) {
                continue;
            }
            if is_first {
                table.has_header = has_header(&cells, choices);
                let is_export = quoted && cells.iter().eq(csv::COLUMNS);
                table.has_guards = is_export && !choices.keeps_guards;
                if is_export && choices.escapes.is_none() {
                    table.backslashes = Backslashes::new(Some(Backslash::Literal));
                }
                is_first = false;
            } else if !table.has_header && choices.header.is_none() && has_key_and_value(&cells) {
                return Err(
                    "there are rows above the header; remove them, or give --header=no if `key` \
                     is a key"
                        .to_owned(),
                );
            }
            cells
                .iter()
                .for_each(|cell| table.backslashes.observe(cell));
            first_row.add(cells.iter());
        }
        if !table.has_header && choices.header.is_none() {
            table.header_warning = first_row.warning();
        }
        table.backslashes.decide();
        Ok(table)
    }

    /// Describes the layout, as in "CSV separated by `;`, the first row names the columns".
    pub(super) fn describe(&self) -> String {
        let mut told = match self.separator {
            b'\t' => "TSV".to_owned(),
            b',' => "CSV".to_owned(),
            other => format!("CSV separated by `{}`", other.escape_ascii()),
        };
        if self.quoted && self.separator == b'\t' {
            told += " with quoted cells";
        }
        if self.has_header {
            told += ", the first row names the columns";
        }
        told
    }
}

/// Returns whether the first row is a header. Without `--header`, it is one if an option names a
/// column or the row contains `key` and `value`.
fn has_header(cells: &Cells, choices: &FormatOptions) -> bool {
    let named = choices.columns.key.is_some() || !choices.columns.values.is_empty();
    choices.header.unwrap_or(named || has_key_and_value(cells))
}

/// Returns whether the cells include both `key` and `value`.
fn has_key_and_value(cells: &Cells) -> bool {
    let has = |name: &str| {
        cells.iter().any(|cell| {
            let cell = cell.trim_ascii();
            let cell = cell.strip_suffix(b"_base64").unwrap_or(cell);
            cell.eq_ignore_ascii_case(name.as_bytes())
        })
    };
    has("key") && has("value")
}

/// An iterator over the first rows of a text. Omits the last row if it may be incomplete.
struct Rows<'a> {
    rest: &'a [u8],
    is_whole: bool,
    separator: u8,
    quotes: Quotes,
    left: usize,
}

impl<'a> Head<'a> {
    fn rows(self, separator: u8, quotes: Quotes) -> Rows<'a> {
        Rows {
            rest: self.text,
            is_whole: self.is_whole,
            separator,
            quotes,
            left: ROWS_MAX,
        }
    }
}

impl<'a> Iterator for Rows<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        self.left = self.left.checked_sub(1)?;
        let mut quoting = QuoteScanner::default();
        let mut length = 0;
        for line in self.rest.split_inclusive(|byte| *byte == b'\n') {
            length += line.len();
            let is_open = self.quotes.are_stripped()
                && quoting
                    .scan(&self.rest[..length], self.separator)
                    .unwrap_or(false);
            if !is_open && (self.is_whole || line.ends_with(b"\n")) {
                let (row, rest) = self.rest.split_at(length);
                self.rest = rest;
                return Some(row);
            }
        }
        None
    }
}

/// Returns whether a row's first tab is inside quotes when the row is read as comma- or
/// semicolon-separated.
pub(super) fn is_tab_quoted(row: &[u8]) -> bool {
    let before = row.split(|byte| *byte == b'\t').next().unwrap_or_default();
    b",;".iter().any(|&separator| {
        let mut quoting = QuoteScanner::default();
        quoting.scan(before, separator) == Ok(true) && quoting.scan(row, separator) == Ok(false)
    })
}

/// Detects the column separator. Prefers a tab if every row has one outside quotes, then a
/// separator that gives all rows the same number of cells, then the most frequent separator.
fn detect_separator(head: Head<'_>, format: Option<RecordFormat>) -> Result<u8, String> {
    let widths = |separator| -> Vec<usize> {
        let row = |row: &[u8]| {
            let mut quoting = QuoteScanner::default();
            // Invalid quoting is reported later, when the row is read.
            let _ = quoting.scan(row, separator);
            quoting.separators
        };
        head.rows(separator, Quotes::Known(true))
            .filter(|row| !row.trim_ascii().is_empty())
            .map(row)
            .collect()
    };
    let has_tab = |row: &[u8]| row.contains(&b'\t') && !is_tab_quoted(row);
    let is_blank = |row: &&[u8]| row.trim_ascii().is_empty();
    let mut rows = head
        .rows(b'\t', Quotes::Known(false))
        .filter(|row| !is_blank(row));
    if format.is_none() && rows.all(has_tab) {
        return Ok(b'\t');
    }
    let tabs = widths(b'\t');
    let rows_with_tabs = tabs.iter().filter(|count| **count > 0).count();
    let mostly_tabs = format.is_none() && rows_with_tabs * 2 > tabs.len();
    let is_even = |widths: &[usize]| widths.iter().all(|width| *width > 0 && *width == widths[0]);
    let (commas, semicolons) = (widths(b','), widths(b';'));
    match (is_even(&commas), is_even(&semicolons)) {
        (true, true) if !commas.is_empty() => Err(
            "commas or semicolons may separate the columns; give --separator , or --separator ;"
                .to_owned(),
        ),
        (true, false) => Ok(b','),
        (false, true) => Ok(b';'),
        _ if mostly_tabs => Ok(b'\t'),
        _ => {
            let sum = |widths: &[usize]| widths.iter().sum::<usize>();
            match (sum(&commas), sum(&semicolons)) {
                (0, 0) if format.is_none() => Ok(b'\t'),
                (commas, semicolons) if semicolons > commas => Ok(b';'),
                _ => Ok(b','),
            }
        }
    }
}

/// Whether the cells of a TSV file are quoted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quotes {
    Known(bool),
    Unknown,
}

impl Quotes {
    fn are_stripped(self) -> bool {
        self == Quotes::Known(true)
    }

    /// Detects quoting. Cells that need their quotes prove it, as do rows in which every cell is
    /// quoted. A quote that no CSV writer would produce disproves it. A lone `"text"` proves
    /// nothing, because it may be a JSON value.
    fn detect(head: Head<'_>) -> Result<Quotes, String> {
        let (mut needed, mut bare) = (false, false);
        let (mut cells, mut cells_quoted) = (0, 0);
        for row in head.rows(b'\t', Quotes::Known(true)) {
            let mut quoting = QuoteScanner::default();
            let is_wrong = quoting.scan(row, b'\t').is_err();
            needed |= quoting.needed && !is_wrong;
            bare |= is_wrong;
            for cell in strip_line_end(row).split(|byte| *byte == b'\t') {
                let is_quoted = cell.len() > 1 && cell.starts_with(b"\"") && cell.ends_with(b"\"");
                cells += usize::from(!cell.is_empty());
                cells_quoted += usize::from(is_quoted);
                bare |= !cell.starts_with(b"\"") && cell.contains(&b'"') && !quoting.needed;
            }
        }
        let all = cells > 0 && cells == cells_quoted;
        match (needed || all, bare) {
            (true, true) => Err(
                "only some cells have valid CSV quoting; give --quotes yes to take the quotes \
                 off, --quotes no to keep them"
                    .to_owned(),
            ),
            (true, false) => Ok(Quotes::Known(true)),
            (false, true) => Ok(Quotes::Known(false)),
            (false, false) => Ok(Quotes::Unknown),
        }
    }
}
