//! `checksum`: sums up the keys and values of a range, so that two clusters can be compared.
//!
//! Stores sum up strings themselves. A range that has collections, and a range of transactional keys, is read
//! and summed up here, the strings by the stores' formula. Expiry times count in neither.

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use ring::digest::{Context, SHA256};
use serde::Serialize;
use tinykv_client::Scan;
use tinykv_command::value::{CollectionKind, PlacementTime};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::key_kind::KeyKind;
use tinykv_console::output;
use tinykv_console::range::Range;
use tinykv_machine::raw::ranges::Checksum as Sum;
use tinykv_records::UtcTime;
use tinykv_types::portable::{Chunk, Element};

use crate::collections::Client;
use crate::export::CopyError;
use crate::export::raw::{self, Destination};

/// The arguments of `checksum`.
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Two ranges with the same keys and values have the same checksum, whatever their regions and expiry times. A \
range with Redis's collections is read whole, as by an export.")]
pub struct Checksum {
    #[command(flatten)]
    range: Range,
    #[command(flatten)]
    kind: KeyKind,
}

/// The output of `checksum`.
#[derive(Debug, Serialize)]
struct ChecksumOutput {
    /// Sixteen hexadecimal digits.
    crc64_xor: String,
    keys: u64,
    bytes: u64,
}

/// Sums up strings and collections.
#[derive(Default)]
struct Summer {
    sum: Sum,
    /// The number of elements so far of the current collection.
    elements: u64,
}

impl Checksum {
    /// Runs the command. The future is boxed, so that it is compiled in this crate.
    pub fn run(self, global: &Global) -> LocalBoxFuture<'_, Result<(), Failure>> {
        Box::pin(self.execute(global))
    }

    async fn execute(self, global: &Global) -> Result<(), Failure> {
        let (lower, upper) = self.range.bounds(global)?;
        self.kind.require_choice(global, &lower, &upper).await?;
        let sum = if self.kind.txn {
            sum_transactional(global, &self.kind, Scan::range(lower, upper)).await?
        } else {
            Box::pin(sum_raw(&Client::new(global), lower, upper)).await?
        };
        let sum = ChecksumOutput {
            crc64_xor: format!("{:016x}", sum.checksum),
            keys: sum.pairs,
            bytes: sum.bytes,
        };
        let size = output::format_size(sum.bytes);
        let sentence = format!("{} over {} keys, {size}", sum.crc64_xor, sum.keys);
        global.show(&sum, &sentence);
        Ok(())
    }
}

async fn sum_transactional(global: &Global, kind: &KeyKind, range: Scan) -> Result<Sum, Failure> {
    let mut scan = kind.connect(global).await?.snapshot().await?.scan(range);
    let mut sum = Sum::default();
    while let Some((key, value)) = scan.next().await? {
        sum.add(&key, &value);
    }
    Ok(sum)
}

async fn sum_raw(client: &Client, lower: Bytes, upper: Bytes) -> Result<Sum, Failure> {
    // The count includes collections. It comes first, so that a string that expires cannot hide one.
    let keys = client.raw.count(lower.clone(), upper.clone()).await?;
    let strings = client.raw.checksum(lower.clone(), upper.clone()).await?;
    if strings.keys == keys {
        return Ok(Sum {
            checksum: strings.crc64_xor,
            pairs: strings.keys,
            bytes: strings.bytes,
        });
    }
    let mut summer = Summer::default();
    match raw::copy(client, Scan::range(lower, upper), &mut summer).await {
        Ok(()) => Ok(summer.sum),
        Err(CopyError::Read(failure)) => Err(failure),
        Err(CopyError::Write(error)) => Err(Failure::Refused(error.to_string())),
    }
}

impl Destination for Summer {
    fn add(&mut self, key: &[u8], value: &[u8], _: Option<UtcTime>) -> Result<(), CopyError> {
        self.sum.add(key, value);
        Ok(())
    }

    fn add_chunk(&mut self, key: &[u8], chunk: Chunk) -> Result<(), CopyError> {
        let now = UtcTime::now().into();
        for element in chunk.elements.into_iter().filter(|it| !it.is_expired(now)) {
            self.sum.bytes += element.strings().map(Bytes::len).sum::<usize>() as u64;
            self.sum.checksum ^= digest(key, self.elements, element);
            self.elements += 1;
        }
        if chunk.is_last && self.elements > 0 {
            self.sum.pairs += 1;
            self.sum.bytes += key.len() as u64;
            self.elements = 0;
        }
        Ok(())
    }
}

/// Returns an element's share of the checksum. Its position counts only in a list, and its times never do.
///
/// A CRC would not do: it is linear, so the sum would stay the same if two items of a list changed places.
fn digest(key: &[u8], position: u64, mut element: Element) -> u64 {
    match &mut element {
        Element::Field { expires_at, .. } => *expires_at = None,
        Element::Consumer { seen_at: time, .. }
        | Element::Pending {
            delivered_at: time, ..
        } => *time = PlacementTime(0),
        _ => {}
    }
    let kind = element.kind();
    // The encoding of chunks never changes, so neither do the sums.
    let alone = Chunk {
        kind,
        expires_at: None,
        offset: if kind == CollectionKind::List {
            position
        } else {
            0
        },
        is_last: false,
        elements: vec![element],
    };
    let mut context = Context::new(&SHA256);
    context.update(&(key.len() as u64).to_be_bytes());
    context.update(key);
    context.update(&alone.encode());
    let digest = context.finish();
    let first = digest.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
    u64::from_be_bytes(*first)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sum of one collection, which arrives in the given chunks.
    fn sum(key: &str, chunks: &[&[Element]]) -> Sum {
        let mut summer = Summer::default();
        for (index, elements) in chunks.iter().enumerate() {
            let chunk = Chunk {
                kind: elements[0].kind(),
                expires_at: None,
                offset: 0,
                is_last: index + 1 == chunks.len(),
                elements: elements.to_vec(),
            };
            assert!(summer.add_chunk(key.as_bytes(), chunk).is_ok());
        }
        summer.sum
    }

    fn item(value: &'static str) -> Element {
        Element::Item(value.into())
    }

    fn field(name: &'static str, value: &'static str, expires_at_ms: Option<u64>) -> Element {
        Element::Field {
            name: name.into(),
            value: value.into(),
            expires_at: expires_at_ms.map(PlacementTime),
        }
    }

    #[test]
    fn chunks_times_and_the_order_of_fields_do_not_count() {
        let list = sum("k", &[&[item("a"), item("b")]]);
        assert_eq!((list.pairs, list.bytes), (1, 3));
        assert_eq!(sum("k", &[&[item("a")], &[item("b")]]), list);

        let hash = sum("k", &[&[field("a", "1", None), field("b", "2", None)]]);
        let expiring = field("b", "2", Some(u64::MAX / 2));
        let expired = field("c", "3", Some(1));
        let other_order = [expiring, expired.clone(), field("a", "1", None)];
        assert_eq!(sum("k", &[&other_order]), hash);
        assert_eq!(sum("k", &[&[expired]]), Sum::default());
    }

    #[test]
    fn different_collections_have_different_sums() {
        let scored = |score| Element::Scored {
            member: "a".into(),
            score,
        };
        let sums = [
            Sum::default(),
            sum("k", &[&[item("a")]]),
            sum("l", &[&[item("a")]]),
            sum("k", &[&[item("a"), item("a")]]),
            sum("k", &[&[item("a"), item("b")]]),
            sum("k", &[&[item("b"), item("a")]]),
            sum("k", &[&[Element::Member("a".into())]]),
            sum("k", &[&[scored(1.0)]]),
            sum("k", &[&[scored(2.0)]]),
            sum("k", &[&[field("a", "1", None), field("b", "2", None)]]),
            sum("k", &[&[field("a", "2", None), field("b", "1", None)]]),
        ];
        let distinct = std::collections::BTreeSet::from_iter(sums.map(|it| it.checksum));
        assert_eq!(distinct.len(), sums.len());
    }
}
