//! Writes the TSV lines of `export` and `scan`: key, tab, value. The output is always text,
//! whatever the bytes, and is unambiguous when read back.

use super::UtcTime;
use super::cells::QuoteScanner;
use super::escapes::{Evidence, classify};
use super::layout::{is_tab_quoted, looks_like_json};
use crate::text;

/// The prefix of the expiry time in the optional third cell.
pub(super) const EXPIRES_AT: &[u8] = b"expires_at=";

/// The column names that make a first row a header.
const HEADER_NAMES: [&str; 4] = ["key", "value", "key_base64", "value_base64"];

/// Appends a line without a line ending.
pub(super) fn write(line: &mut Vec<u8>, key: &[u8], value: &[u8], expires_at: Option<UtcTime>) {
    let (key, value) = (key_cell(key), value_cell(value));
    let pair = format!("{key}\t{value}");
    line.extend(if is_tab_quoted(pair.as_bytes()) {
        format!("{}\t{value}", key.replace('"', "\\x22")).into_bytes()
    } else {
        pair.into_bytes()
    });
    if let Some(moment) = expires_at {
        write_expiry_cell(line, moment);
    }
}

/// Appends the third cell, the record's expiry, to a TSV line.
pub fn write_expiry_cell(line: &mut Vec<u8>, expires_at: UtcTime) {
    line.push(b'\t');
    line.extend_from_slice(EXPIRES_AT);
    line.extend(expires_at.to_string().into_bytes());
}

/// Encodes a key. Its first character is escaped as `\xNN` if the key could be mistaken for a
/// quoted cell, JSON, a column name or a byte-order mark.
fn key_cell(key: &[u8]) -> String {
    let cell = escape_unambiguously(key);
    let is_other = cell.starts_with(['"', '\u{feff}'])
        || HEADER_NAMES
            .iter()
            .any(|name| cell.eq_ignore_ascii_case(name))
        || cell.starts_with("sep=")
        || looks_like_json(cell.as_bytes());
    if is_other {
        escape_first_char(&cell)
    } else {
        cell
    }
}

fn value_cell(value: &[u8]) -> String {
    let cell = escape_unambiguously(value);
    let mut quoting = QuoteScanner::default();
    let is_open = quoting.scan(cell.as_bytes(), b'\t') == Ok(true);
    if is_open || quoting.needed {
        escape_first_char(&cell)
    } else {
        cell
    }
}

/// Escapes `bytes` so that the result cannot be mistaken for a Windows path or for JSON.
fn escape_unambiguously(bytes: &[u8]) -> String {
    let cell = text::escaped(bytes);
    if classify(cell.as_bytes()) != Evidence::Ambiguous {
        return cell;
    }
    // The first backslash of each pair starts an escape, and no replacement creates a new pair.
    cell.replace("\\\\", "\\x5c")
        .replace("\\t", "\\x09")
        .replace("\\n", "\\x0a")
        .replace("\\r", "\\x0d")
}

fn escape_first_char(cell: &str) -> String {
    let length = cell.chars().next().map_or(0, char::len_utf8);
    let (first, rest) = cell.split_at(length);
    let first = hex::encode(first);
    let digits = first.as_bytes().chunks(2);
    let escape = |digits| format!("\\x{}", String::from_utf8_lossy(digits));
    digits.map(escape).chain([rest.to_owned()]).collect()
}
