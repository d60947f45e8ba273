//! Reads a list of keys, one on each line, as `scan --keys-only` prints them.

use std::io::Read;

use encoding_rs::UTF_8;

use super::text::Format;
use super::{Decompressed, Lookahead, Problem};

/// Maximum size of a list, after decompression.
const LIST_BYTES_MAX: usize = 64 << 20;

/// Reads all keys of a list, which may be compressed. It is UTF-8, or UTF-16 with a byte-order mark. Blank
/// lines are skipped.
///
/// # Errors
/// The input cannot be read, is too long, has more than `keys_max` keys, or has a line that is not a key in `format`.
pub fn read_keys(
    input: impl Read + Send + 'static,
    format: Format,
    keys_max: usize,
) -> Result<Vec<Vec<u8>>, Problem> {
    let mut bytes = Vec::new();
    let input = Decompressed::open(input, Lookahead::Whole)?.into_read();
    let read = input
        .take(LIST_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes);
    read.map_err(|error| Problem::from_read_error(1, &error))?;
    if bytes.len() > LIST_BYTES_MAX {
        let what = format!("the list has more than {LIST_BYTES_MAX} bytes");
        return Err(Problem::at(1, None, what));
    }
    let (text, _, has_errors) = UTF_8.decode(&bytes);
    let lines = (1..).zip(text.lines().flat_map(|line| line.split('\r')));
    let parse = |(index, (number, line)): (usize, (u64, &str))| {
        let key = if index == keys_max {
            Err(format!(
                "more than the {keys_max} keys that one command takes"
            ))
        } else if line.contains('\0') {
            Err(r"a zero byte: convert UTF-16 to UTF-8, or write the byte as \x00".to_owned())
        } else if has_errors && line.contains(char::REPLACEMENT_CHARACTER) {
            Err(r"not UTF-8: convert the file, or write such bytes as \xNN".to_owned())
        } else if line.contains('\t') {
            Err(r"a line has one key and no value: write a tab in a key as \t".to_owned())
        } else if let Some(other) = other_format(line, index == 0) {
            let first = line.bytes().next().filter(u8::is_ascii);
            let digits = first.map_or("NN".to_owned(), |it| format!("{it:02x}"));
            Err(format!(
                r"a list has one plain key on each line, and this looks like {other}: if it is a key, write its first character as \x{digits}"
            ))
        } else {
            format.parse(line)
        };
        key.map_err(|what| Problem::at(number, None, what))
    };
    lines
        .filter(|it| !it.1.trim().is_empty())
        .enumerate()
        .map(parse)
        .collect()
}

/// Returns the name of the format that a line appears to have, unless it is a plain key.
fn other_format(line: &str, is_first: bool) -> Option<&'static str> {
    let opened = line.strip_prefix(['[', '{']).map(str::trim_start);
    let numbered = line.trim_start().split_once(") ");
    let mut cells = line.split([',', ';']).map(|it| it.trim_matches('"'));
    if opened.is_some_and(|it| it.is_empty() || it == "]" || it.starts_with(['"', '\'', '{'])) {
        Some("JSON")
    } else if numbered.is_some_and(|(number, _)| number.parse::<u64>().is_ok()) {
        Some("the numbered output of redis-cli, which --raw turns off")
    } else if is_first && cells.any(|it| it.eq_ignore_ascii_case("key")) {
        Some("the header of a CSV file")
    } else if is_quoted(line) {
        Some("a quoted string of JSON or CSV")
    } else if [" ", "- ", "---", "| ", "+--"]
        .iter()
        .any(|it| line.starts_with(it))
    {
        Some("a line of a table or of YAML")
    } else {
        None
    }
}

/// Returns whether a line begins with a quoted string, alone or before further cells.
fn is_quoted(line: &str) -> bool {
    ['"', '\''].into_iter().any(|quote| {
        let rest = line.strip_prefix(quote).unwrap_or_default();
        rest.ends_with(quote) || rest.contains(&format!("{quote},"))
    })
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use super::*;

    fn read(bytes: &[u8]) -> Result<Vec<Vec<u8>>, String> {
        read_keys(Cursor::new(bytes.to_vec()), Format::Escaped, 3).map_err(|it| it.to_string())
    }

    #[test]
    fn a_list_is_read_as_editors_and_shells_save_it() {
        let utf16 = "\u{feff}é b\r\na\\xff\r\n".encode_utf16();
        for file in [
            "é b\na\\xff".into(),
            "\u{feff}é b\r\n \r\na\\xff\r\n".into(),
            "é b\ra\\xff\r".into(),
            Vec::from_iter(utf16.flat_map(u16::to_le_bytes)),
        ] {
            assert_eq!(read(&file), Ok(vec!["é b".into(), b"a\xff".to_vec()]));
        }
    }

    #[test]
    fn utf16_without_a_mark_is_refused() {
        for file in [b"a\0\n\0", b"\0a\0\n"] {
            assert!(read(file).is_err_and(|it| it.contains("UTF-16")));
        }
    }

    #[test]
    fn a_list_in_another_format_is_refused_by_its_name() {
        for (file, format) in [
            (r#"["item/a","item/b"]"#, "JSON"),
            ("['item/a', 'item/b']", "JSON"),
            ("[{\"key\":\"a\"}]", "JSON"),
            ("{\n  \"a\": 1\n}", "JSON"),
            ("key,value,expires_at\nitem/c,tea,\n", "CSV"),
            ("id;Key\n1;item/c\n", "CSV"),
            ("key\nitem/c\n", "CSV"),
            ("\"item/c\",tea\n", "CSV"),
            ("1) \"item/h\"\n2) \"item/i\"\n", "redis-cli"),
            (" 1) item/h\n", "redis-cli"),
            ("- item/a\n- item/b\n", "YAML"),
            ("| item/a |\n", "table"),
            (" item/a\n", r"\x20"),
            ("item/f\0item/g\0", "zero byte"),
        ] {
            let read = read(file.as_bytes());
            assert!(read.is_err_and(|it| it.contains(format)), "{file}");
        }
    }

    #[test]
    fn keys_that_resemble_another_format_are_read() {
        for key in ["{tag}a", "{}a", "[1]", "a,b", "keys/1", "1)a", "-1", "\"a"] {
            assert_eq!(read(key.as_bytes()), Ok(vec![key.into()]));
        }
        assert_eq!(read(b"\\x6bey\nkey"), Ok(vec!["key".into(); 2]));
    }

    #[test]
    fn reading_ends_at_the_first_key_beyond_the_limit() {
        assert_eq!(read(b"a\n\nb\nc\n\n").map(|it| it.len()), Ok(3));
        let refusal = "line 5: more than the 3 keys that one command takes";
        assert_eq!(read(b"a\n\nb\nc\nd\n\\q"), Err(refusal.to_owned()));
    }

    #[test]
    fn a_line_that_is_not_a_key_is_named() {
        for file in [
            &b"a\n\nb\tvalue\n"[..],
            b"a\r\nb\r\n\xe9\r\n",
            b"a\nb\n\\q",
            b"\n\n[\n",
            b"a\nb\n\"c\"",
        ] {
            assert!(
                read(file).is_err_and(|it| it.contains("line 3")),
                "{file:?}"
            );
        }
    }
}
