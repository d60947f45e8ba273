//! Converts the rows of a table into records, one at a time.

use super::cells::{Cells, QuoteScanner};
use super::columns::ColumnMapping;
use super::escapes::Backslash;
use super::layout::Table;
use super::tsv::EXPIRES_AT;
use super::{Columns, FormatOptions, RecordError, TextEncoding, UncheckedRecord, UtcTime, formula};

/// The parser state carried from one row to the next.
pub(super) struct RowParser {
    table: Table,
    columns: Columns,
    cells: Cells,
    /// The column mapping, known once the first row is read.
    mapping: Option<ColumnMapping>,
    /// Whether the columns of the first row could not be mapped to a record.
    is_unmappable: bool,
    /// Whether keys and values may contain bytes that are not valid UTF-8.
    is_binary: bool,
    /// The number of cells whose formula guard was removed.
    pub(super) unguarded: u64,
}

impl RowParser {
    /// Creates a parser. `head` is the beginning of the file.
    pub(super) fn new(table: Table, head: &[u8], choices: &FormatOptions) -> RowParser {
        // Control characters distinguish binary values from text in another encoding.
        let is_control = |byte: &u8| *byte < b' ' && !matches!(byte, b'\t' | b'\n' | b'\r');
        let has_controls = head.iter().any(is_control);
        RowParser {
            is_binary: choices.encoding == Some(TextEncoding::Bytes)
                || (choices.encoding.is_none() && table.separator == b'\t' && has_controls),
            cells: Cells::new(table.separator),
            columns: choices.columns.clone(),
            mapping: None,
            is_unmappable: false,
            unguarded: 0,
            table,
        }
    }

    /// Returns whether no further rows can be read.
    pub(super) fn is_unmappable(&self) -> bool {
        self.is_unmappable
    }

    pub(super) fn table(&self) -> &Table {
        &self.table
    }

    /// Returns whether backslashes were read as escapes.
    pub(super) fn has_escapes(&self) -> bool {
        self.table.backslashes.applied_meaning() == Some(Backslash::Escapes)
    }

    /// Returns whether `row` ends inside quotes and therefore continues on the next line.
    pub(super) fn ends_in_quotes(
        &self,
        quoting: &mut QuoteScanner,
        row: &[u8],
    ) -> Result<bool, RecordError> {
        if !self.table.quoted {
            return Ok(false);
        }
        quoting.scan(row, self.table.separator).map_err(|_| {
            RecordError::in_column(
                quoting.separators,
                "text after the closing quote of a cell; a quote inside a quoted cell is written \
                 twice"
                    .to_owned(),
            )
        })
    }

    /// Parses a row, which must end with a bare newline. Returns `None` for a blank row or the
    /// header.
    pub(super) fn read(&mut self, row: &[u8]) -> Result<Option<UncheckedRecord>, RecordError> {
        let line = row.strip_suffix(b"\n").unwrap_or(row);
        if line.iter().all(|byte| *byte == b' ') {
            return Ok(None);
        }
        if self.table.quoted {
            self.cells.unquote(row)?
        } else {
            self.cells.split(line)?
        }
        if self.cells.iter().all(<[u8]>::is_empty) {
            return Ok(None);
        }
        if !self.is_binary && str::from_utf8(line).is_err() {
            self.check_text()?;
        }
        let Some(plan) = &self.mapping else {
            let has_header = self.table.has_header;
            let plan = self.map_columns();
            self.is_unmappable = plan.is_err();
            self.mapping = Some(plan?);
            return if has_header { Ok(None) } else { self.read(row) };
        };
        let (width, found) = (plan.width, self.cells.len());
        let expires_at = match self.cells.iter().nth(2) {
            Some(cell) if !self.table.has_header && found == 3 && width == 2 => {
                cell.strip_prefix(EXPIRES_AT)
            }
            _ => None,
        };
        if found != width && expires_at.is_none() {
            return Err(self.width_error(width).into());
        }
        let expires_at = expires_at
            .map(|text| UtcTime::parse(&String::from_utf8_lossy(text)))
            .transpose()
            .map_err(|what| RecordError::in_column(2, what))?;
        let mut cells = Vec::with_capacity(width);
        for (at, cell) in self.cells.iter().take(width).enumerate() {
            self.check_cell(at, cell)?;
            let original = formula::unguard(cell).filter(|_| self.table.has_guards);
            self.unguarded += u64::from(original.is_some());
            let cell = original.unwrap_or(cell);
            let bytes = self.table.backslashes.read(cell);
            let bytes = bytes.map_err(|what| RecordError::in_column(at, what))?;
            cells.push(bytes.unwrap_or_else(|| cell.to_vec()));
        }
        let mut parts = plan.build_record(&mut cells)?;
        parts.expires_at = parts.expires_at.or(expires_at);
        Ok(Some(parts))
    }

    /// Derives the column mapping from the first row.
    fn map_columns(&self) -> Result<ColumnMapping, RecordError> {
        let named = self.columns.key.is_some() || !self.columns.values.is_empty();
        let names: Vec<String> = match self.table.has_header {
            true => {
                let name = |cell: &[u8]| String::from_utf8_lossy(cell).into_owned();
                self.cells.iter().map(name).collect()
            }
            // Without a header, columns are selected by number.
            false if named => (1..=self.cells.len()).map(|n| n.to_string()).collect(),
            false => return Ok(ColumnMapping::plain()),
        };
        Ok(ColumnMapping::new(&names, &self.columns)?)
    }

    fn check_text(&self) -> Result<(), RecordError> {
        for (at, cell) in self.cells.iter().enumerate() {
            if let Err(error) = str::from_utf8(cell) {
                return Err(RecordError::in_column(at, utf8_error(cell, error)));
            }
        }
        Ok(())
    }

    /// Rejects a quoted cell as ambiguous if the first lines gave no evidence about quoting.
    fn check_cell(&self, at: usize, cell: &[u8]) -> Result<(), RecordError> {
        if !self.table.quotes_unknown || !cell.starts_with(b"\"") {
            return Ok(());
        }
        let mut quoting = QuoteScanner::default();
        match quoting.scan(cell, self.table.separator) {
            Ok(false) if quoting.needed => Err(RecordError::in_column(
                at,
                "cannot tell whether the quotes are part of the data; give --quotes yes to take \
                 the quotes off, --quotes no to keep them"
                    .to_owned(),
            )),
            _ => Ok(()),
        }
    }

    fn width_error(&self, width: usize) -> String {
        let found = self.cells.len();
        let name = match self.table.separator {
            b'\t' => "tab".to_owned(),
            b',' => "comma".to_owned(),
            b';' => "semicolon".to_owned(),
            other => format!("`{}`", other.escape_ascii()),
        };
        match (self.table.has_header, found) {
            (true, _) => {
                let columns = if found == 1 { "column" } else { "columns" };
                format!(
                    "{found} {columns} where the first row names {width}; give each row {width}"
                )
            }
            (false, 1) => format!(
                "no {name} between key and value; write the key, a {name} and the value on one line"
            ),
            (false, _) if width != 2 => {
                format!("{found} columns where the first row has {width}; give each row {width}")
            }
            (false, _) if self.table.quoted => format!(
                "{found} columns; quote a value that holds a {name}, or name the columns with \
                 --header, --key and --value"
            ),
            (false, _) => {
                "a second tab; a tab inside a value is written \\t, and more columns are \
                           named with --header, --key and --value"
                    .to_owned()
            }
        }
    }
}

/// Returns the error message for invalid UTF-8.
pub(super) fn utf8_error(text: &[u8], error: std::str::Utf8Error) -> String {
    let at = error.valid_up_to();
    match error.error_len() {
        None if at + 4 > text.len() => {
            "the text ends inside a character; it was cut off".to_owned()
        }
        _ => format!(
            "the byte {:#04x} is not UTF-8; name the encoding, like --encoding windows-1252, or keep \
             the bytes of a table with --encoding bytes",
            text[at]
        ),
    }
}
