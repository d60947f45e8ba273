//! The binary encoding shared by this crate's formats: one format byte, then fixed-width
//! little-endian numbers. Byte strings and lists have a four-byte length prefix.
//!
//! A decoder does not trust its input: it checks each length against the remaining bytes before
//! allocating. Decoded values own their bytes, so that they do not pin the input buffer.

use bytes::{BufMut, Bytes, BytesMut};
use tinykv_raft::{EntryId, GroupId, LogIndex, PeerId, Term};

use crate::region::{Peer, PeerRole, Region, RegionEpoch, StoreId};

/// An error for malformed bytes. A caller that reads a file adds the file's name and offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed {what} at byte {at}: {problem}")]
pub struct FormatError {
    /// The name of the expected format.
    pub what: &'static str,
    /// The byte offset at which decoding stopped.
    pub at: usize,
    /// A description of the problem.
    pub problem: &'static str,
}

/// Writes values to a buffer.
pub struct Encoder {
    out: BytesMut,
}

impl Encoder {
    /// Creates an encoder that starts with the `format` byte.
    pub fn new(format: u8) -> Encoder {
        Encoder::with_capacity(format, 64)
    }

    /// Creates an encoder that starts with the `format` byte and has room for `capacity` bytes.
    pub fn with_capacity(format: u8, capacity: usize) -> Encoder {
        Encoder::appending(BytesMut::with_capacity(capacity), format)
    }

    /// Creates an encoder that appends the `format` byte, and all further values, to `out`.
    pub fn appending(mut out: BytesMut, format: u8) -> Encoder {
        out.put_u8(format);
        Encoder { out }
    }

    /// Returns the buffer with the encoded bytes.
    pub fn into_buffer(self) -> BytesMut {
        self.out
    }

    /// Writes one byte.
    #[inline]
    pub fn u8(&mut self, value: u8) {
        self.out.extend_from_slice(&[value]);
    }

    /// Writes a boolean as one byte, 0 or 1.
    #[inline]
    pub fn flag(&mut self, value: bool) {
        self.u8(u8::from(value));
    }

    /// Writes a four-byte number.
    #[inline]
    pub fn u32(&mut self, value: u32) {
        self.out.extend_from_slice(&value.to_le_bytes());
    }

    /// Writes an eight-byte number.
    #[inline]
    pub fn u64(&mut self, value: u64) {
        self.out.extend_from_slice(&value.to_le_bytes());
    }

    /// Writes a four-byte length prefix.
    #[inline]
    pub fn count(&mut self, count: usize) {
        self.u32(u32::try_from(count).expect("lists and values are far below 4 Gi"));
    }

    /// Writes a length-prefixed byte string.
    #[inline]
    pub fn bytes(&mut self, value: impl AsRef<[u8]>) {
        self.count(value.as_ref().len());
        self.out.extend_from_slice(value.as_ref());
    }

    /// Writes a length-prefixed list.
    #[inline]
    pub fn list<T>(
        &mut self,
        items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
        mut item: impl FnMut(&mut Encoder, T),
    ) {
        let items = items.into_iter();
        self.count(items.len());
        items.for_each(|it| item(self, it));
    }

    /// Writes a presence flag, followed by the value if there is one.
    #[inline]
    pub fn option<T>(&mut self, value: Option<T>, some: impl FnOnce(&mut Encoder, T)) {
        self.flag(value.is_some());
        if let Some(value) = value {
            some(self, value);
        }
    }

    /// Writes an entry's term and index.
    #[inline]
    pub fn entry_id(&mut self, id: EntryId) {
        self.u64(id.term.0);
        self.u64(id.index.0);
    }

    /// Writes a region epoch.
    #[inline]
    pub fn epoch(&mut self, epoch: RegionEpoch) {
        self.u64(epoch.conf_ver);
        self.u64(epoch.version);
    }

    /// Writes a peer.
    #[inline]
    pub fn peer(&mut self, peer: Peer) {
        self.u64(peer.id.0);
        self.u64(peer.store.0);
        self.u8(match peer.role {
            PeerRole::Voter => 0,
            PeerRole::Learner => 1,
            PeerRole::IncomingVoter => 2,
            PeerRole::DemotingVoter => 3,
            PeerRole::LeavingVoter => 4,
        });
    }

    /// Writes a region.
    pub fn region(&mut self, region: &Region) {
        self.u64(region.id.0);
        self.bytes(&region.start);
        self.bytes(&region.end);
        self.epoch(region.epoch);
        self.list(&region.peers, |out, peer| out.peer(*peer));
    }

    /// Returns the encoded bytes.
    pub fn finish(self) -> Bytes {
        self.out.freeze()
    }
}

/// Reads values in the order in which they were written. Each method fails if the input ends early
/// or does not hold a valid value.
pub struct Decoder<'a> {
    what: &'static str,
    input: &'a [u8],
    at: usize,
}

impl<'a> Decoder<'a> {
    /// Creates a decoder and checks that `input` starts with the `format` byte. `what` names the
    /// format in errors.
    pub fn new(
        input: &'a [u8],
        format: u8,
        what: &'static str,
    ) -> Result<Decoder<'a>, FormatError> {
        let mut decoder = Decoder { what, input, at: 0 };
        if decoder.u8()? == format {
            Ok(decoder)
        } else {
            Err(decoder.error("unknown format"))
        }
    }

    /// Returns an error at the current offset.
    #[cold]
    pub fn error(&self, problem: &'static str) -> FormatError {
        FormatError {
            what: self.what,
            at: self.at,
            problem,
        }
    }

    /// Reads one byte.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, FormatError> {
        Ok(self.take(1)?[0])
    }

    /// Reads a boolean from one byte, which must be 0 or 1.
    #[inline]
    pub fn flag(&mut self) -> Result<bool, FormatError> {
        match self.u8()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(self.error("neither true nor false")),
        }
    }

    /// Reads a four-byte number.
    #[inline]
    pub fn u32(&mut self) -> Result<u32, FormatError> {
        let bytes = self.take(4)?.first_chunk().copied();
        Ok(u32::from_le_bytes(bytes.expect("four bytes were taken")))
    }

    /// Reads an eight-byte number.
    #[inline]
    pub fn u64(&mut self) -> Result<u64, FormatError> {
        let bytes = self.take(8)?.first_chunk().copied();
        Ok(u64::from_le_bytes(bytes.expect("eight bytes were taken")))
    }

    /// Reads a length-prefixed byte string.
    #[inline]
    pub fn bytes(&mut self) -> Result<Bytes, FormatError> {
        let len = self.u32()?;
        Ok(Bytes::copy_from_slice(self.take(len as usize)?))
    }

    /// Reads a length-prefixed UTF-8 string.
    pub fn text(&mut self) -> Result<String, FormatError> {
        let bytes = self.bytes()?.into();
        String::from_utf8(bytes).map_err(|_| self.error("invalid UTF-8"))
    }

    /// Reads a length-prefixed list.
    #[inline]
    pub fn list<T, C: FromIterator<T>>(
        &mut self,
        mut item: impl FnMut(&mut Self) -> Result<T, FormatError>,
    ) -> Result<C, FormatError> {
        let count = self.u32()?;
        // Do not preallocate, so that a corrupt count only fails at the end of the input.
        let mut items = Vec::new();
        for _ in 0..count {
            items.push(item(self)?);
        }
        Ok(items.into_iter().collect())
    }

    /// Reads a presence flag, followed by the value if there is one.
    #[inline]
    pub fn option<T>(
        &mut self,
        some: impl FnOnce(&mut Self) -> Result<T, FormatError>,
    ) -> Result<Option<T>, FormatError> {
        if self.flag()? {
            some(self).map(Some)
        } else {
            Ok(None)
        }
    }

    /// Reads an entry's term and index.
    #[inline]
    pub fn entry_id(&mut self) -> Result<EntryId, FormatError> {
        Ok(EntryId {
            term: Term(self.u64()?),
            index: LogIndex(self.u64()?),
        })
    }

    /// Reads a region epoch.
    #[inline]
    pub fn epoch(&mut self) -> Result<RegionEpoch, FormatError> {
        Ok(RegionEpoch {
            conf_ver: self.u64()?,
            version: self.u64()?,
        })
    }

    /// Reads a peer.
    #[inline]
    pub fn peer(&mut self) -> Result<Peer, FormatError> {
        let id = PeerId(self.u64()?);
        let store = StoreId(self.u64()?);
        let role = match self.u8()? {
            0 => PeerRole::Voter,
            1 => PeerRole::Learner,
            2 => PeerRole::IncomingVoter,
            3 => PeerRole::DemotingVoter,
            4 => PeerRole::LeavingVoter,
            _ => return Err(self.error("unknown role of a peer")),
        };
        Ok(Peer { id, store, role })
    }

    /// Reads a region.
    pub fn region(&mut self) -> Result<Region, FormatError> {
        Ok(Region {
            id: GroupId(self.u64()?),
            start: self.bytes()?,
            end: self.bytes()?,
            epoch: self.epoch()?,
            peers: self.list(Decoder::peer)?,
        })
    }

    /// Returns whether all input was read. A later release may have appended fields.
    pub fn is_at_end(&self) -> bool {
        self.at == self.input.len()
    }

    /// Returns the unread bytes.
    pub fn rest(self) -> &'a [u8] {
        &self.input[self.at..]
    }

    /// Fails if any input is unread.
    pub fn end(&self) -> Result<(), FormatError> {
        if self.is_at_end() {
            Ok(())
        } else {
            Err(self.error("bytes left over"))
        }
    }

    #[inline]
    fn take(&mut self, len: usize) -> Result<&'a [u8], FormatError> {
        let end = self.at.checked_add(len);
        let taken = end.and_then(|end| self.input.get(self.at..end));
        let taken = taken.ok_or_else(|| self.error("ends too early"))?;
        self.at += len;
        Ok(taken)
    }
}
