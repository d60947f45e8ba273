//! Determines which frames in a directory form the log, and distinguishes a torn tail from damage
//! (D5, D6).
//!
//! Every file is read to its end, past any bad frames, because the watermark that proves a missing
//! frame was durable is stored after that frame. Then these rules apply:
//!
//! 1. Segments below the highest `oldest` of any frame are dead.
//! 2. A frame that is located between another frame and that frame's `previous_end` was discarded by a
//!    recovery.
//! 3. The remaining frames must be numbered without gaps from the start of the oldest segment. The
//!    first gap is compared with the watermark, the highest `durable_upto` of all frames. A gap at
//!    or above the watermark is a torn tail, and the log ends there. A gap below it is damage to
//!    acknowledged data, and the frames after it remain valid.
//! 4. A log that seems to end, or to end in a torn tail, is damaged if the file `WATERMARK` names a
//!    later position, or if the file of its last frame is shorter than it was made. No crash causes
//!    either.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use tinykv_env::{Env, FileHandle};
use tinykv_mutants::{Mutant, planted};

use crate::flip::{Flip, find_flips};
use crate::frame::{FORMAT_VERSION, FRAME_ALIGN, FrameError, FrameHeader};
use crate::{Damage, Position, WalError};

/// A segment file and the segment that it currently holds.
#[derive(Debug)]
pub(crate) struct ScannedFile {
    pub(crate) path: PathBuf,
    pub(crate) file: FileHandle,
    /// Size of the file, in bytes.
    pub(crate) len: u32,
    /// The segment number of the file's newest frame, or 0 if it has no frames.
    pub(crate) segment: u32,
    /// Whether the file is shorter than it was when that segment was written.
    is_cut: bool,
    /// The frames that one flipped bit has made invalid.
    flips: Vec<Flip>,
}

/// All files and frames found, before deciding which frames belong to the log.
#[derive(Debug, Default)]
pub(crate) struct Scan {
    /// All segment files.
    pub(crate) files: Vec<ScannedFile>,
    /// All valid frames in log order, including dead and discarded ones.
    frames: BTreeMap<Position, FrameHeader>,
}

/// The frames that form the log, and the results of checking them.
#[derive(Debug, Default)]
pub(crate) struct Chain {
    /// The log's frames, in order.
    pub(crate) frames: Vec<FrameHeader>,
    /// The end of the log.
    pub(crate) end: Position,
    /// The oldest segment in use.
    pub(crate) oldest: u32,
    /// Losses of acknowledged data that no earlier recovery has recorded.
    pub(crate) damage: Vec<Damage>,
    /// The flipped bit that this recovery has corrected, if any.
    pub(crate) corrected: Option<Damage>,
    /// The number of valid frames discarded after the end of the log.
    pub(crate) torn: u64,
    /// Everything before this position is known to have been fsynced by an earlier process.
    pub(crate) watermark: Position,
    /// Damage before this position has already been recorded.
    pub(crate) damage_known_upto: Position,
    /// The highest segment number ever seen.
    pub(crate) segment_max: u32,
}

impl Scan {
    /// Reads all segment files.
    pub(crate) fn read(
        env: &dyn Env,
        log_id: u64,
        files: &[(u32, PathBuf)],
    ) -> Result<Scan, WalError> {
        let mut scan = Scan::default();
        for (_, path) in files {
            let file = env.open(path)?;
            let mut contents = read_segment_file(&file)?;
            // A file that was cut must not end inside a valid frame's padding.
            contents.truncate(contents.len() - contents.len() % FRAME_ALIGN as usize);
            let frames = find_valid_frames(log_id, &contents, path)?;
            let newest = frames.iter().max_by_key(|frame| frame.position);
            let segment = newest.map(|frame| frame.position.segment());
            scan.files.push(ScannedFile {
                path: path.clone(),
                file,
                len: contents.len() as u32,
                segment: segment.unwrap_or(0),
                is_cut: newest.is_some_and(|frame| frame.is_file_cut(&contents)),
                flips: find_flips(log_id, &mut contents, &frames),
            });
            // Frames of older segments are left over from earlier uses of the file.
            let of_segment = |frame: &FrameHeader| Some(frame.position.segment()) == segment;
            for frame in frames.into_iter().filter(of_segment) {
                scan.frames.insert(frame.position, frame);
            }
        }
        Ok(scan)
    }

    /// Determines which frames form the log. Returns `None` if there are no frames.
    pub(crate) fn chain(&self, dir: &Path) -> Option<Chain> {
        let all = || self.frames.values();
        let mut chain = Chain {
            oldest: all().map(|frame| frame.oldest).max()?,
            watermark: all().map(|frame| frame.durable_upto).max()?,
            damage_known_upto: all().map(|frame| frame.damage_known_upto).max()?,
            segment_max: all().map(|frame| frame.position.segment()).max()?,
            ..Chain::default()
        };
        chain.end = Position::new(chain.oldest, 0);
        let candidates = self.retained_frames(chain.oldest);
        let mut number = None;
        for frame in &candidates {
            let follows = match number {
                Some(number) => frame.number == number && frame.previous_end == chain.end,
                None => frame.position == chain.end,
            };
            if planted(Mutant::LogEndsAtWatermark) && frame.position >= chain.watermark {
                break;
            }
            if !follows {
                if chain.watermark <= chain.end {
                    break;
                }
                if chain.damage_known_upto <= chain.end {
                    chain.damage.push(self.damage_at(dir, chain.end));
                }
            }
            number = Some(frame.number + 1);
            chain.end = frame.end();
            chain.frames.push(*frame);
        }
        chain.torn = (candidates.len() - chain.frames.len()) as u64;
        let files = chain.frames.last().map_or(0, |frame| frame.files) as usize;
        if files > self.files.len() && chain.damage_known_upto < chain.end {
            chain.damage.push(Damage {
                path: dir.to_owned(),
                offset: 0,
                what: "a segment file is missing",
            });
        }
        Some(chain)
    }

    /// Returns the frame that would continue the chain but for one flipped bit, and its file.
    pub(crate) fn flip_after(&self, chain: &Chain) -> Option<(&ScannedFile, Flip)> {
        let number = chain.frames.last()?.number + 1;
        let continues =
            |frame: &FrameHeader| frame.number == number && frame.previous_end == chain.end;
        self.files
            .iter()
            .flat_map(|file| file.flips.iter().map(move |flip| (file, *flip)))
            .filter(|(_, flip)| continues(&flip.frame))
            .max_by_key(|(_, flip)| flip.frame.position)
    }

    /// Applies rule 4, with the position in the watermark's file.
    pub(crate) fn check_end(&self, dir: &Path, chain: &mut Chain, watermark: Position) {
        // The next segment must be above a lost one, or every later recovery would find this damage.
        chain.segment_max = chain.segment_max.max(watermark.segment());
        let is_cut = |file: &&ScannedFile| file.segment == chain.end.segment() && file.is_cut;
        if let Some(file) = self.files.iter().find(is_cut)
            && !planted(Mutant::CutLogAccepted)
        {
            chain.damage.push(Damage {
                path: file.path.clone(),
                offset: u64::from(file.len),
                what: "a log file in use is shorter than it was made",
            });
        } else if chain.end < watermark
            && !planted(Mutant::CutLogAccepted)
            && !planted(Mutant::DamagedTailCalledTorn)
        {
            chain.damage.push(self.damage_at(dir, chain.end));
        }
    }

    /// Returns the frames in segment `oldest` and later that no recovery has discarded, in order.
    fn retained_frames(&self, oldest: u32) -> Vec<FrameHeader> {
        let mut frames = Vec::new();
        let mut limit = Position(u64::MAX);
        let first = Position::new(oldest, 0);
        for (position, frame) in self.frames.range(first..).rev() {
            if *position < limit || planted(Mutant::CutOffComesBack) {
                frames.push(*frame);
                limit = frame.previous_end;
            }
        }
        frames.reverse();
        frames
    }

    fn damage_at(&self, dir: &Path, at: Position) -> Damage {
        let file = self
            .files
            .iter()
            .find(|file| file.segment == at.segment())
            .map(|file| file.path.clone());
        Damage {
            offset: file.as_ref().map_or(0, |_| u64::from(at.offset())),
            path: file.unwrap_or_else(|| dir.to_owned()),
            what: "a log frame that was acknowledged cannot be read",
        }
    }
}

/// Reads a whole segment file into memory.
pub(crate) fn read_segment_file(file: &FileHandle) -> Result<Vec<u8>, WalError> {
    const LEN_MAX: u64 = 1 << 30;
    let len = file.len()?;
    if len > LEN_MAX {
        return Err(WalError::Unusable {
            path: file.path().to_owned(),
            what: "it is larger than any segment",
        });
    }
    let mut contents = vec![0; len as usize];
    file.read_exact_at(&mut contents, 0)?;
    Ok(contents)
}

/// Returns all valid frames in a file, including those from its earlier uses.
pub(crate) fn find_valid_frames(
    log_id: u64,
    contents: &[u8],
    path: &Path,
) -> Result<Vec<FrameHeader>, WalError> {
    let mut frames = Vec::new();
    let mut offset = 0u32;
    while (offset as usize) < contents.len() {
        match FrameHeader::open(log_id, contents, offset) {
            Ok(frame) => {
                offset = frame.end().offset();
                frames.push(frame);
            }
            Err(FrameError::Absent) => offset += FRAME_ALIGN,
            Err(FrameError::Newer(found)) => {
                return Err(WalError::NewerFormat {
                    path: path.to_owned(),
                    found,
                    supported: FORMAT_VERSION,
                });
            }
        }
    }
    Ok(frames)
}

#[cfg(test)]
pub(crate) fn frames_in(log_id: u64, contents: &[u8]) -> Vec<FrameHeader> {
    find_valid_frames(log_id, contents, Path::new("test")).expect("no newer format")
}
