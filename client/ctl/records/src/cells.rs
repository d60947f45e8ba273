//! Splits table rows into cells, either at every separator or with the quoting rules of
//! spreadsheets, pandas and Python's `csv`.
//!
//! `csv-core` removes the quotes, but it also accepts `"a"b` as `ab`. [`QuoteScanner`] therefore scans
//! each row first and rejects quoting that no writer would produce.

use csv_core::{ReadRecordResult, Reader, ReaderBuilder};

/// Maximum number of columns in a table.
const COLUMNS_MAX: usize = 4_096;

/// The state of an incremental scan of a row's quotes. A row that ends inside quotes continues on
/// the next line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct QuoteScanner {
    at: usize,
    inside: bool,
    /// Number of separators outside quotes.
    pub(super) separators: usize,
    /// Whether a cell needs its quotes because it contains a quote, a separator or a line ending.
    pub(super) needed: bool,
}

impl QuoteScanner {
    /// Scans the rest of `row`, and returns whether it ends inside quotes.
    ///
    /// # Errors
    /// Returns the offset of any text that follows the closing quote of a cell.
    pub(super) fn scan(&mut self, row: &[u8], separator: u8) -> Result<bool, usize> {
        while let Some(byte) = row.get(self.at) {
            let rest = &row[self.at..];
            let find = |wanted: u8| rest.iter().position(|byte| *byte == wanted);
            if !self.inside {
                if *byte == b'"' {
                    self.inside = true;
                    self.at += 1;
                } else if let Some(length) = find(separator) {
                    self.separators += 1;
                    self.at += length + 1;
                } else {
                    self.at = row.len();
                }
                continue;
            }
            let Some(length) = find(b'"') else {
                self.needed = true;
                self.at = row.len();
                return Ok(true);
            };
            let cell = &rest[..length];
            self.needed |= cell.contains(&separator) || cell.contains(&b'\n');
            self.at += length + 1;
            match row[self.at..] {
                [b'"', ..] => {
                    self.needed = true;
                    self.at += 1;
                }
                [next, ..] if next == separator => {
                    self.inside = false;
                    self.separators += 1;
                    self.at += 1;
                }
                [] | [b'\n'] | [b'\r', b'\n'] | [b'\r'] => {
                    self.inside = false;
                    self.at = row.len();
                }
                _ => return Err(self.at),
            }
        }
        Ok(self.inside)
    }
}

/// The cells of the current row. The buffers are reused for each row.
pub(super) struct Cells {
    reader: Reader,
    separator: u8,
    text: Vec<u8>,
    ends: Vec<usize>,
    count: usize,
}

impl Cells {
    pub(super) fn new(separator: u8) -> Cells {
        Cells {
            reader: ReaderBuilder::new().delimiter(separator).build(),
            separator,
            text: Vec::new(),
            ends: vec![0; COLUMNS_MAX],
            count: 0,
        }
    }

    /// Splits a row at every separator.
    pub(super) fn split(&mut self, row: &[u8]) -> Result<(), String> {
        self.text.clear();
        self.count = 0;
        for cell in row.split(|byte| *byte == self.separator) {
            self.text.extend_from_slice(cell);
            let end = self.ends.get_mut(self.count).ok_or_else(too_many_columns)?;
            *end = self.text.len();
            self.count += 1;
        }
        Ok(())
    }

    /// Splits a row and removes the quotes. The row must end with a bare newline.
    pub(super) fn unquote(&mut self, row: &[u8]) -> Result<(), String> {
        self.count = 0;
        self.text.resize(self.text.len().max(row.len()), 0);
        let (result, read, _, columns) =
            self.reader.read_record(row, &mut self.text, &mut self.ends);
        if result == ReadRecordResult::Record && read == row.len() {
            self.count = columns;
            return Ok(());
        }
        self.reader.reset();
        Err(match result {
            ReadRecordResult::OutputEndsFull => too_many_columns(),
            _ => {
                "a bare carriage return; lines end with a newline, and a cell that holds a return \
                  is quoted"
                    .to_owned()
            }
        })
    }

    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Returns the cell in `column`, which must exist.
    pub(super) fn get(&self, column: usize) -> &[u8] {
        let start = match column {
            0 => 0,
            column => self.ends[column - 1],
        };
        &self.text[start..self.ends[column]]
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.count).map(|column| self.get(column))
    }
}

fn too_many_columns() -> String {
    format!("more than {COLUMNS_MAX} columns; is a line end missing?")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unquoted(row: &str) -> Vec<String> {
        let mut cells = Cells::new(b',');
        // Parse two rows, to check that the first leaves no state behind.
        cells.unquote(b"\"x\ny\",z\n").expect("cells");
        cells.unquote(format!("{row}\n").as_bytes()).expect("cells");
        cells
            .iter()
            .map(|cell| String::from_utf8_lossy(cell).into_owned())
            .collect()
    }

    #[test]
    fn quoted_cells_are_unquoted() {
        assert_eq!(unquoted("a,b"), ["a", "b"]);
        assert_eq!(unquoted("\"a,\"\"b\"\"\n\",c"), ["a,\"b\"\n", "c"]);
        assert_eq!(unquoted("\"a\",\"\""), ["a", ""]);
        assert_eq!(unquoted("a,"), ["a", ""]);
        assert_eq!(unquoted(",,"), ["", "", ""]);
        assert_eq!(unquoted("5\" pipe,1"), ["5\" pipe", "1"]);
    }

    #[test]
    fn a_row_continues_while_a_quote_is_open() {
        let row = b"a,\"x\ny\"\"\n\",b\n";
        let mut quoting = QuoteScanner::default();
        assert_eq!(quoting.scan(&row[..5], b','), Ok(true));
        assert_eq!(quoting.scan(&row[..9], b','), Ok(true));
        assert_eq!(quoting.scan(row, b','), Ok(false));
        assert_eq!((quoting.separators, quoting.needed), (2, true));
    }

    #[test]
    fn text_after_a_closing_quote_is_refused() {
        for row in ["\"a\"b,c", "x,\"Ann \\\"Ace\\\" Lee\""] {
            let wrong = QuoteScanner::default().scan(row.as_bytes(), b',');
            assert!(wrong.is_err(), "{row}");
        }
    }
}
