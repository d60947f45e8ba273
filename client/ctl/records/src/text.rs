//! Parsing and printing of keys and values.

use hex::FromHex;
pub use tinykv_keys::escaped;

/// The text encoding of keys, and of printed values.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Printable ASCII and UTF-8 unchanged; `\\`, `\n`, `\t`, `\r` and `\xNN` for other bytes.
    /// Printed keys are valid as input.
    #[default]
    Escaped,
    /// The bytes unchanged.
    Raw,
    /// Two hexadecimal digits per byte.
    Hex,
}

impl Format {
    /// Parses user input into bytes.
    ///
    /// # Errors
    /// Returns a message that quotes the input and describes the expected form.
    pub fn parse(self, text: &str) -> Result<Vec<u8>, String> {
        match self {
            Format::Raw => Ok(text.as_bytes().to_vec()),
            Format::Hex => parse_hex(text),
            Format::Escaped => parse_escaped(text),
        }
    }

    /// Formats bytes for output. With [`Format::Raw`], the result may not be valid text.
    pub fn print(self, bytes: &[u8]) -> Vec<u8> {
        match self {
            Format::Raw => bytes.to_vec(),
            Format::Hex => hex::encode(bytes).into_bytes(),
            Format::Escaped => escaped(bytes).into_bytes(),
        }
    }
}

/// Truncates a printed key to 40 characters for use in a table column.
pub fn truncate_key(text: &str) -> String {
    const WIDTH: usize = 40;
    match text.char_indices().nth(WIDTH) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text.to_owned(),
    }
}

fn parse_hex(text: &str) -> Result<Vec<u8>, String> {
    hex::decode(text).map_err(|_| format!("{text}: not hexadecimal; give two digits a byte"))
}

fn parse_escaped(text: &str) -> Result<Vec<u8>, String> {
    unescape(text.as_bytes()).map_err(|UnknownEscape { sequence, .. }| {
        format!("{text}: unknown escape {sequence}; {KNOWN_ESCAPES}")
    })
}

/// The list of valid escapes, which follows "unknown escape" in error messages.
pub const KNOWN_ESCAPES: &str = "the valid escapes are \\\\ \\n \\t \\r and \\xNN";

/// A backslash that does not start a valid escape.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownEscape {
    /// The byte offset of the backslash.
    pub at: usize,
    /// The backslash and the character after it.
    pub sequence: String,
}

/// Reverses [`escaped`].
pub fn unescape(text: &[u8]) -> Result<Vec<u8>, UnknownEscape> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.iter().position(|byte| *byte == b'\\') {
        bytes.extend_from_slice(&rest[..at]);
        let (byte, used) = match rest[at + 1..] {
            [b'\\', ..] => (b'\\', 2),
            [b'n', ..] => (b'\n', 2),
            [b't', ..] => (b'\t', 2),
            [b'r', ..] => (b'\r', 2),
            [b'x', high, low, ..] if let Ok([byte]) = <[u8; 1]>::from_hex([high, low]) => (byte, 4),
            _ => {
                return Err(UnknownEscape {
                    at: text.len() - rest.len() + at,
                    sequence: String::from_utf8_lossy(&rest[at..])
                        .chars()
                        .take(2)
                        .collect(),
                });
            }
        };
        bytes.push(byte);
        rest = &rest[at + used..];
    }
    bytes.extend_from_slice(rest);
    Ok(bytes)
}

/// Quotes a word for the shell, if necessary.
pub fn shell_quote(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "-_./:=,@".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Formats a region's bound for people.
pub fn format_bound(key: &[u8]) -> String {
    if key.is_empty() {
        return "-".to_owned();
    }
    match tinykv_keys::memcomparable::decode_bound(key) {
        // These bounds divide raw keys as well.
        Some(user_key) if tinykv_keys::is_bootstrap_edge(key) => escaped(&user_key),
        Some(user_key) => format!("<txn> {}", truncate_key(&escaped(&user_key))),
        None => truncate_key(&escaped(key)),
    }
}

/// Describes the keys between two bounds, either of which may be empty.
pub fn format_range(start: &str, end: &str) -> String {
    match (start, end) {
        ("", "") => "all keys".to_owned(),
        (start, "") => format!("keys from `{start}`"),
        ("", end) => format!("keys below `{end}`"),
        (start, end) => format!("keys from `{start}` to `{end}`"),
    }
}

/// A range of routing keys, with the JSON fields of a region's range.
#[derive(Debug, serde::Serialize)]
pub struct KeyRange {
    start_key: String,
    end_key: String,
    #[serde(skip)]
    text: String,
}

impl KeyRange {
    /// Creates a range. An empty `end` is unbounded.
    pub fn new(start: &[u8], end: &[u8]) -> KeyRange {
        let [from, to] = [start, end].map(|it| {
            if it.is_empty() {
                String::new()
            } else {
                format_bound(it)
            }
        });
        KeyRange {
            start_key: escaped(start),
            end_key: escaped(end),
            text: format_range(&from, &to),
        }
    }
}

impl std::fmt::Display for KeyRange {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::{Format, escaped};

    #[test]
    fn readable_bytes_stay_readable() {
        assert_eq!(escaped("user/7 äß".as_bytes()), "user/7 äß");
        assert_eq!(escaped(b"a\\b\n\t\r\0\xff"), "a\\\\b\\n\\t\\r\\x00\\xff");
    }

    #[test]
    fn printed_bytes_parse_back_unchanged() {
        let all: Vec<u8> = (0..=255).chain(0..=255).collect();
        for format in [Format::Escaped, Format::Hex] {
            let text = String::from_utf8(format.print(&all)).expect("text");
            assert_eq!(format.parse(&text), Ok(all.clone()), "{format:?}");
        }
    }

    #[test]
    fn parse_errors_describe_the_invalid_input() {
        assert!(
            Format::Escaped
                .parse("a\\q")
                .expect_err("refused")
                .contains("\\q")
        );
        assert!(Format::Escaped.parse("a\\").is_err());
        assert!(Format::Escaped.parse("\\xg0").is_err());
        assert!(
            Format::Hex
                .parse("abc")
                .expect_err("refused")
                .starts_with("abc:")
        );
        assert!(Format::Hex.parse("zz").is_err());
        assert_eq!(Format::Raw.parse("a\\q"), Ok(b"a\\q".to_vec()));
    }
}
