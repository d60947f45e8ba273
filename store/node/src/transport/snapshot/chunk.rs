//! The encoding of snapshot chunks and of the end frame.

use bytes::{BufMut, Bytes, BytesMut};

const FORMAT: u8 = 1;

/// The length that stands for a missing key or value.
const ABSENT: u32 = u32::MAX;

/// An element of a chunk, encoded as a pair.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Item<'a> {
    /// A key and its value, or a key to remove from the copied tables.
    Change(&'a [u8], Option<&'a [u8]>),
    /// The next bytes of a copied table's file. No bytes end the file.
    Table(&'a [u8]),
}

/// The totals of a whole snapshot, computed by both the sender and the receiver.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Totals {
    /// Number of chunks.
    pub(super) chunks: u64,
    /// Number of key-value pairs in all chunks.
    pub(super) pairs: u64,
    /// Total size of all chunks, in bytes.
    pub(super) bytes: u64,
    /// CRC-32C over the payloads of all chunks in order.
    pub(super) crc32c: u32,
}

impl Totals {
    pub(super) fn add(&mut self, payload: &[u8], pairs: u64) {
        self.chunks += 1;
        self.pairs += pairs;
        self.bytes += payload.len() as u64;
        self.crc32c = crc32c::crc32c_append(self.crc32c, payload);
    }

    pub(super) fn encode(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(29);
        out.put_u8(FORMAT);
        out.put_u64_le(self.chunks);
        out.put_u64_le(self.pairs);
        out.put_u64_le(self.bytes);
        out.put_u32_le(self.crc32c);
        out.freeze()
    }

    /// Decodes the totals. Returns `None` if the payload is malformed.
    pub(super) fn decode(payload: &[u8]) -> Option<Totals> {
        let (format, rest) = payload.split_first()?;
        let (chunks, rest) = split_number(rest)?;
        let (pairs, rest) = split_number(rest)?;
        let (bytes, rest) = split_number(rest)?;
        let crc32c = u32::from_le_bytes(rest.try_into().ok()?);
        (*format == FORMAT).then_some(Totals {
            chunks,
            pairs,
            bytes,
            crc32c,
        })
    }
}

/// Collects pairs into a chunk.
#[derive(Debug, Default)]
pub(super) struct ChunkBuilder {
    out: BytesMut,
    pairs: u64,
}

impl ChunkBuilder {
    pub(super) fn add(&mut self, item: Item<'_>) {
        let parts = match item {
            Item::Change(key, value) => [Some(key), value],
            Item::Table(bytes) => [None, Some(bytes)],
        };
        for part in parts {
            let len = part
                .map(|it| u32::try_from(it.len()).expect("keys and values are far below 4 GiB"));
            self.out.put_u32_le(len.unwrap_or(ABSENT));
            self.out.put_slice(part.unwrap_or_default());
        }
        self.pairs += 1;
    }

    pub(super) fn len(&self) -> usize {
        self.out.len()
    }

    pub(super) fn finish(self) -> (Bytes, u64) {
        (self.out.freeze(), self.pairs)
    }
}

/// Splits the next item off a chunk. Returns `None` if the chunk is malformed.
pub(super) fn split_item(chunk: &[u8]) -> Option<(Item<'_>, &[u8])> {
    let (key, rest) = split_bytes(chunk)?;
    let (value, rest) = split_bytes(rest)?;
    Some((
        match key {
            Some(key) => Item::Change(key, value),
            None => Item::Table(value?),
        },
        rest,
    ))
}

fn split_bytes(bytes: &[u8]) -> Option<(Option<&[u8]>, &[u8])> {
    let (len, rest) = bytes.split_first_chunk::<4>()?;
    match u32::from_le_bytes(*len) {
        ABSENT => Some((None, rest)),
        len => rest
            .split_at_checked(len as usize)
            .map(|(part, rest)| (Some(part), rest)),
    }
}

fn split_number(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (number, rest) = bytes.split_first_chunk::<8>()?;
    Some((u64::from_le_bytes(*number), rest))
}

#[cfg(test)]
mod tests {
    use tinykv_env::Prng;

    use super::*;

    #[test]
    fn pairs_and_totals_round_trip() {
        let mut builder = ChunkBuilder::default();
        let items = [
            Item::Change(b"a", Some(b"1")),
            Item::Change(b"", Some(b"")),
            Item::Change(b"b", None),
            Item::Table(b"file"),
        ];
        for item in items {
            builder.add(item);
        }
        let (chunk, pairs) = builder.finish();
        let mut totals = Totals::default();
        totals.add(&chunk, pairs);
        assert_eq!((totals.chunks, totals.pairs), (1, 4));
        assert_eq!(totals.bytes, chunk.len() as u64);
        assert!(
            chunk.starts_with(b"\x01\0\0\0a\x01\0\0\x001"),
            "older releases read pairs"
        );
        let read = std::iter::successors(split_item(&chunk), |(_, rest)| split_item(rest));
        assert!(read.map(|(item, _)| item).eq(items));
        assert_eq!(Totals::decode(&totals.encode()), Some(totals));
    }

    #[test]
    fn bad_bytes_never_panic() {
        let random = &mut Prng::new(1);
        for len in 0..64 {
            let mut noise = vec![0; len];
            random.fill(&mut noise);
            split_item(&noise);
            assert!(len == 29 || Totals::decode(&noise).is_none());
        }
        assert_eq!(split_item(&[0xff; 8]), None);
    }
}
