//! Converts a file to UTF-8, handling byte-order marks, UTF-16 with or without a mark, and the
//! encoding given by `--encoding`. Invalid input is reported as an error at its position, never
//! replaced.

use std::io::{self, ErrorKind, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};

/// Number of bytes decoded at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// The text encoding of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TextEncoding {
    /// No conversion: the bytes are used unchanged, even if they are not text.
    Bytes,
    /// An encoding from the WHATWG Encoding Standard.
    Named(&'static Encoding),
}

impl TextEncoding {
    /// Parses the value of `--encoding`.
    pub fn parse(name: &str) -> Result<TextEncoding, String> {
        if name.eq_ignore_ascii_case("bytes") {
            return Ok(TextEncoding::Bytes);
        }
        Encoding::for_label(name.as_bytes())
            .map(TextEncoding::Named)
            .ok_or_else(|| {
                "not known; give a name like utf-8, utf-16le, windows-1252 or shift_jis, or bytes"
                    .to_owned()
            })
    }
}

/// The encoding detected from the first bytes of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct DetectedEncoding {
    pub(super) encoding: &'static Encoding,
    /// Length of the byte-order mark in bytes.
    pub(super) length: usize,
}

impl DetectedEncoding {
    /// Detects the encoding from a byte-order mark or from UTF-16's pattern of zero bytes. Defaults
    /// to UTF-8.
    pub(super) fn detect(head: &[u8]) -> DetectedEncoding {
        if let Some((encoding, length)) = Encoding::for_bom(head) {
            return DetectedEncoding { encoding, length };
        }
        let encoding = match (is_utf16(head, 0), is_utf16(head, 1)) {
            (true, false) => UTF_16LE,
            (false, true) => UTF_16BE,
            _ => UTF_8,
        };
        DetectedEncoding {
            encoding,
            length: 0,
        }
    }
}

/// Returns whether `head` looks like UTF-16 with its low bytes at even (`low` = 0) or odd (1)
/// offsets. No low byte may be zero, and both a column separator and a line ending must occur with
/// a zero high byte. Binary keys and values do not match this pattern.
fn is_utf16(head: &[u8], low: usize) -> bool {
    let (mut columns, mut ends) = (0, 0);
    for unit in head.as_chunks::<2>().0 {
        match (unit[low], unit[1 - low]) {
            (0, _) | (_, b'\n') => return false,
            (b'\t' | b',' | b';' | b'{' | b'[', 0) => columns += 1,
            (b'\n' | b'\r', 0) => ends += 1,
            _ => {}
        }
    }
    columns > 0 && ends > 0 && head.len().is_multiple_of(2)
}

/// A reader that converts its input to UTF-8.
pub(super) struct Utf8Reader<R> {
    input: R,
    decoder: Decoder,
    name: &'static str,
    /// The input buffer. Bytes from `start` onward are not decoded yet.
    raw: Vec<u8>,
    start: usize,
    /// Whether the input has ended.
    ended: bool,
    /// Whether the decoder has produced all its output.
    finished: bool,
    /// The output buffer. Bytes from `text_offset` onward have not been returned yet.
    text: Vec<u8>,
    text_offset: usize,
    /// A decoding error, reported after the preceding text has been returned.
    pending_error: Option<String>,
}

impl<R: Read> Utf8Reader<R> {
    /// Creates a reader for `input`, from which any byte-order mark must already be removed.
    pub(super) fn new(input: R, encoding: &'static Encoding) -> Utf8Reader<R> {
        Utf8Reader {
            input,
            decoder: encoding.new_decoder_without_bom_handling(),
            name: encoding.name(),
            raw: Vec::new(),
            start: 0,
            ended: false,
            finished: false,
            text: Vec::new(),
            text_offset: 0,
            pending_error: None,
        }
    }

    /// Decodes the next chunk into `text`, which is left empty at the end of the input.
    fn decode(&mut self) -> io::Result<()> {
        self.text.resize(CHUNK_BYTES * 3 + 16, 0);
        self.text_offset = 0;
        while !self.finished {
            if self.start == self.raw.len() && !self.ended {
                self.raw.resize(CHUNK_BYTES, 0);
                self.start = 0;
                let read = self.input.read(&mut self.raw);
                self.raw.truncate(*read.as_ref().unwrap_or(&0));
                self.ended = read? == 0;
            }
            let source = &self.raw[self.start..];
            let (result, read, written) =
                self.decoder
                    .decode_to_utf8_without_replacement(source, &mut self.text, self.ended);
            self.start += read;
            if let DecoderResult::Malformed(..) = result {
                let what = if self.ended && self.start == self.raw.len() {
                    "the file ends inside a character; it was cut off"
                } else {
                    "invalid character; the file is damaged or in another encoding"
                };
                self.pending_error = Some(format!("{} expected: {what}", self.name));
            }
            self.finished = self.ended && result == DecoderResult::InputEmpty;
            if written > 0 || self.pending_error.is_some() {
                self.text.truncate(written);
                return Ok(());
            }
        }
        self.text.clear();
        Ok(())
    }
}

impl<R: Read> Read for Utf8Reader<R> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.text_offset == self.text.len() {
            if let Some(wrong) = &self.pending_error {
                return Err(io::Error::new(ErrorKind::InvalidData, wrong.clone()));
            }
            self.decode()?;
            if self.text.is_empty() && self.pending_error.is_some() {
                return self.read(out);
            }
        }
        let rest = &self.text[self.text_offset..];
        let length = rest.len().min(out.len());
        out[..length].copy_from_slice(&rest[..length]);
        self.text_offset += length;
        Ok(length)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, big: bool) -> Vec<u8> {
        let bytes = |unit: u16| {
            if big {
                unit.to_be_bytes()
            } else {
                unit.to_le_bytes()
            }
        };
        text.encode_utf16().flat_map(bytes).collect()
    }

    fn decoded(bytes: &[u8], encoding: &'static Encoding) -> io::Result<String> {
        let mut text = String::new();
        Utf8Reader::new(bytes, encoding).read_to_string(&mut text)?;
        Ok(text)
    }

    #[test]
    fn utf16_is_detected_by_its_bom_or_zero_bytes() {
        for text in ["fruit\tapple\n", "ключ\tзначение\n", "鍵,値\r\n"] {
            assert_eq!(
                DetectedEncoding::detect(&utf16(text, false)).encoding,
                UTF_16LE,
                "{text}"
            );
            assert_eq!(
                DetectedEncoding::detect(&utf16(text, true)).encoding,
                UTF_16BE,
                "{text}"
            );
            let marked = utf16(&format!("\u{feff}{text}"), false);
            let mark = DetectedEncoding::detect(&marked);
            assert_eq!((mark.encoding, mark.length), (UTF_16LE, 2));
        }
    }

    #[test]
    fn binary_values_are_not_utf16() {
        for bytes in [
            &b"\0\0\0\x01\tone\n\0\0\0\x02\ttwo\n"[..],
            b"a\0\tb\nc\0\td\n",
            b"a\tb\0\n",
            b"abc\t\0\n",
            b"ab\t\0\x01\n",
            b"plain\ttext\n",
            b"",
        ] {
            assert_eq!(DetectedEncoding::detect(bytes).encoding, UTF_8, "{bytes:?}");
        }
    }

    #[test]
    fn text_is_decoded_across_chunks() {
        let text = "aä€😀\n".repeat(40_000);
        assert_eq!(decoded(&utf16(&text, true), UTF_16BE).expect("text"), text);
        let windows = decoded(b"K\xe4se \x80", encoding_rs::WINDOWS_1252);
        assert_eq!(windows.expect("text"), "Käse €");
    }

    #[test]
    fn a_truncated_character_is_reported_after_the_preceding_text() {
        let mut bytes = utf16("a\tb\n", false);
        bytes.push(b'c');
        let mut input = Utf8Reader::new(&bytes[..], UTF_16LE);
        let mut text = [0; 64];
        assert_eq!(input.read(&mut text).expect("text"), 4);
        let error = input.read(&mut text).expect_err("cut");
        assert!(error.to_string().contains("cut off"), "{error}");
    }
}
