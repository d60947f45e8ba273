//! Measures the raw sync latency of the disk.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use tokio::time::Instant;

const BLOCK_BYTES: usize = 4 << 10;
const BLOCKS: usize = 500;

/// Returns the median time to overwrite and sync 4 KiB, in microseconds.
pub(super) fn fdatasync_us(dir: &Path) -> Result<u64, String> {
    let measure = || -> io::Result<Vec<u64>> {
        let file: File = tempfile::tempfile_in(dir)?;
        file.write_all_at(&vec![1; BLOCKS * BLOCK_BYTES], 0)?;
        file.sync_all()?;
        let took = (0..BLOCKS).map(|number| {
            let begun = Instant::now();
            file.write_all_at(&[2; BLOCK_BYTES], (number * BLOCK_BYTES) as u64)?;
            file.sync_data()?;
            Ok(u64::try_from(begun.elapsed().as_micros()).unwrap_or(u64::MAX))
        });
        took.collect()
    };
    let took = measure().map_err(|error| format!("{}: {error}", dir.display()))?;
    Ok(super::median(took))
}
