//! Keeps spreadsheets from evaluating the cells of an exported CSV file.
//!
//! A cell that a spreadsheet would interpret as a formula gets a leading apostrophe. So does a cell
//! that already looks guarded, which makes the guard reversible.

const GUARD: u8 = b'\'';

/// The characters that start a formula. Excel also accepts the full-width forms.
const FORMULA_PREFIXES: [&str; 10] = ["=", "+", "-", "@", "\t", "\r", "＝", "＋", "－", "＠"];

/// Returns the guarded cell, or `None` if it needs no guard.
pub(super) fn guard(cell: &[u8]) -> Option<Vec<u8>> {
    needs_guard(cell).then(|| [&[GUARD], cell].concat())
}

/// Returns the original of a guarded cell, or `None` if the cell has no guard.
pub(super) fn unguard(cell: &[u8]) -> Option<&[u8]> {
    cell.strip_prefix(&[GUARD]).filter(|rest| needs_guard(rest))
}

fn needs_guard(cell: &[u8]) -> bool {
    let skipped = cell
        .iter()
        .take_while(|byte| matches!(**byte, GUARD | b' '));
    let text = &cell[skipped.count()..];
    FORMULA_PREFIXES
        .iter()
        .any(|start| text.starts_with(start.as_bytes()))
        && !is_negative_number(text)
}

fn is_negative_number(text: &[u8]) -> bool {
    let is_digits = |part: &[u8]| !part.is_empty() && part.iter().all(u8::is_ascii_digit);
    let number = text.strip_prefix(b"-");
    number.is_some_and(|number| number.splitn(2, |byte| *byte == b'.').all(is_digits))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn formulas_are_guarded_and_numbers_are_not() {
        for cell in [
            "=1+1", "@cmd", "+49 30", "-1+1", " =A1", "\t=A1", "＝A1", "'=A1", "-",
        ] {
            assert!(guard(cell.as_bytes()).is_some(), "{cell}");
        }
        for cell in ["", "-5", "-0.25", "a=b", "'tis", "'", "'-5"] {
            assert_eq!(guard(cell.as_bytes()), None, "{cell}");
        }
    }

    proptest! {
        #[test]
        fn unguarding_restores_every_cell(cell in "['= +@a1.-]{0,5}") {
            let cell = cell.as_bytes();
            let written = guard(cell).unwrap_or_else(|| cell.to_vec());
            prop_assert_eq!(unguard(&written).unwrap_or(&written), cell);
        }
    }
}
