//! Exports the raw keys of a running cluster.
//!
//! A scan with values leaves collections out. A scan of keys runs beside it, and the keys that only this
//! one finds are read one by one: they are collections, or were written between the two scans.

use std::collections::VecDeque;

use bytes::Bytes;
use tinykv_client::{Error, Scan};
use tinykv_console::failure::Failure;
use tinykv_console::range::key_end;
use tinykv_records::UtcTime;
use tinykv_records::text::escaped;
use tinykv_types::portable::{Answer, Chunk, Request};
use tinykv_types::unit::{Ending, Unit, UnitResult};

use super::CopyError;
use crate::collections::{Client, build_unit, extract_answer, send_failure};

/// Maximum number of keys in one call.
const CALL_KEYS_MAX: usize = 128;

/// A key, its string and its expiry.
type StringRecord = (Bytes, Bytes, Option<UtcTime>);

/// The receiver of exported keys.
pub(crate) trait Destination {
    /// Adds a string.
    fn add(
        &mut self,
        key: &[u8],
        value: &[u8],
        expires_at: Option<UtcTime>,
    ) -> Result<(), CopyError>;

    /// Adds the next chunk of a collection, without its expired fields.
    fn add_chunk(&mut self, key: &[u8], chunk: Chunk) -> Result<(), CopyError>;
}

struct Exporter<'a> {
    client: &'a Client,
    destination: &'a mut dyn Destination,
    /// The strings that are read and not yet written, in order.
    strings: VecDeque<StringRecord>,
    /// Whether a collection was found, which shows that the cluster can dump keys.
    has_collections: bool,
}

/// Writes the strings and collections of a range, in key order.
pub(crate) async fn copy(
    client: &Client,
    range: Scan,
    destination: &mut dyn Destination,
) -> Result<(), CopyError> {
    let mut string_scan = client.raw.scan_with_expiry(range.clone());
    let mut key_scan = client.raw.scan_with_expiry(Scan {
        keys_only: true,
        ..range
    });
    let mut exporter = Exporter {
        client,
        destination,
        strings: VecDeque::new(),
        has_collections: false,
    };
    let mut keys = VecDeque::new();
    loop {
        let strings = &mut exporter.strings;
        let read_strings = async {
            if strings.is_empty() {
                let page = string_scan.next_page().await?.into_iter().flatten();
                let now = UtcTime::now();
                strings.extend(
                    page.map(|(key, value, left)| (key, value, left.map(|it| now.plus(it)))),
                );
            }
            Ok::<_, Error>(())
        };
        let read_keys = async {
            if keys.is_empty() {
                let page = key_scan.next_page().await?.into_iter().flatten();
                keys.extend(page.map(|(key, ..)| key));
            }
            Ok(())
        };
        tokio::try_join!(read_strings, read_keys).map_err(CopyError::read)?;
        // Both scans have covered the keys up to this one.
        let ends = [strings.back().map(|(key, ..)| key), keys.back()];
        let Some(last) = ends.into_iter().flatten().min().cloned() else {
            return Ok(());
        };
        let mut known = strings.iter().map(|(key, ..)| key).peekable();
        let covered = keys.drain(..keys.partition_point(|key| *key <= last));
        let others = covered.filter(|key| {
            while known.next_if(|it| *it < key).is_some() {}
            known.next_if_eq(&key).is_none()
        });
        let others: Vec<Bytes> = others.collect();
        exporter.write_non_strings(&others).await?;
        exporter.write_strings(&last)?;
    }
}

impl Exporter<'_> {
    fn write_strings(&mut self, last: &Bytes) -> Result<(), CopyError> {
        while let Some((key, value, expires_at)) = self.strings.pop_front_if(|it| it.0 <= *last) {
            self.destination.add(&key, &value, expires_at)?;
        }
        Ok(())
    }

    async fn write_non_strings(&mut self, mut keys: &[Bytes]) -> Result<(), CopyError> {
        while let [first, rest @ ..] = keys {
            if !self.has_collections && self.write_if_string(first).await? {
                keys = rest;
                continue;
            }
            let units = keys.iter().take(CALL_KEYS_MAX).map(first_dump);
            let results = self.run(units.collect()).await?;
            let (answered, rest) = keys.split_at(results.len());
            for (key, result) in answered.iter().zip(results) {
                self.write_strings(key)?;
                self.write_dump(key, result).await?;
            }
            (keys, self.has_collections) = (rest, true);
        }
        Ok(())
    }

    /// Writes a key if it holds a string. Returns `false` if it may hold a collection.
    async fn write_if_string(&mut self, key: &Bytes) -> Result<bool, CopyError> {
        self.write_strings(key)?;
        loop {
            match self.client.raw.get(key.clone()).await {
                Ok(Some(_)) => {}
                Ok(None) => return Ok(true),
                Err(error) if error.is_unreachable() => return Err(CopyError::read(error)),
                Err(_) => return Ok(false),
            }
            // Only a scan returns a value together with its expiry.
            let (lower, upper) = (key.clone(), key_end(key));
            let mut scan = self.client.raw.scan_with_expiry(Scan {
                lower,
                upper,
                ..Scan::default()
            });
            let page = scan.next_page().await.map_err(CopyError::read)?;
            if let Some([(_, value, left)]) = page.as_deref() {
                self.destination
                    .add(key, value, left.map(|it| UtcTime::now().plus(it)))?;
                return Ok(true);
            }
        }
    }

    /// Writes a key, beginning with the result of its first dump. Further dumps watch the key.
    async fn write_dump(&mut self, key: &Bytes, mut result: UnitResult) -> Result<(), CopyError> {
        while result.ending != Ending::WatchFailed {
            let answer = extract_answer(key, &result).map_err(send_failure);
            let next = match answer.map_err(CopyError::Read)? {
                Answer::Chunk(chunk) if chunk.is_last => {
                    return self.destination.add_chunk(key, chunk);
                }
                Answer::Chunk(chunk) => {
                    let offset = chunk.end();
                    self.destination.add_chunk(key, chunk)?;
                    Unit {
                        watched: result.observed,
                        observed: vec![key.clone()],
                        ..build_unit(key, Request::Dump { offset })
                    }
                }
                Answer::Absent => return Ok(()),
                _ if self.write_if_string(key).await? => return Ok(()),
                _ => first_dump(key),
            };
            result = self.run(vec![next]).await?.remove(0);
        }
        Err(CopyError::Read(Failure::Refused(format!(
            "`{}` is too large to read at once, and changed during the export; pause its writers, or use \
             `tinykv-ctl backup`",
            escaped(key)
        ))))
    }

    async fn run(&self, units: Vec<Unit>) -> Result<Vec<UnitResult>, CopyError> {
        let results = self.client.run(units).await.map_err(send_failure);
        results.map_err(CopyError::Read)
    }
}

fn first_dump(key: &Bytes) -> Unit {
    Unit {
        observed: vec![key.clone()],
        ..build_unit(key, Request::Dump { offset: 0 })
    }
}
