//! Writes records in the format selected by the options and the file name.

use std::path::Path;

use tinykv_types::portable::Chunk;

use super::lines::RECORD_BYTES_MAX;
use super::{Compression, RecordFormat, UtcTime, collection, csv, formula, json, tsv};
use crate::text::escaped;

/// Extensions of formats that `export` cannot write.
const UNSUPPORTED_EXTENSIONS: [&str; 26] = [
    "7z", "aof", "arrow", "avro", "br", "bz2", "db", "feather", "html", "lz4", "ods", "orc",
    "parquet", "rar", "rdb", "sql", "sqlite", "tar", "tgz", "xls", "xlsx", "xml", "xz", "yaml",
    "yml", "zip",
];

/// The format of an exported file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileFormat {
    /// The format of the records.
    pub records: RecordFormat,
    /// Whether JSON records are the elements of one array.
    pub is_array: bool,
    /// The compression of the whole file, if any.
    pub compression: Option<Compression>,
}

impl FileFormat {
    /// Returns whether a word ends like the name of a data file, so that it was probably not meant as a key.
    pub fn is_file_name(word: &str) -> bool {
        const OTHER_EXTENSIONS: [&str; 14] = [
            "bak", "backup", "csv", "dump", "gz", "gzip", "json", "jsonl", "ndjson", "out", "tsv",
            "txt", "zst", "zstd",
        ];
        let extension = word.rsplit_once('.').map_or("", |(_, it)| it);
        let mut known = OTHER_EXTENSIONS.iter().chain(&UNSUPPORTED_EXTENSIONS);
        known.any(|it| extension.eq_ignore_ascii_case(it))
    }

    /// Chooses the format from the file's extensions (case-insensitive) and `--records`.
    ///
    /// # Errors
    /// Fails if the extension denotes an unsupported format or conflicts with `--records`.
    pub fn choose(file: Option<&Path>, asked: Option<RecordFormat>) -> Result<FileFormat, String> {
        let name = file.and_then(Path::file_name).unwrap_or_default();
        let name = name.to_string_lossy().to_ascii_lowercase();
        let (name, compression) = match name.rsplit_once('.') {
            Some((rest, "gz" | "gzip")) => (rest, Some(Compression::Gzip)),
            Some((rest, "zst" | "zstd")) => (rest, Some(Compression::Zstd)),
            _ => (name.as_str(), None),
        };
        let extension = name.rsplit_once('.').map_or("", |(_, extension)| extension);
        let named = match extension {
            "jsonl" | "ndjson" | "json" => Some(RecordFormat::Jsonl),
            "csv" => Some(RecordFormat::Csv),
            "tsv" => Some(RecordFormat::Tsv),
            other if UNSUPPORTED_EXTENSIONS.contains(&other) => {
                return Err(format!(
                    "export cannot write .{other} files; name the file .tsv, .csv (for spreadsheets), \
                     .jsonl or .json, and add .gz or .zst to compress it"
                ));
            }
            _ => None,
        };
        if named
            .zip(asked)
            .is_some_and(|(named, asked)| named != asked)
        {
            return Err(format!(
                "--records does not match the extension .{extension}; change one of them"
            ));
        }
        Ok(FileFormat {
            records: asked.or(named).unwrap_or(RecordFormat::Tsv),
            is_array: extension == "json",
            compression,
        })
    }
}

/// Appends the text of a file to a buffer, record by record.
#[derive(Debug)]
pub struct Writer {
    format: FileFormat,
    guards_formulas: bool,
    has_records: bool,
    /// The number of CSV cells that were guarded against evaluation as formulas.
    pub guarded: u64,
}

impl Writer {
    /// Appends the start of the file.
    pub fn begin(format: FileFormat, guards_formulas: bool, text: &mut Vec<u8>) -> Writer {
        if format.records == RecordFormat::Csv {
            csv::write_header(text);
            text.push(b'\n');
        } else if format.is_array {
            text.push(b'[');
        }
        Writer {
            format,
            guards_formulas,
            has_records: false,
            guarded: 0,
        }
    }

    /// Appends a record.
    ///
    /// # Errors
    /// Fails if the format cannot represent the record.
    pub fn add(
        &mut self,
        text: &mut Vec<u8>,
        key: &[u8],
        value: &[u8],
        expires_at: Option<UtcTime>,
    ) -> Result<(), String> {
        self.begin_record(text);
        match self.format.records {
            RecordFormat::Tsv => tsv::write(text, key, value, expires_at),
            RecordFormat::Jsonl => json::write(text, key, value, expires_at),
            RecordFormat::Csv => {
                let (safe_key, safe_value) = (self.guard(key), self.guard(value));
                let key = safe_key.as_deref().unwrap_or(key);
                csv::write(
                    text,
                    key,
                    safe_value.as_deref().unwrap_or(value),
                    expires_at,
                )?;
            }
        }
        if !self.format.is_array {
            text.push(b'\n');
        }
        Ok(())
    }

    /// Appends the record for a chunk of a collection.
    ///
    /// # Errors
    /// Fails unless the format is JSON, and if `import` could not read the record.
    pub fn add_chunk(
        &mut self,
        text: &mut Vec<u8>,
        key: &[u8],
        chunk: Chunk,
    ) -> Result<(), String> {
        if self.format.records != RecordFormat::Jsonl {
            return Err(format!(
                "`{}` is a Redis {}, which only JSON can hold; export to a .jsonl file, or give --records jsonl",
                escaped(key),
                chunk.kind.name()
            ));
        }
        let start = text.len();
        self.begin_record(text);
        collection::write(text, key, chunk);
        text.extend((!self.format.is_array).then_some(b'\n'));
        if text.len() - start < RECORD_BYTES_MAX {
            Ok(())
        } else {
            Err(format!(
                "an element of `{}` takes more than 48 MiB as JSON; use `tinykv-ctl backup`",
                escaped(key)
            ))
        }
    }

    /// Appends the end of the file.
    pub fn end(&self, text: &mut Vec<u8>) {
        if self.format.is_array {
            text.extend_from_slice(b"\n]\n");
        }
    }

    fn begin_record(&mut self, text: &mut Vec<u8>) {
        if self.format.is_array {
            text.extend_from_slice(if self.has_records { b",\n" } else { b"\n" });
        }
        self.has_records = true;
    }

    fn guard(&mut self, cell: &[u8]) -> Option<Vec<u8>> {
        let guarded = formula::guard(cell).filter(|_| self.guards_formulas)?;
        self.guarded += 1;
        Some(guarded)
    }
}
