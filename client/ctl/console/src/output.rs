//! Command output, as human-readable tables or machine-readable JSON.

use std::io::{IsTerminal, Write};

use comfy_table::{ContentArrangement, Table, presets};
use serde::Serialize;

/// The values of `-o`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Output {
    /// Aligned columns.
    Table,
    /// JSON with snake_case names; lists are arrays of objects with `id` first.
    Json,
}

impl Output {
    /// Returns the requested format. The default is a table on a terminal and JSON in a pipe.
    pub fn or_by_terminal(asked: Option<Output>) -> Output {
        asked.unwrap_or(if std::io::stdout().is_terminal() {
            Output::Table
        } else {
            Output::Json
        })
    }
}

/// Prints a list as a table or as JSON.
pub fn list<T: Serialize>(
    output: Output,
    items: &[T],
    header: &[&str],
    row: impl Fn(&T) -> Vec<String>,
) {
    match output {
        Output::Json => print_json(&items),
        Output::Table => {
            let mut table = Table::new();
            table
                .load_style(presets::NOTHING)
                .set_content_arrangement(ContentArrangement::Disabled)
                .set_header(header.iter().map(|title| title.to_uppercase()));
            for item in items {
                table.add_row(row(item));
            }
            print_line(&table.trim_fmt());
        }
    }
}

/// Prints a value as JSON.
pub fn print_json<T: Serialize>(value: &T) {
    match serde_json::to_string_pretty(value) {
        Ok(text) => print_line(&text),
        Err(error) => print_line(&format!("{{\"error\": \"{error}\"}}")),
    }
}

/// A JSON array that is streamed to standard output, one item per line.
#[derive(Debug, Default)]
pub struct JsonArray {
    has_items: bool,
}

impl JsonArray {
    /// Prints an item.
    pub fn push<T: Serialize>(&mut self, item: &T) {
        let mut text = if self.has_items { ",\n" } else { "[\n" }
            .as_bytes()
            .to_vec();
        self.has_items = true;
        serde_json::to_writer(&mut text, item).expect("items are strings and numbers");
        write(&text);
    }

    /// Closes the array.
    pub fn end(self) {
        print_line(if self.has_items { "\n]" } else { "[]" });
    }
}

/// Writes a line to standard error, ignoring write errors.
pub fn print_note(text: &str) {
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Prints a line, ignoring write errors. For commands that must continue if standard output is
/// closed.
pub fn print_best_effort(text: &str) {
    let _ = writeln!(std::io::stdout(), "{text}");
}

/// Prints a line.
pub fn print_line(text: &str) {
    print_bytes(text.as_bytes());
}

/// Prints bytes and a line feed. Exits the process quietly if the reader has closed the pipe, as
/// `head` does, and with exit code 1 after any other error.
pub fn print_bytes(bytes: &[u8]) {
    write(bytes);
    write(b"\n");
}

fn write(bytes: &[u8]) {
    match std::io::stdout().lock().write_all(bytes) {
        Ok(()) => {}
        Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => std::process::exit(0),
        Err(error) => {
            print_note(&format!("tinykv-ctl: cannot write the output: {error}"));
            std::process::exit(1);
        }
    }
}

/// Formats a duration with its two largest units, as in "3h 20m".
pub fn format_duration(ms: u64) -> String {
    let seconds = ms / 1000;
    let parts = [
        (seconds / 86_400, 'd'),
        (seconds / 3_600 % 24, 'h'),
        (seconds / 60 % 60, 'm'),
        (seconds % 60, 's'),
    ];
    let parts = parts.iter().filter(|it| it.0 > 0).take(2);
    let words = Vec::from_iter(parts.map(|(count, unit)| format!("{count}{unit}")));
    if words.is_empty() {
        "0s".to_owned()
    } else {
        words.join(" ")
    }
}

/// Formats a count with its noun, as in "1 key" or "2 keys".
pub fn format_count(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// Formats a size in binary units, as in "12.3 MiB".
pub fn format_size(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 {
        format!("{bytes} B")
    } else {
        format!("{value:.1} {}", UNITS[unit])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_the_units_that_flags_take() {
        let shown = [999, 61_000, 3_601_000, 155_000_000, 40 * 86_400_000].map(format_duration);
        assert_eq!(shown, ["0s", "1m 1s", "1h 1s", "1d 19h", "40d"]);
    }

    #[test]
    fn sizes_are_readable() {
        assert_eq!(format_size(0), "0 B");
        assert_eq!(format_size(1023), "1023 B");
        assert_eq!(format_size(1536), "1.5 KiB");
        assert_eq!(format_size(96 << 20), "96.0 MiB");
        assert_eq!(format_size(u64::MAX), "16777216.0 TiB");
    }
}
