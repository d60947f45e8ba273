//! `scan`, and the reading of ranges that `get --prefix` shares with it.

use bytes::Bytes;
use tinykv_client::walk::Direction;
use tinykv_client::{Error, RawClient, Reason, Scan as ScanRequest, ScanStream};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, JsonArray};
use tinykv_console::range::Range;
use tinykv_records::text::{Format, escaped};
use tinykv_records::{UtcTime, WrittenRecord, write_expiry_cell, write_line};

use super::data::Replica;
use super::other_space::KeySpace;

#[derive(Debug, clap::Args)]
#[command(after_help = "\
A key that expires has a third column or field, expires_at, as in an export. Redis's collections are \
printed only with --keys-only; otherwise a range that has one ends with exit code 1.")]
pub(crate) struct Scan {
    #[command(flatten)]
    range: Range,
    /// Maximum number of keys
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Print in descending order
    #[arg(long)]
    reverse: bool,
    /// Print keys only
    #[arg(long)]
    keys_only: bool,
    /// Accept an empty result even if the range has transactional keys
    #[arg(long)]
    raw: bool,
    #[command(flatten)]
    replica: Replica,
}

/// The first collection in the range of a scan. A scan with values leaves collections out.
#[must_use]
pub(super) struct Omitted(Option<Bytes>);

/// A scan of keys that follows a scan with values, to find a collection that the latter has left out.
struct CollectionSearch<'a> {
    client: &'a RawClient,
    keys: ScanStream,
    direction: Direction,
    /// The key that was read last, if the scan with values has not reached it.
    ahead: Option<Bytes>,
    /// The first collection. The search ends there.
    found: Option<Bytes>,
}

impl Scan {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let (lower, upper) = self.range.bounds(global)?;
        let request = ScanRequest {
            lower,
            upper,
            direction: if self.reverse {
                Direction::Reverse
            } else {
                Direction::Forward
            },
            keys_only: self.keys_only,
            limit: self.limit,
        };
        let mut array = JsonArray::default();
        let mut empty_range = Some((request.lower.clone(), request.upper.clone()));
        let print = |key: &Bytes, value: &Bytes, expires_at| {
            empty_range = None;
            if global.wants_json() {
                let value = (!self.keys_only).then_some(&value[..]);
                array.push(&WrittenRecord::new(key, value, expires_at));
            } else if self.keys_only {
                output::print_bytes(&global.format.print(key));
            } else {
                output::print_bytes(&format_line(global.format, key, value, expires_at));
            }
        };
        let omitted = for_each(&self.replica.connect(global), request, print).await?;
        if global.wants_json() {
            array.end();
        }
        if let Some((lower, upper)) = empty_range
            && !self.raw
            && let Some(hint) = KeySpace::Transactional.hint(global, lower, upper).await
        {
            return Err(Failure::Refused(hint));
        }
        omitted.check()
    }
}

/// Passes each key of a scan to `print`, with its value and its expiry unless the scan is of keys only.
pub(super) async fn for_each(
    client: &RawClient,
    request: ScanRequest,
    mut print: impl FnMut(&Bytes, &Bytes, Option<UtcTime>),
) -> Result<Omitted, Failure> {
    if request.keys_only {
        let mut scan = client.scan(request);
        while let Some((key, value)) = scan.next().await? {
            print(&key, &value, None);
        }
        return Ok(Omitted(None));
    }
    let mut search = CollectionSearch::new(client, &request);
    let mut scan = client.scan_with_expiry(request.clone());
    let mut printed = 0;
    while let Some(page) = scan.next_page().await? {
        let now = UtcTime::now();
        for (key, value, left) in page {
            search.advance_to(Some(&key)).await?;
            print(&key, &value, left.map(|it| now.plus(it)));
            printed += 1;
        }
    }
    if request.limit != Some(printed) {
        search.advance_to(None).await?;
    }
    Ok(Omitted(search.found))
}

impl Omitted {
    /// Fails if the scan has left out a collection.
    pub(super) fn check(self) -> Result<(), Failure> {
        self.0.map_or(Ok(()), |key| {
            Err(Failure::Refused(format!(
                "Redis collections are not shown, such as {}; --keys-only lists them, and `export --records \
                 jsonl` prints their contents",
                escaped(&key)
            )))
        })
    }
}

impl CollectionSearch<'_> {
    fn new<'a>(client: &'a RawClient, request: &ScanRequest) -> CollectionSearch<'a> {
        CollectionSearch {
            client,
            keys: client.scan(ScanRequest {
                keys_only: true,
                limit: None,
                ..request.clone()
            }),
            direction: request.direction,
            ahead: None,
            found: None,
        }
    }

    /// Examines the keys before the next string of the scan with values, or all remaining keys.
    async fn advance_to(&mut self, string: Option<&Bytes>) -> Result<(), Error> {
        while self.found.is_none() {
            let key = match self.ahead.take() {
                Some(key) => key,
                None => match self.keys.next().await? {
                    Some((key, _)) => key,
                    None => return Ok(()),
                },
            };
            let is_before = string.is_none_or(|string| match self.direction {
                Direction::Forward => key < *string,
                Direction::Reverse => key > *string,
            });
            if !is_before {
                self.ahead = Some(key).filter(|key| Some(key) != string);
                return Ok(());
            }
            // A string that was written or deleted between the two scans also appears in only one.
            match self.client.get(key.clone()).await {
                Ok(_) => {}
                Err(Error::DefinitelyNot {
                    reason: Reason::Refused { .. },
                    ..
                }) => self.found = Some(key),
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

/// Formats one line of `scan` output. In the escaped format, this is a TSV line that `import` can
/// read.
pub(super) fn format_line(
    format: Format,
    key: &[u8],
    value: &[u8],
    expires_at: Option<UtcTime>,
) -> Vec<u8> {
    let mut line = Vec::new();
    if matches!(format, Format::Escaped) {
        write_line(&mut line, key, value);
    } else {
        line.extend(format.print(key));
        line.push(b'\t');
        line.extend(format.print(value));
    }
    if let Some(time) = expires_at {
        write_expiry_cell(&mut line, time);
    }
    line
}
