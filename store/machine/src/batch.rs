//! Reads of several keys, first from memory and then from disk.
//!
//! The read from memory tries every key, so the operating system starts to load the missing blocks
//! side by side. The read from disk then looks up only the keys that were missed.

use std::cell::RefCell;

use bytes::Bytes;
use tinykv_lsm::Sequence;

use crate::raw::read::{ReadTier, View, ViewError};

/// Maximum number of keys read at [`ReadTier::Memory`]. Each may need blocks to be verified and
/// uncompressed, so more would delay the other tasks of the calling thread.
pub(crate) const MEMORY_KEYS_MAX: usize = 256;

/// The results of a read from memory that missed some of its keys. They serve only the next read,
/// and only if it is from disk. That read must have the same keys and the same snapshot.
#[derive(Clone, Debug)]
pub struct Progress<T> {
    partial: RefCell<Option<Partial<T>>>,
    /// The read ends after the key with which its results reach this size.
    bytes_max: usize,
}

#[derive(Clone, Debug)]
struct Partial<T> {
    /// The sequence number of the snapshot that was read.
    sequence: Sequence,
    /// The result for each key, or `None` if it was not in memory.
    results: Vec<Option<T>>,
}

impl<T> Default for Progress<T> {
    fn default() -> Progress<T> {
        Progress::up_to(usize::MAX)
    }
}

impl<T> Progress<T> {
    /// Begins a read that leaves out the remaining keys once its results have `bytes_max` bytes.
    pub fn up_to(bytes_max: usize) -> Progress<T> {
        Progress {
            partial: RefCell::new(None),
            bytes_max,
        }
    }

    /// Returns the leading keys with their results, calling `read` for those that have none yet. `size`
    /// returns a result's size in the response, in bytes.
    ///
    /// # Errors
    /// Returns `NotCached` if `read` did for any key, and otherwise the first error of `read` or of
    /// [`View::reserve`].
    pub fn read<'a>(
        &self,
        view: &View<'_>,
        keys: &'a [Bytes],
        mut read: impl FnMut(&[u8]) -> Result<T, ViewError>,
        size: impl Fn(&[u8], &T) -> usize,
    ) -> Result<impl ExactSizeIterator<Item = (&'a Bytes, T)>, ViewError> {
        let sequence = view.snapshot.sequence();
        let earlier = self.partial.take();
        let earlier = earlier.filter(|it| view.depth == ReadTier::Disk && it.sequence == sequence);
        if view.depth == ReadTier::Memory && keys.len() > MEMORY_KEYS_MAX {
            return Err(ViewError::NotCached);
        }
        let mut results = earlier.map_or_else(Vec::new, |it| it.results);
        results.resize_with(keys.len(), || None);
        let (mut bytes, mut count) = (0, 0);
        for (key, result) in keys.iter().zip(&mut results) {
            view.check_wanted()?;
            if result.is_none() {
                *result = match read(key) {
                    Err(ViewError::NotCached) => None,
                    other => Some(other?),
                };
            }
            bytes += result.as_ref().map_or(0, |result| size(key, result));
            view.reserve(bytes)?;
            count += 1;
            if bytes >= self.bytes_max {
                break;
            }
        }
        results.truncate(count);
        if results.iter().any(Option::is_none) {
            self.partial.replace(Some(Partial { sequence, results }));
            return Err(ViewError::NotCached);
        }
        let results = results.into_iter().map(|it| it.expect("none is missing"));
        Ok(keys.iter().zip(results))
    }
}
