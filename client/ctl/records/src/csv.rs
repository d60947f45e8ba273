//! Writes CSV for spreadsheets and other programs: a header row, then the records.

use csv_core::{WriteResult, Writer};

use super::UtcTime;

/// The column names. A file with exactly this header is treated as an export, which has no escapes.
pub(super) const COLUMNS: [&[u8]; 3] = [b"key", b"value", b"expires_at"];

/// Appends the header row.
pub(super) fn write_header(line: &mut Vec<u8>) {
    write_row(line, &COLUMNS);
}

/// Appends a row without a line ending.
///
/// # Errors
/// Fails if the key or value is not valid UTF-8.
pub(super) fn write(
    line: &mut Vec<u8>,
    key: &[u8],
    value: &[u8],
    expires_at: Option<UtcTime>,
) -> Result<(), String> {
    for (what, bytes) in [("key", key), ("value", value)] {
        if str::from_utf8(bytes).is_err() {
            return Err(format!(
                "the {what} of {} is not text, and CSV holds only text; use --records jsonl or tsv",
                String::from_utf8_lossy(key)
            ));
        }
    }
    let moment = expires_at.map_or_else(String::new, |moment| moment.to_string());
    write_row(line, &[key, value, moment.as_bytes()]);
    Ok(())
}

fn write_row(line: &mut Vec<u8>, cells: &[&[u8]; 3]) {
    let mut writer = Writer::new();
    // In the worst case, every byte is a doubled quote and each cell adds two enclosing quotes.
    let room: usize = cells.iter().map(|cell| 2 * cell.len() + 3).sum();
    let start = line.len();
    line.resize(start + room, 0);
    let mut at = start;
    for (column, cell) in cells.iter().enumerate() {
        if column > 0 {
            let (result, written) = writer.delimiter(&mut line[at..]);
            assert_eq!(result, WriteResult::InputEmpty, "room for every cell");
            at += written;
        }
        let (result, _, written) = writer.field(cell, &mut line[at..]);
        assert_eq!(result, WriteResult::InputEmpty, "room for every cell");
        at += written;
    }
    let (result, written) = writer.finish(&mut line[at..]);
    assert_eq!(result, WriteResult::InputEmpty, "room for the last quote");
    line.truncate(at + written);
}
