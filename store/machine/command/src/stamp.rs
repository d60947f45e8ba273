//! Stamps, which let a store confirm later that a key is still as it was read.
//!
//! A read of several regions has two steps. It reads all keys, and then *validates* each at the store
//! that read it. If none has changed, all had their values at one moment between the two steps.
//! Comparing values instead would miss a key that changed and changed back.
//!
//! A stamp belongs to a store's tree and not to a region, so it survives splits, merges and elections.
//! It is never written to a log or a table.

use bytes::Bytes;

use crate::value::PlacementTime;

/// The tree of one store, from one start until the next. Sequence numbers compare only within it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Tree {
    /// The store's id; never 0.
    pub store: u64,
    /// A random number that the store has drawn at its start.
    pub start: u64,
}

/// The state of a tree that a read has seen. The default belongs to no tree, so it is never valid.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Stamp {
    /// The tree that was read.
    pub tree: Tree,
    /// The read has seen all writes up to this sequence number.
    pub sequence: u64,
    /// The earliest expiry of a value or hash field that the read saw alive, or 0 if there is none. An
    /// expiry is no write, and a compaction may drop the value before the validation.
    pub valid_until: PlacementTime,
}

impl Stamp {
    /// The length of an encoded stamp, in bytes.
    pub const ENCODED_LEN: usize = 32;

    /// Returns the stamp of a read that has also seen something alive that expires at `end`.
    pub fn until(self, end: Option<PlacementTime>) -> Stamp {
        let own = Some(self.valid_until).filter(|it| *it > PlacementTime(0));
        Stamp {
            valid_until: own.into_iter().chain(end).min().unwrap_or_default(),
            ..self
        }
    }

    /// Encodes the stamp for sending to another process.
    pub fn encode(self) -> Bytes {
        let Tree { store, start } = self.tree;
        let numbers = [store, start, self.sequence, self.valid_until.0];
        Bytes::copy_from_slice(numbers.map(u64::to_le_bytes).as_flattened())
    }

    /// Decodes the output of [`Stamp::encode`]. Returns `None` for any other length.
    pub fn decode(encoded: &[u8]) -> Option<Stamp> {
        let (&[store, start, sequence, valid_until], []) = encoded.as_chunks::<8>() else {
            return None;
        };
        Some(Stamp {
            tree: Tree {
                store: u64::from_le_bytes(store),
                start: u64::from_le_bytes(start),
            },
            sequence: u64::from_le_bytes(sequence),
            valid_until: PlacementTime(u64::from_le_bytes(valid_until)),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stamp_keeps_its_earliest_expiry_through_its_encoding() {
        let endless = Stamp {
            tree: Tree { store: 1, start: 2 },
            sequence: 3,
            valid_until: PlacementTime(0),
        };
        assert_eq!(endless.until(None), endless);
        let ends = [Some(9), Some(7), None, Some(8)].map(|it| it.map(PlacementTime));
        let stamp = ends.into_iter().fold(endless, Stamp::until);
        assert_eq!(stamp.valid_until, PlacementTime(7));
        let encoded = stamp.encode();
        assert_eq!(encoded.len(), Stamp::ENCODED_LEN);
        assert_eq!(Stamp::decode(&encoded), Some(stamp));
        assert_eq!(Stamp::decode(&encoded[1..]), None);
        assert_eq!(Stamp::decode(&[]), None);
    }
}
