//! Detects a first row that looks like column names although nothing declares it a header.

/// Words that occur more often as column names than as data.
const COMMON_COLUMN_NAMES: [&str; 24] = [
    "address",
    "amount",
    "city",
    "code",
    "count",
    "country",
    "data",
    "date",
    "description",
    "email",
    "id",
    "k",
    "key",
    "label",
    "name",
    "price",
    "sku",
    "status",
    "title",
    "url",
    "user",
    "v",
    "val",
    "value",
];

/// Compares the first row of a table with the rows below it.
#[derive(Clone, Debug, Default)]
pub(super) struct HeaderDetector {
    cells: Vec<String>,
    /// For each column, whether every later cell has a digit.
    has_digits: Vec<bool>,
    later_rows: usize,
}

impl HeaderDetector {
    /// Adds the next row, starting with the first.
    pub(super) fn add<'a>(&mut self, row: impl Iterator<Item = &'a [u8]>) {
        if self.cells.is_empty() {
            self.cells = row
                .map(|cell| String::from_utf8_lossy(cell).into_owned())
                .collect();
            self.has_digits = vec![true; self.cells.len()];
            return;
        }
        self.later_rows += 1;
        for (has_digits, cell) in self.has_digits.iter_mut().zip(row) {
            *has_digits &= cell.iter().any(u8::is_ascii_digit);
        }
    }

    /// Returns a warning if the first row has only words, and either they are common column names or
    /// a column has digits in all other rows.
    pub(super) fn warning(&self) -> Option<String> {
        let [key, value] = self.cells.as_slice() else {
            return None;
        };
        let is_word = |cell: &String| {
            let is_letter = |it: char| it.is_alphabetic() || matches!(it, '_' | ' ' | '-');
            (1..=40).contains(&cell.len()) && cell.chars().all(is_letter)
        };
        let is_common = |cell: &String| {
            let cell = cell.to_lowercase();
            cell.split(['_', ' ', '-'])
                .any(|word| COMMON_COLUMN_NAMES.contains(&word))
        };
        let differs = self.later_rows >= 2 && self.has_digits.contains(&true);
        let is_named = self.later_rows >= 1 && self.cells.iter().all(is_common);
        (self.cells.iter().all(is_word) && (differs || is_named)).then(|| {
            format!(
                "the first row looks like column names, but is read as a record with the key `{key}`; \
                 give --key \"{key}\" --value \"{value}\" if it is a header, or --header=no if it is not"
            )
        })
    }
}
