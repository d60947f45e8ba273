//! Reads the files that are held in memory whole: certificates, keys, credentials and settings.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// Maximum size of such a file. A system's whole CA bundle is less than a tenth of it.
const BYTES_MAX: u64 = 4 << 20;

/// Reads a small file, which may also be a pipe.
///
/// # Errors
/// Fails if the file cannot be read. A file that is too large is refused without being read to its end.
pub fn read_small_file(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?
        .take(BYTES_MAX + 1)
        .read_to_end(&mut bytes)?;
    if bytes.len() as u64 > BYTES_MAX {
        let reason = format!(
            "it is larger than {} MiB, the limit for such a file",
            BYTES_MAX >> 20
        );
        return Err(io::Error::new(io::ErrorKind::FileTooLarge, reason));
    }
    Ok(bytes)
}

/// Like [`read_small_file`], for a file in UTF-8. A byte-order mark is not part of the text.
///
/// # Errors
/// Also fails if the file is not UTF-8.
pub fn read_small_text(path: impl AsRef<Path>) -> io::Result<String> {
    let text = String::from_utf8(read_small_file(path)?).map_err(|_| not_utf8_error())?;
    Ok(text.strip_prefix('\u{FEFF}').unwrap_or(&text).to_owned())
}

pub(crate) fn not_utf8_error() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "it is not UTF-8: convert it")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Tls;

    fn file_with(bytes: &[u8]) -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        std::fs::write(&file, bytes).expect("written");
        file
    }

    #[test]
    fn a_byte_order_mark_is_not_part_of_the_text() {
        for saved in ["zoë\r\n", "\u{FEFF}zoë\r\n"] {
            let text = read_small_text(file_with(saved.as_bytes()));
            assert_eq!(text.expect("it is UTF-8"), "zoë\r\n");
        }
    }

    #[test]
    fn another_encoding_is_named_as_the_cause() {
        let utf16 = file_with(b"\xFF\xFE-\0-\0");
        for file in [&utf16, &file_with(b"zo\xEB")] {
            let error = read_small_text(file).expect_err("it is not UTF-8");
            assert_eq!(error.to_string(), "it is not UTF-8: convert it");
        }
        let Err(error) = Tls::new(utf16.path()) else {
            panic!("the file has no certificate");
        };
        assert!(error.to_string().contains("not UTF-8"), "{error}");
    }
}
