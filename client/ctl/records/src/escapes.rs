//! Decides whether the backslashes in a table's cells are escapes or literal characters.
//!
//! `export`, `scan`, MySQL and PostgreSQL write `\t`, `\n`, `\r` and `\\`, whereas spreadsheets and
//! people write `C:\temp`. If some cells prove one interpretation, it applies to the whole file.
//! The file is rejected if cells prove both, or if the only evidence looks like a path, so that a
//! guess never changes a value.

use serde::de::IgnoredAny;

use crate::text::{self, KNOWN_ESCAPES};

/// The advice appended to errors about ambiguous backslashes.
const ESCAPES_HINT: &str = "give --escapes yes if \\t \\n \\r \\\\ stand for a byte, --escapes no if \
                      backslashes stand for themselves";

/// The interpretation of a backslash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backslash {
    /// The first character of an escape.
    Escapes,
    /// A literal character.
    Literal,
}

/// The evidence that one cell gives about its backslashes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Evidence {
    /// The cell has no backslashes, or is valid JSON under both interpretations.
    None,
    /// Only this interpretation is possible.
    Proof(Backslash),
    /// Ambiguous: either escapes, or a literal Windows path or JSON text.
    Ambiguous,
    /// Probably escapes, although literal backslashes are possible.
    Escapes,
}

/// Classifies the backslashes in a cell.
pub(super) fn classify(cell: &[u8]) -> Evidence {
    if !cell.contains(&b'\\') {
        return Evidence::None;
    }
    let Ok(bytes) = text::unescape(cell) else {
        return Evidence::Proof(Backslash::Literal);
    };
    if matches!(cell.first(), Some(b'{' | b'[' | b'"')) {
        match (is_json(cell), is_json(&bytes)) {
            (true, true) => return Evidence::None,
            (true, false) => return Evidence::Ambiguous,
            (false, true) => return Evidence::Proof(Backslash::Escapes),
            (false, false) => {}
        }
    }
    if is_path(cell) {
        Evidence::Ambiguous
    } else {
        Evidence::Escapes
    }
}

fn is_json(text: &[u8]) -> bool {
    serde_json::from_slice::<IgnoredAny>(text).is_ok()
}

/// Returns whether the cell contains a Windows path such as `C:\temp` or `\\host\new`.
fn is_path(cell: &[u8]) -> bool {
    let begins_name = |rest: &[u8]| matches!(rest, [b'\\', b't' | b'n' | b'r', ..]);
    let drive = cell.windows(4).enumerate().any(|(at, window)| {
        let starts = at == 0 || !cell[at - 1].is_ascii_alphanumeric();
        starts && window[0].is_ascii_alphabetic() && window[1] == b':' && begins_name(&window[2..])
    });
    let host = cell.strip_prefix(b"\\\\").is_some_and(|rest| {
        let is_host =
            |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_');
        let length = rest.iter().take_while(|byte| is_host(byte)).count();
        length > 0 && begins_name(&rest[length..])
    });
    drive || host
}

/// The evidence about a file's backslashes collected so far.
#[derive(Clone, Debug, Default)]
pub(super) struct Backslashes {
    /// The interpretation set by an option or proved by the first lines.
    decided: Option<Backslash>,
    /// The interpretation applied to the cells so far.
    used: Option<Backslash>,
    /// Whether cells are quoted. Programs that write escapes do not quote cells.
    pub(super) quoted: bool,
    proved_escapes: bool,
    proved_literal: bool,
    may_be_escapes: bool,
    is_ambiguous: bool,
}

impl Backslashes {
    /// Starts with the interpretation given by `--escapes`, if any.
    pub(super) fn new(asked: Option<Backslash>) -> Backslashes {
        Backslashes {
            decided: asked,
            ..Backslashes::default()
        }
    }

    /// Records the evidence of a cell. The first lines are surveyed before any cell is decoded.
    pub(super) fn observe(&mut self, cell: &[u8]) {
        match classify(cell) {
            Evidence::None => {}
            Evidence::Proof(Backslash::Escapes) => self.proved_escapes = true,
            Evidence::Proof(Backslash::Literal) => self.proved_literal = true,
            Evidence::Ambiguous => self.is_ambiguous = true,
            Evidence::Escapes => self.may_be_escapes = true,
        }
    }

    /// Fixes the interpretation if the surveyed lines prove one.
    pub(super) fn decide(&mut self) {
        let proved = self.proved_escapes || self.proved_literal;
        if let (None, true, Ok(meaning)) = (self.decided, proved, self.meaning()) {
            self.decided = Some(meaning);
        }
    }

    /// Returns the interpretation applied so far, or `None` if no cell had a backslash.
    pub(super) fn applied_meaning(&self) -> Option<Backslash> {
        self.used
    }

    /// Decodes a cell. Returns `None` if its bytes are to be used unchanged.
    pub(super) fn read(&mut self, cell: &[u8]) -> Result<Option<Vec<u8>>, String> {
        if !cell.contains(&b'\\') {
            return Ok(None);
        }
        let meaning = match self.decided {
            Some(meaning) => meaning,
            None => {
                self.observe(cell);
                self.meaning()?
            }
        };
        if self.used.is_some_and(|used| used != meaning) {
            return Err(format!(
                "backslashes mean something else here than in the lines before; {ESCAPES_HINT}"
            ));
        }
        self.used = Some(meaning);
        match meaning {
            Backslash::Literal => Ok(None),
            Backslash::Escapes => text::unescape(cell).map(Some).map_err(|unknown| {
                format!(
                    "unknown escape {}; {KNOWN_ESCAPES}; {ESCAPES_HINT}",
                    unknown.sequence
                )
            }),
        }
    }

    fn meaning(&self) -> Result<Backslash, String> {
        match (self.proved_escapes, self.proved_literal) {
            (true, false) => Ok(Backslash::Escapes),
            (false, true) if self.quoted || !self.may_be_escapes => Ok(Backslash::Literal),
            (false, false) if self.quoted => {
                if self.may_be_escapes {
                    Err(format!(
                        "cannot tell an escape from a literal backslash; {ESCAPES_HINT}"
                    ))
                } else {
                    Ok(Backslash::Literal)
                }
            }
            (false, false) if !self.is_ambiguous => Ok(Backslash::Escapes),
            (false, false) => Err(format!(
                "cannot tell an escape from a literal backslash, as in a Windows path or in JSON; \
                 {ESCAPES_HINT}"
            )),
            (_, true) => Err(format!(
                "some backslashes of the file are escapes and others cannot be; {ESCAPES_HINT}"
            )),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(cells: &[&str]) -> Result<Vec<String>, String> {
        let mut backslashes = Backslashes::default();
        cells
            .iter()
            .for_each(|cell| backslashes.observe(cell.as_bytes()));
        backslashes.decide();
        let mut text = |cell: &&str| {
            let bytes = backslashes.read(cell.as_bytes())?;
            let bytes = bytes.unwrap_or_else(|| cell.as_bytes().to_vec());
            Ok(String::from_utf8(bytes).expect("text"))
        };
        cells.iter().map(&mut text).collect()
    }

    #[test]
    fn backslashes_are_read_as_escapes_by_default() {
        assert_eq!(
            read(&["a\\tb\\\\", "c"]),
            Ok(vec!["a\tb\\".into(), "c".into()])
        );
        let lines = "{\\n  \"a\": 1\\n}";
        assert_eq!(read(&[lines]), Ok(vec!["{\n  \"a\": 1\n}".to_owned()]));
    }

    #[test]
    fn one_cell_with_literal_backslashes_disables_escapes_for_all() {
        let cells = ["C:\\Users\\ann", "C:\\temp\\new", "\\\\nas\\temp"];
        assert_eq!(read(&cells), Ok(cells.map(str::to_owned).to_vec()));
        let json = ["{\"a\":\"x\\ny\"}", "{\"a\":\"\\u00e4\"}"];
        assert_eq!(read(&json), Ok(json.map(str::to_owned).to_vec()));
    }

    #[test]
    fn ambiguous_backslashes_are_refused_with_the_option_name() {
        for cells in [
            &["C:\\temp\\new"][..],
            &["\\\\nas\\temp"],
            &["{\"a\":\"x\\ny\"}"],
            &["two\\nlines", "C:\\Users"],
            &["{\\n}", "\\q"],
        ] {
            let error = read(cells).expect_err("refused");
            assert!(error.contains("--escapes no"), "{error}");
        }
    }

    #[test]
    fn the_escapes_option_overrides_detection() {
        let mut escapes = Backslashes::new(Some(Backslash::Escapes));
        assert_eq!(escapes.read(b"C:\\temp"), Ok(Some(b"C:\temp".to_vec())));
        assert!(escapes.read(b"C:\\Users").is_err());
        let mut itself = Backslashes::new(Some(Backslash::Literal));
        assert_eq!(itself.read(b"C:\\temp"), Ok(None));
    }
}
