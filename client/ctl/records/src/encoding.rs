//! Converts users' files to UTF-8. A byte-order mark decides the encoding, then `--encoding`, and the
//! default is UTF-8. Invalid input is reported as an error, never replaced.

use std::io::{self, BufRead, BufReader, ErrorKind, Read};

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8};

/// Number of bytes decoded at a time.
const CHUNK_BYTES: usize = 64 << 10;

/// UTF-16 without a mark is often valid UTF-8, so only its zero bytes keep it from being misread.
const HAS_ZERO_BYTE: &str =
    "has a zero byte, as UTF-16 without a byte-order mark does: convert it to UTF-8";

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

/// Decodes a small file, such as a password or a profile.
///
/// # Errors
/// The bytes are not text. The message follows the file's name in a sentence.
pub fn decode_text(bytes: &[u8]) -> Result<String, String> {
    let (text, encoding, has_errors) = UTF_8.decode(bytes);
    if has_errors {
        Err(format!("is not {}: convert it", encoding.name()))
    } else if text.contains('\0') {
        Err(HAS_ZERO_BYTE.to_owned())
    } else {
        Ok(text.into_owned())
    }
}

/// Reads the first line of a pipe, with its line ending, and does not wait for the rest.
///
/// # Errors
/// The input cannot be read, or the line is not text.
pub fn read_first_line(input: impl Read) -> io::Result<String> {
    let mut line = String::new();
    BufReader::new(Utf8Reader::new(input, UTF_8)).read_line(&mut line)?;
    if line.contains('\0') {
        return Err(io::Error::other(format!("it {HAS_ZERO_BYTE}")));
    }
    Ok(line)
}

/// A reader that converts its input to UTF-8.
pub(super) struct Utf8Reader<R> {
    input: R,
    decoder: Decoder,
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
    /// Creates a reader for `input`, which is in `encoding` unless it begins with a byte-order mark.
    pub(super) fn new(input: R, encoding: &'static Encoding) -> Utf8Reader<R> {
        Utf8Reader {
            input,
            decoder: encoding.new_decoder(),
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
                let name = self.decoder.encoding().name();
                self.pending_error = Some(format!("{name} expected: {what}"));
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
    use encoding_rs::{UTF_16BE, UTF_16LE};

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
    fn a_byte_order_mark_decides_the_encoding() {
        let marked = "\u{feff}上é\r\nrest";
        for file in [marked.into(), utf16(marked, false), utf16(marked, true)] {
            assert_eq!(decode_text(&file).expect("text"), "上é\r\nrest");
            assert_eq!(read_first_line(&file[..]).expect("text"), "上é\r\n");
            let text = decoded(&file, encoding_rs::WINDOWS_1252);
            assert_eq!(text.expect("text"), "上é\r\nrest");
        }
    }

    #[test]
    fn a_small_file_that_is_not_text_is_refused_with_the_cause() {
        for (file, cause) in [
            (b"K\xe4se\n".to_vec(), "UTF-8"),
            (utf16("secret\n", false), "UTF-16"),
            (utf16("secret\n", true), "UTF-16"),
        ] {
            assert!(decode_text(&file).is_err_and(|it| it.contains(cause)));
            assert!(read_first_line(&file[..]).is_err_and(|it| it.to_string().contains(cause)));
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
