//! Reads the list of keys that `--file` names.

use std::fs::File;
use std::io;
use std::path::Path;

use bytes::Bytes;
use tinykv_client::admin::CUTS_MAX;
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::print_note;
use tinykv_records::read_keys;

/// The refusal of a list that selects nothing.
pub(super) const NO_KEYS: &str = "the list has no keys";

/// Reads the keys of a file, or of standard input for `-`.
pub(super) fn read(file: &Path, global: &Global) -> Result<Vec<Bytes>, Failure> {
    let (name, keys) = if file == "-" {
        let keys = read_keys(io::stdin(), global.format, CUTS_MAX);
        ("standard input".to_owned(), keys)
    } else {
        let name = file.display().to_string();
        let input =
            File::open(file).map_err(|error| Failure::Refused(format!("{name}: {error}")))?;
        (name, read_keys(input, global.format, CUTS_MAX))
    };
    let keys = keys.map_err(|problem| Failure::Refused(format!("{name}: {problem}")))?;
    // CSV without a header cannot be distinguished from keys that have commas.
    if !keys.is_empty() && keys.iter().all(|it| it.contains(&b',')) {
        print_note(&format!(
            "warning: every line of {name} has a comma, and is taken whole as one key; of CSV, give only the \
             column of the keys"
        ));
    }
    Ok(keys.into_iter().map(Bytes::from).collect())
}
