//! The records that units read.

use bytes::Bytes;
use tinykv_command::effects::PageId;
use tinykv_command::stamp::Stamp;
use tinykv_command::value::StoredValue;

/// Reads single records of one consistent state. Keys are raw keys.
pub trait Source {
    /// Returns a key's value, or `None` if it has none or has expired by the workspace's time.
    fn value(&mut self, key: &Bytes, need: ValuePart) -> Result<Option<StoredValue>, Unavailable>;

    /// Returns a page of a key whose head was read before, or `None` if there is no such page.
    fn page(&mut self, key: &Bytes, id: PageId) -> Result<Option<Bytes>, Unavailable>;

    /// Returns whether a key that was read before may have been written since the read with this stamp.
    fn has_changed(&mut self, _key: &Bytes, _stamp: Stamp) -> Result<bool, Unavailable> {
        Ok(true)
    }

    /// Recovers from a failed read of `key`, if it met a string of which only the payload is damaged.
    /// Returns whether that string is alive. The caller must delete the key, because no replica can check
    /// that it is unchanged.
    fn recover_for_removal(&mut self, _key: &Bytes) -> Result<bool, Unavailable> {
        Err(Unavailable)
    }
}

/// The part of a value that a command needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ValuePart {
    /// A string's payload may be left empty. The head of a collection is always whole.
    Metadata,
    /// The whole value.
    Payload,
}

/// The error of a record that cannot be read now. The source keeps the reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unavailable;
