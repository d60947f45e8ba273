//! The stored form of a raw value, and the time by which values expire.
//!
//! ```text
//! stored = flags:u8 [expires_at_ms:u64, if bit 0] [kind:u8 generation:u64 empty_at_ms:u64, if bit 2]
//!          [generation:u64 revision:u64 len:u32 page_bytes:u32, if bit 3] payload
//! ```
//!
//! Integers are little-endian. With bit 2 the value is the *head* of a collection, and `tinykv-types`
//! defines its payload. With bit 3 instead, it is the head of a [paged string](crate::paged) and has
//! no payload. The other bits are reserved; bit 1 is intended for a value version (eight
//! bytes after the expiry). A value with an unknown flag is rejected.
//!
//! Expiry uses placement time ([`PlacementTime`]), never a local wall clock. Each region replicates
//! the latest time it has seen. A value has expired once the region's time reaches `expires_at`.

use std::fmt;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use tinykv_transaction::RecordError;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use crate::effects::{Generation, PageId};
use crate::paged::PagedString;

const HAS_EXPIRY: u8 = 1;
const IS_COLLECTION: u8 = 4;
const IS_PAGED: u8 = 8;
const KNOWN_FLAGS: u8 = HAS_EXPIRY | IS_COLLECTION | IS_PAGED;
const HEADER_LEN_MAX: usize = 1 + 8 + PagedString::ENCODED_LEN;

/// Milliseconds since the Unix epoch on the placement driver's clock, or 0 if unknown.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct PlacementTime(pub u64);

impl PlacementTime {
    /// Returns the time `ms` milliseconds later, saturating on overflow.
    pub fn plus_ms(self, ms: u64) -> PlacementTime {
        PlacementTime(self.0.saturating_add(ms))
    }
}

impl fmt::Display for PlacementTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms", self.0)
    }
}

/// A decoded raw value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredValue {
    /// The collection whose head this is, or `None` for a string.
    pub collection: Option<Collection>,
    /// The paged string whose head this is. The payload is empty until [`StoredValue::assemble`].
    pub paged: Option<PagedString>,
    /// The region time at which the value expires, or `None` if it never expires.
    pub expires_at: Option<PlacementTime>,
    /// The bytes that the user stored, or the rest of a collection's head.
    pub payload: Bytes,
}

/// The part of a collection's head that stores need without knowing its format.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Collection {
    /// The Redis type.
    pub kind: CollectionKind,
    /// The generation of the collection's pages.
    pub generation: Generation,
    /// The time at which the last element expires, if all of them do. The key ends then.
    pub empty_at: Option<PlacementTime>,
}

/// The Redis types other than strings, with their stored numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum CollectionKind {
    /// A sequence of values.
    List = 0,
    /// Distinct members.
    Set = 1,
    /// Fields with values.
    Hash = 2,
    /// Distinct members in the order of their scores.
    SortedSet = 3,
    /// A log of entries, with consumer groups.
    Stream = 4,
}

impl CollectionKind {
    /// All kinds, indexed by their stored numbers.
    pub const ALL: [CollectionKind; 5] = [
        CollectionKind::List,
        CollectionKind::Set,
        CollectionKind::Hash,
        CollectionKind::SortedSet,
        CollectionKind::Stream,
    ];

    /// Returns the name that Redis's `TYPE` gives.
    pub fn name(self) -> &'static str {
        ["list", "set", "hash", "zset", "stream"][self as usize]
    }
}

/// A hash of a value and its expiry. Every change of a page changes its head, and so its digest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Digest(pub u128);

/// An error decoding a stored value or record. Caused only by corruption that checksums missed, or
/// by data from a newer build.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ValueError {
    /// The flags byte is missing, or the value is too short for the expiry that the flags indicate.
    #[error("a stored value of {0} bytes is cut short")]
    CutShort(usize),
    /// The value has unknown flags, so a newer build wrote it.
    #[error("a stored value has flags {0:#04x}, of which this build knows only {KNOWN_FLAGS:#04x}")]
    Flags(u8),
    /// The value is a collection of an unknown kind, so a newer build wrote it.
    #[error("a stored collection is of kind {0}, which this build does not know")]
    Kind(u8),
    /// The head of a paged string is malformed.
    #[error("the head of a paged string is malformed")]
    PagedHead,
    /// The page with this number is missing from a paged string, or has the wrong length.
    #[error("page {0} of a string is missing or has the wrong length")]
    Page(u64),
    /// A record of an MVCC transaction cannot be decoded.
    #[error(transparent)]
    Record(#[from] RecordError),
    /// A raw key's lock, or the record of its transaction, cannot be decoded.
    #[error("a stored lock cannot be read: {0}")]
    Lock(#[from] crate::CommandError),
}

impl StoredValue {
    /// Size of the header before the payload of a value without expiry, in bytes.
    pub const PLAIN_HEADER_LEN: usize = 1;

    /// Encodes a payload in the stored form, without expiry.
    pub fn encode_plain(payload: &[u8]) -> Bytes {
        let mut out = BytesMut::with_capacity(StoredValue::PLAIN_HEADER_LEN + payload.len());
        out.put_u8(0);
        out.put_slice(payload);
        out.freeze()
    }

    /// Returns whether `stored` is the stored form of a value without expiry.
    pub fn is_plain(stored: &[u8]) -> bool {
        stored.first() == Some(&0)
    }

    /// Returns the [end](StoredValue::ends_at) of a stored value, or `None` if it has none that this
    /// build can decode.
    pub fn expiry_of(mut stored: &[u8]) -> Option<PlacementTime> {
        if StoredValue::is_plain(stored) {
            None
        } else {
            StoredValue::take_header(&mut stored).ok()?.ends_at()
        }
    }

    /// Returns whether `stored` is the head of a paged string.
    pub fn is_paged(stored: &[u8]) -> bool {
        stored.first().is_some_and(|flags| flags & IS_PAGED != 0)
    }

    /// Turns the head of a paged string into the whole value. Other values stay as they are.
    ///
    /// # Errors
    /// Those of [`PagedString::assemble`].
    pub fn assemble<E: From<ValueError>>(
        mut self,
        read: impl FnMut(PageId) -> Result<Option<Bytes>, E>,
    ) -> Result<StoredValue, E> {
        if let Some(head) = self.paged.take() {
            self.payload = head.assemble(read)?;
        }
        Ok(self)
    }

    /// Returns the generation of the value's pages, if it is a head.
    pub fn generation(&self) -> Option<Generation> {
        let of_collection = self.collection.map(|head| head.generation);
        of_collection.or(self.paged.map(|head| head.generation))
    }

    /// Encodes the value in its stored form.
    pub fn encode(&self) -> Bytes {
        let (header, len) = self.header();
        [&header[..len], &self.payload].concat().into()
    }

    /// Decodes a stored value. The payload shares the input's allocation.
    pub fn decode(stored: &Bytes) -> Result<StoredValue, ValueError> {
        if StoredValue::is_plain(stored) {
            return Ok(StoredValue {
                collection: None,
                paged: None,
                expires_at: None,
                payload: stored.slice(StoredValue::PLAIN_HEADER_LEN..),
            });
        }
        let mut rest = &stored[..];
        let mut value = StoredValue::take_header(&mut rest)?;
        value.payload = stored.slice(stored.len() - rest.len()..);
        Ok(value)
    }

    /// Returns the time at which the key ceases to exist: its expiry, or that of its last element.
    pub fn ends_at(&self) -> Option<PlacementTime> {
        match (self.expires_at, self.collection.and_then(|it| it.empty_at)) {
            (Some(expires_at), Some(empty_at)) => Some(expires_at.min(empty_at)),
            (expires_at, empty_at) => expires_at.or(empty_at),
        }
    }

    /// Returns whether the value has expired at region time `now`.
    pub fn expired_at(&self, now: PlacementTime) -> bool {
        self.ends_at().is_some_and(|end| end <= now)
    }

    /// Returns the value's digest. The function is part of the log's format.
    pub fn digest(&self) -> Digest {
        let (header, len) = self.header();
        Digest(xxh3_128_with_seed(&self.payload, xxh3_64(&header[..len])))
    }

    /// Returns a buffer that starts with the bytes before the payload, and their length.
    fn header(&self) -> ([u8; HEADER_LEN_MAX], usize) {
        let mut header = [0; HEADER_LEN_MAX];
        let mut out = &mut header[..];
        let has_expiry = self.expires_at.map_or(0, |_| HAS_EXPIRY);
        let is_paged = self.paged.map_or(0, |_| IS_PAGED);
        out.put_u8(has_expiry | is_paged | self.collection.map_or(0, |_| IS_COLLECTION));
        if let Some(expires_at) = self.expires_at {
            out.put_u64_le(expires_at.0);
        }
        if let Some(collection) = self.collection {
            out.put_u8(collection.kind as u8);
            out.put_u64_le(collection.generation.0);
            out.put_u64_le(collection.empty_at.map_or(0, |time| time.0));
        }
        if let Some(head) = self.paged {
            head.put(&mut out);
        }
        let len = HEADER_LEN_MAX - out.len();
        (header, len)
    }

    /// Advances `input` to the payload, and returns the value without it.
    fn take_header(input: &mut &[u8]) -> Result<StoredValue, ValueError> {
        let len = input.len();
        let cut_short = |_| ValueError::CutShort(len);
        let flags = input.try_get_u8().map_err(cut_short)?;
        if flags & !KNOWN_FLAGS != 0 {
            return Err(ValueError::Flags(flags));
        }
        let expires_at = (flags & HAS_EXPIRY != 0).then(|| input.try_get_u64_le());
        let mut value = StoredValue {
            collection: None,
            paged: None,
            expires_at: expires_at
                .transpose()
                .map_err(cut_short)?
                .map(PlacementTime),
            payload: Bytes::new(),
        };
        if flags & IS_COLLECTION != 0 {
            let number = input.try_get_u8().map_err(cut_short)?;
            let kind = CollectionKind::ALL.get(usize::from(number));
            let generation = Generation(input.try_get_u64_le().map_err(cut_short)?);
            let empty_at = input.try_get_u64_le().map_err(cut_short)?;
            value.collection = Some(Collection {
                kind: *kind.ok_or(ValueError::Kind(number))?,
                generation,
                empty_at: (empty_at > 0).then_some(PlacementTime(empty_at)),
            });
        }
        if flags & IS_PAGED != 0 {
            let head = PagedString::take(input).filter(|_| value.collection.is_none());
            value.paged = Some(head.ok_or(ValueError::PagedHead)?);
        }
        Ok(value)
    }
}

#[cfg(test)]
mod tests;
