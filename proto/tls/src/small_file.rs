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

/// Like [`read_small_file`], for a file in UTF-8.
///
/// # Errors
/// Also fails if the file is not UTF-8.
pub fn read_small_text(path: impl AsRef<Path>) -> io::Result<String> {
    io::read_to_string(&read_small_file(path)?[..])
}
