//! Reads the archived samples of a released version.

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::path::Path;

/// Block size for sparse copying. Shorter runs of zeros are written. Longer runs, which fill unused
/// preallocated segments, become holes.
const BLOCK: usize = 64 << 10;

/// Returns the decompressed contents of a file.
pub(crate) fn read(path: &Path) -> io::Result<Vec<u8>> {
    zstd::stream::decode_all(File::open(path)?)
}

/// Unpacks the files and directories of a compressed archive.
pub(crate) fn unpack(path: &Path, into: &Path) -> io::Result<()> {
    let content = zstd::stream::read::Decoder::new(File::open(path)?)?;
    for entry in tar::Archive::new(content).entries()? {
        let mut entry = entry?;
        let to = into.join(entry.path()?);
        if entry.header().entry_type().is_dir() {
            std::fs::create_dir_all(to)?;
        } else {
            let length = entry.size();
            copy_with_holes(&mut entry, &mut File::create(to)?, length)?;
        }
    }
    Ok(())
}

fn copy_with_holes(from: &mut impl Read, to: &mut File, length: u64) -> io::Result<()> {
    let zeros = [0; BLOCK];
    let mut block = Vec::with_capacity(BLOCK);
    loop {
        block.clear();
        let read = from.take(BLOCK as u64).read_to_end(&mut block)?;
        if read == 0 {
            return to.set_len(length);
        }
        if block == zeros[..read] {
            to.seek(SeekFrom::Current(read as i64))?;
        } else {
            to.write_all(&block)?;
        }
    }
}
