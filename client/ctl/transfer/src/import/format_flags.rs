//! The flags that describe the format of the input file.

use tinykv_records::{Backslash, Columns, FormatOptions, RecordFormat, TextEncoding};

/// The value of a yes-or-no flag that overrides format detection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum YesNo {
    Yes,
    No,
}

impl YesNo {
    fn is_yes(self) -> bool {
        self == YesNo::Yes
    }
}

#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Format of the file (detected by default)")]
pub(super) struct FormatArgs {
    /// Format of the records
    #[arg(long, value_enum, value_name = "FORMAT")]
    records: Option<RecordFormat>,
    /// Text encoding: utf-8, utf-16le, windows-1252, shift_jis, …; bytes: no conversion
    #[arg(long, value_name = "NAME", value_parser = TextEncoding::parse)]
    encoding: Option<TextEncoding>,
    /// Separator between the columns
    #[arg(long, value_name = "CHARACTER", value_parser = separator)]
    separator: Option<u8>,
    /// Whether cells are quoted, as spreadsheets, pandas and Python's csv write them
    #[arg(long, value_enum, value_name = "DECISION")]
    quotes: Option<YesNo>,
    /// Whether \t \n \r \\ \xNN in cells are escapes
    #[arg(long, value_enum, value_name = "DECISION")]
    escapes: Option<YesNo>,
    /// Whether the first row names the columns
    #[arg(
        long,
        value_enum,
        value_name = "DECISION",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "yes"
    )]
    header: Option<YesNo>,
    /// Keep the apostrophe that export puts before CSV cells that look like formulas
    #[arg(long)]
    no_formula_guard: bool,
    /// Column or field of the key [default: key]
    #[arg(long, value_name = "COLUMN")]
    key: Option<String>,
    /// Column or field of the value; several become one JSON object [default: value]
    #[arg(long, value_name = "COLUMN")]
    value: Vec<String>,
    /// Ignore unknown columns and fields
    #[arg(long)]
    ignore_fields: bool,
}

impl FormatArgs {
    pub(super) fn format_options(&self) -> FormatOptions {
        let backslash = |decision| match decision {
            YesNo::Yes => Backslash::Escapes,
            YesNo::No => Backslash::Literal,
        };
        FormatOptions {
            format: self.records,
            encoding: self.encoding,
            separator: self.separator,
            quotes: self.quotes.map(YesNo::is_yes),
            escapes: self.escapes.map(backslash),
            header: self.header.map(YesNo::is_yes),
            keeps_guards: self.no_formula_guard,
            columns: Columns {
                key: self.key.clone(),
                values: self.value.clone(),
                ignore_others: self.ignore_fields,
            },
        }
    }
}

fn separator(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"\\t" | b"tab" => Ok(b'\t'),
        [byte] if !matches!(byte, b'"' | b'\n' | b'\r' | b'\\') => Ok(*byte),
        _ => Err("give one character, like , or ; or tab".to_owned()),
    }
}
