//! The file `WATERMARK`, which holds the end of the last sync (D5).
//!
//! A frame's watermark covers only earlier syncs, and is lost together with the end of the log. This
//! file is written after each sync, before anything is acknowledged. It is never synced, so it costs
//! no disk operation. The page cache keeps it when the process dies, and the kernel writes it back
//! within about half a minute.
//!
//! Whatever a power cut leaves of the file is either unreadable or an earlier watermark, which is
//! still true. Releases before 0.2.0 ignore the file.
//!
//! ```text
//! 0  crc32c of the log's id and the position     4  the position
//! ```

use std::io;
use std::path::Path;

use tinykv_env::{Env, FileHandle, is_unreadable};

use crate::frame::checksum;
use crate::{Position, Wal};

/// The file's name in the log's directory.
pub(crate) const WATERMARK_FILE: &str = "WATERMARK";
const FILE_BYTES: usize = 12;

impl Wal {
    /// Records, without a sync, that everything before [`Wal::durable`] is durable. A recovery then
    /// reports its loss as damage. Call this between a sync and the acknowledgements that it allows.
    pub fn record_watermark(&mut self) {
        // A failure leaves an earlier watermark, and must not stop writes. The next call tries again.
        let _ = self.write_watermark_file();
    }

    fn write_watermark_file(&mut self) -> io::Result<()> {
        let file = match &self.watermark_file {
            Some(file) => file,
            None => self
                .watermark_file
                .insert(open_or_create(&*self.env, &self.dir)?),
        };
        file.write_at(&encode(self.log_id, self.durable), 0)
    }
}

/// Reads the watermark from a directory that has the file. An unreadable file proves nothing, and
/// yields the start of the log.
pub(crate) fn read(env: &dyn Env, dir: &Path, log_id: u64) -> io::Result<Position> {
    let mut bytes = [0; FILE_BYTES];
    match env.open(&dir.join(WATERMARK_FILE))?.read_at(&mut bytes, 0) {
        Err(error) if !is_unreadable(&error) => return Err(error),
        Ok(_) | Err(_) => {}
    }
    let [_, _, _, _, position @ ..] = bytes;
    let position = Position(u64::from_le_bytes(position));
    let is_valid = bytes == encode(log_id, position);
    Ok(if is_valid {
        position
    } else {
        Position::default()
    })
}

fn open_or_create(env: &dyn Env, dir: &Path) -> io::Result<FileHandle> {
    let path = dir.join(WATERMARK_FILE);
    if env.exists(&path)? {
        env.open(&path)
    } else {
        env.create(&path)
    }
}

fn encode(log_id: u64, position: Position) -> [u8; FILE_BYTES] {
    let mut bytes = [0; FILE_BYTES];
    let (crc, body) = bytes.split_at_mut(4);
    body.copy_from_slice(&position.0.to_le_bytes());
    crc.copy_from_slice(&checksum(log_id, body).to_le_bytes());
    bytes
}
