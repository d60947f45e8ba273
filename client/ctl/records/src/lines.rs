//! Reads text line by line, with a limit on the line length.

use std::io::{BufRead, Read};

use tinykv_keys::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

use super::Problem;

/// Maximum size of a record in a file, in bytes. JSON may need six bytes (`\u0001`) to encode one.
pub(super) const RECORD_BYTES_MAX: usize = 6 * (KEY_BYTES_MAX + VALUE_BYTES_MAX) + 1024;

/// A line-by-line reader.
pub(super) struct Lines<R> {
    pub(super) input: R,
    /// The 1-based number of the last line read.
    pub(super) number: u64,
    /// Bytes read so far.
    pub(super) bytes: u64,
    /// Whether the rest of an oversized line must still be skipped.
    is_skipping_line: bool,
}

impl<R: BufRead> Lines<R> {
    pub(super) fn new(input: R) -> Lines<R> {
        Lines {
            input,
            number: 0,
            bytes: 0,
            is_skipping_line: false,
        }
    }

    /// Appends the next line, including its line ending. Returns `false` at the end of the input.
    ///
    /// If the line makes `text` too long, returns an error, and the next call skips the rest of
    /// that line.
    pub(super) fn append(&mut self, text: &mut Vec<u8>) -> Result<bool, Problem> {
        if self.is_skipping_line {
            self.skip_line()?;
            self.is_skipping_line = false;
        }
        let number = self.number + 1;
        let room = RECORD_BYTES_MAX.saturating_sub(text.len()) as u64;
        let read = (&mut self.input)
            .take(room + 1)
            .read_until(b'\n', text)
            .map_err(|error| Problem::from_read_error(number, &error))?;
        if read == 0 {
            return Ok(false);
        }
        self.number = number;
        self.bytes += read as u64;
        if read as u64 > room && text.last() != Some(&b'\n') {
            self.is_skipping_line = true;
            let what = format!(
                "more than {RECORD_BYTES_MAX} bytes, the most that a record may have: is a line end \
                 or a quote missing?"
            );
            return Err(Problem::at(number, None, what));
        }
        Ok(true)
    }

    fn skip_line(&mut self) -> Result<(), Problem> {
        loop {
            let buffer = self.input.fill_buf();
            let buffer = buffer.map_err(|error| Problem::from_read_error(self.number, &error))?;
            let end = buffer.iter().position(|byte| *byte == b'\n');
            let length = end.map_or(buffer.len(), |at| at + 1);
            self.input.consume(length);
            self.bytes += length as u64;
            if end.is_some() || length == 0 {
                return Ok(());
            }
        }
    }
}

/// Strips the line ending from a line.
pub(super) fn strip_line_end(line: &[u8]) -> &[u8] {
    let line = line.strip_suffix(b"\n").unwrap_or(line);
    line.strip_suffix(b"\r").unwrap_or(line)
}
