//! Finds the last synced frame of a log on its disk, and damages it.

use std::path::{Path, PathBuf};

use tinykv_env::{Env, SimEnv};
use tinykv_wal::Position;

use super::Computer;

/// The size of a frame's header, and the alignment of frames, in bytes.
const HEADER_BYTES: u64 = 64;
/// The file in which the log records the end of its last sync.
const WATERMARK: &str = "data/wal/WATERMARK";

/// A frame of a log.
#[derive(Debug)]
pub(crate) struct Frame {
    path: PathBuf,
    /// The segment's number in the high half, and the offset in the low one.
    pub(crate) position: u64,
    /// The size of the header and the payload, in bytes.
    pub(crate) len: u64,
    /// Whether the watermark's file covers the frame.
    pub(crate) is_recorded: bool,
}

impl Computer {
    /// Returns the frame that ends at `end`.
    pub(super) fn frame_before(&self, end: Position) -> Option<Frame> {
        let path = PathBuf::from(self.file_of(end.0 >> 32)?.0);
        let mut contents = vec![0; end.0 as u32 as usize];
        self.env
            .open(&path)
            .ok()?
            .read_exact_at(&mut contents, 0)
            .ok()?;
        let (headers, _) = contents.as_chunks::<{ HEADER_BYTES as usize }>();
        let (position, len) = headers.iter().rev().find_map(|header| {
            let position = u64::from_le_bytes(header[16..24].try_into().ok()?);
            let payload = u32::from_le_bytes(header[12..16].try_into().ok()?);
            let len = HEADER_BYTES + u64::from(payload);
            let start = end.0.checked_sub(len.next_multiple_of(HEADER_BYTES))?;
            (position == start).then_some((position, len))
        })?;
        let mut recorded = [0; 8];
        let file = self.env.open(Path::new(WATERMARK));
        let read = file.and_then(|it| it.read_exact_at(&mut recorded, 4));
        Some(Frame {
            path,
            position,
            len,
            is_recorded: read.is_ok() && recorded == end.0.to_le_bytes(),
        })
    }
}

impl Frame {
    pub(crate) fn has_records(&self) -> bool {
        self.len > HEADER_BYTES
    }

    /// Returns whether the frame begins its file.
    pub(crate) fn is_first(&self) -> bool {
        self.start() == 0
    }

    /// Inverts the bits of `mask` in the frame's byte at `offset`.
    pub(crate) fn flip(&self, env: &SimEnv, offset: u64, mask: u8) {
        let flipped = env.flip(&self.path, self.start() + offset, mask);
        flipped.expect("the frame was synced");
    }

    /// Cuts the file after `len` bytes of the frame.
    pub(crate) fn cut(&self, env: &SimEnv, len: u64) {
        let file = env.open(&self.path).expect("the frame was synced");
        let cut = file.set_len(self.start() + len);
        cut.and_then(|()| file.sync_data())
            .expect("the disk has no other fault");
    }

    /// Replaces the frame with zeros.
    pub(crate) fn erase(&self, env: &SimEnv) {
        let file = env.open(&self.path).expect("the frame was synced");
        let erased = file.write_zeros(self.len as usize, self.start());
        erased
            .and_then(|()| file.sync_data())
            .expect("the disk has no other fault");
    }

    fn start(&self) -> u64 {
        u64::from(self.position as u32)
    }
}
