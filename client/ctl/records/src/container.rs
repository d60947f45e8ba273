//! Handles compressed files, and detects the file formats of other programs that cannot be
//! imported.

use std::io::{self, Read, Write};

use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;

/// A supported compression format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    /// The format of `.gz` files.
    Gzip,
    /// The format of `.zst` files.
    Zstd,
}

impl Compression {
    /// Detects the compression from the first four bytes of a file.
    pub fn detect(head: &[u8]) -> Option<Compression> {
        match head {
            [0x1f, 0x8b, 8, ..] => Some(Compression::Gzip),
            // pzstd starts with a skippable frame.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50, 0x2a, 0x4d, 0x18, ..] => Some(Compression::Zstd),
            _ => None,
        }
    }

    pub(super) fn name(self) -> &'static str {
        match self {
            Compression::Gzip => "gzip",
            Compression::Zstd => "zstd",
        }
    }

    /// Returns a reader of the decompressed bytes. It fails if the input is truncated.
    pub(super) fn decoder(self, input: Box<dyn Read + Send>) -> io::Result<Box<dyn Read + Send>> {
        let decoder: Box<dyn Read + Send> = match self {
            Compression::Gzip => Box::new(MultiGzDecoder::new(input)),
            Compression::Zstd => Box::new(zstd::Decoder::new(input)?),
        };
        Ok(Box::new(Decoder(self, decoder)))
    }
}

/// A decompressor that adds the name of the compression format to its errors.
struct Decoder(Compression, Box<dyn Read + Send>);

impl Read for Decoder {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        self.1.read(out).map_err(|error| {
            let name = self.0.name();
            let what = format!("the {name} data is damaged or was cut off ({error})");
            io::Error::new(error.kind(), what)
        })
    }
}

/// A writer that compresses, if a compression is chosen.
pub enum Encoder<W: Write> {
    /// No compression.
    Plain(W),
    /// Compression with gzip.
    Gzip(GzEncoder<W>),
    /// Compression with zstd.
    Zstd(zstd::Encoder<'static, W>),
}

impl<W: Write> Encoder<W> {
    /// Creates an encoder that writes to `output`.
    pub fn new(output: W, compression: Option<Compression>) -> io::Result<Encoder<W>> {
        Ok(match compression {
            None => Encoder::Plain(output),
            Some(Compression::Gzip) => {
                Encoder::Gzip(GzEncoder::new(output, flate2::Compression::default()))
            }
            Some(Compression::Zstd) => {
                let mut encoder = zstd::Encoder::new(output, zstd::DEFAULT_COMPRESSION_LEVEL)?;
                encoder.include_checksum(true)?;
                Encoder::Zstd(encoder)
            }
        })
    }

    /// Compresses and writes all of `text`.
    pub fn write_all(&mut self, text: &[u8]) -> io::Result<()> {
        match self {
            Encoder::Plain(output) => output.write_all(text),
            Encoder::Gzip(encoder) => encoder.write_all(text),
            Encoder::Zstd(encoder) => encoder.write_all(text),
        }
    }

    /// Writes the end of the compressed data and returns the output.
    pub fn finish(self) -> io::Result<W> {
        match self {
            Encoder::Plain(output) => Ok(output),
            Encoder::Gzip(encoder) => encoder.finish(),
            Encoder::Zstd(encoder) => encoder.finish(),
        }
    }
}

const SPREADSHEET_HINT: &str = "this is a spreadsheet file (xlsx, xls or ods); save the sheet as CSV in UTF-8, \
                           and import that";

const AOF_HINT: &str = "this file holds Redis commands (AOF); send it to TinyKV's Redis port with \
                   `redis-cli -p PORT --pipe < FILE`";

const ETCD_HINT: &str = "this is an etcd snapshot; restore it with `etcdutl snapshot restore`, start etcd, \
                    and import the output of `etcdctl get \"\" --prefix -w json`";

/// Unsupported formats: the offset and bytes of each signature, and advice on converting the file.
const SIGNATURES: [(usize, &[u8], &str); 10] = [
    (
        0,
        b"PK\x03\x04",
        "this is a zip archive; extract it with `unzip`, and import each file",
    ),
    (0, b"\xd0\xcf\x11\xe0", SPREADSHEET_HINT),
    (
        0,
        b"\xfd7zXZ\0",
        "this is compressed with xz; use `xz -dc FILE | tinykv-ctl import`",
    ),
    (
        4,
        b"1AY&SY",
        "this is compressed with bzip2; use `bzip2 -dc FILE | tinykv-ctl import`",
    ),
    (
        0,
        b"\x04\x22\x4d\x18",
        "this is compressed with lz4; use `lz4 -dc FILE | tinykv-ctl import`",
    ),
    (
        0,
        b"7z\xbc\xaf\x27\x1c",
        "this is a 7z archive; extract it with `7z x`, and import each file",
    ),
    (
        0,
        b"SQLite format 3\0",
        "this is an SQLite database; import the output of `sqlite3 -csv -header FILE \"SELECT …\"`",
    ),
    (
        0,
        b"PAR1\x15",
        "this is a Parquet file; convert it to CSV or JSON lines, with DuckDB or pandas for example",
    ),
    (16, b"\xed\xda\x0c\xed", ETCD_HINT),
    (
        257,
        b"ustar",
        "this is a tar archive; extract it with `tar xf`, and import each file",
    ),
];

/// Detects a known format that `import` cannot read, and returns advice on converting it.
pub(super) fn detect_unsupported(head: &[u8]) -> Option<&'static str> {
    let has = |part: &[u8]| head.windows(part.len()).any(|window| window == part);
    if head.starts_with(b"PK\x03\x04") && (has(b"xl/work") || has(b"opendocument.spreadsheet")) {
        return Some(SPREADSHEET_HINT);
    }
    if is_aof(head) {
        return Some(AOF_HINT);
    }
    if Compression::detect(head).is_some() {
        return Some("this is compressed twice; decompress it once, and import the result");
    }
    // Every one of these formats has a zero byte near its start, and text has none.
    let is_binary = head.iter().take(512).any(|byte| *byte == 0) || head.starts_with(b"BZh");
    let matches = |at: usize, magic: &[u8]| head.get(at..).is_some_and(|it| it.starts_with(magic));
    let mut signatures = SIGNATURES.iter();
    let found = signatures.find(|(at, magic, _)| (is_binary || *at == 0) && matches(*at, magic));
    found.map(|(_, _, advice)| *advice)
}

/// Detects an RDB file: nine bytes of name and version, followed by an opcode.
pub(super) fn is_rdb(head: &[u8]) -> bool {
    (head.starts_with(b"REDIS0") || head.starts_with(b"VALKEY0"))
        && head.get(9).is_some_and(|code| *code >= 0xf0)
}

/// Detects an AOF file: an array of bulk strings, optionally preceded by a timestamp annotation.
fn is_aof(head: &[u8]) -> bool {
    let lines = head.split(|byte| *byte == b'\n');
    let mut lines = lines.skip_while(|line| line.starts_with(b"#TS:"));
    b"*$".iter().all(|kind| {
        matches!(lines.next(), Some([first, digits @ .., b'\r'])
            if first == kind && !digits.is_empty() && digits.iter().all(u8::is_ascii_digit))
    })
}
