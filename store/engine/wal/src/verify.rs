//! Verifies the files of an open log.
//!
//! A recovery that meets a damaged frame marks every group as damaged. An open log still has the
//! groups' states in memory, so it retires the segment instead, and loses no group. Maintenance
//! copies the readable records forward, and has the others truncated.

use std::sync::Arc;

use tinykv_env::is_unreadable;

use crate::index::Index;
use crate::scan::find_valid_frames;
use crate::segment::{Segment, read_identity, write_identity};
use crate::{Position, ReadError, WalError, WalReader};

/// The result of verifying a segment.
#[derive(Clone, Debug)]
pub struct VerifiedSegment {
    /// The bytes read.
    pub bytes: u64,
    /// The damage found, if any.
    pub damage: Option<ReadError>,
}

impl WalReader {
    /// Returns the numbers of the segments in use, in ascending order.
    pub fn segments(&self) -> Vec<u32> {
        self.index.lock().segments.keys().copied().collect()
    }

    /// Returns whether a segment with known damage is still in use.
    pub fn has_damaged_segment(&self) -> bool {
        let index = self.index.lock();
        index.segments.contains_key(&index.damaged_segment)
    }

    /// Verifies the durable frames of a segment, if it is still in use.
    ///
    /// # Errors
    /// Fails if a read fails for another reason than damage.
    pub fn verify_segment(&self, number: u32) -> Result<VerifiedSegment, ReadError> {
        let durable = {
            let index = self.index.lock();
            let used = index.segments.get(&number);
            used.map(|it| (Arc::clone(&it.segment), it.end.min(index.durable)))
        };
        let Some((segment, end)) = durable.filter(|(_, end)| *end > Position::new(number, 0))
        else {
            return Ok(VerifiedSegment {
                bytes: 0,
                damage: None,
            });
        };
        let checked = self.check_frames(&segment, end);
        match checked.inspect_err(|error| self.index.lock().on_read_error(number, error)) {
            Err(error) if !is_damage(&error) => Err(error),
            other => Ok(VerifiedSegment {
                bytes: u64::from(end.offset()),
                damage: other.err(),
            }),
        }
    }

    /// Verifies the file with the log's id. If it is damaged, writes it again and returns the damage.
    ///
    /// # Errors
    /// Fails if the file cannot be read for another reason, or cannot be written.
    pub fn verify_identity(&self) -> Result<Option<WalError>, WalError> {
        match read_identity(&*self.env, &self.dir) {
            Ok(_) => Ok(None),
            Err(WalError::Io(error)) if !is_unreadable(&error) => Err(WalError::Io(error)),
            Err(damage) => {
                write_identity(&*self.env, &self.dir, self.log_id)?;
                Ok(Some(damage))
            }
        }
    }

    /// Follows the frames from `end` back to the segment's start.
    fn check_frames(&self, segment: &Segment, mut end: Position) -> Result<(), ReadError> {
        let (path, mut contents) = (segment.file.path(), vec![0; end.offset() as usize]);
        let read = segment.file.read_exact_at(&mut contents, 0);
        read.map_err(|error| ReadError::Io(Arc::new(error)))?;
        // This log has written no frame of a newer format, so such a frame is damage too.
        let frames = find_valid_frames(self.log_id, &contents, path).unwrap_or_default();
        for frame in frames.iter().rev() {
            if frame.end() == end {
                if frame.position.offset() == 0 {
                    return Ok(());
                }
                end = frame.previous_end;
            }
        }
        Err(ReadError::Corrupt {
            path: path.to_owned(),
            offset: u64::from(end.offset()),
            what: "the frame that ends here cannot be read",
        })
    }
}

impl Index {
    /// Schedules a segment for retirement if the error indicates damage.
    pub(crate) fn on_read_error(&mut self, segment: u32, error: &ReadError) {
        if is_damage(error) {
            self.damaged_segment = self.damaged_segment.max(segment);
        }
    }
}

fn is_damage(error: &ReadError) -> bool {
    match error {
        ReadError::Corrupt { .. } => true,
        ReadError::Io(error) => is_unreadable(error),
        _ => false,
    }
}
