//! `put get del scan count checksum cas`.

use std::collections::BTreeSet;
use std::io::Read;
use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use tinykv_client::walk::Direction;
use tinykv_client::{Condition, PutOptions, RawClient, ReadFrom, Scan as ScanRequest, SwapExpiry};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, JsonArray};
use tinykv_console::range::{Range, key_end, prefix_end};
use tinykv_records::text::Format;
use tinykv_records::{WrittenRecord, write_line};

use super::other_space::KeySpace;

#[derive(Debug, clap::Args)]
pub(crate) struct Put {
    /// Key, in the format of --format
    key: String,
    /// Value, taken literally [default: standard input]
    value: Option<String>,
    /// Time to live, in seconds or with a unit, such as 10m
    #[arg(long, value_name = "SECONDS", value_parser = tinykv_console::global::seconds)]
    ttl: Option<Duration>,
    /// Write only if the key does not exist
    #[arg(long)]
    if_absent: bool,
}

impl Put {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let key = global.parse_key(&self.key)?;
        let value = match self.value {
            Some(value) => Bytes::from(value),
            None => read_stdin()?,
        };
        let client = global.raw_client();
        let written = match (self.if_absent, self.ttl) {
            (false, None) => client.put(key, value).await.map(|()| true),
            (false, Some(ttl)) => client.put_with_ttl(key, value, ttl).await.map(|()| true),
            (true, ttl) => {
                let options = PutOptions {
                    condition: Condition::IfAbsent,
                    ttl,
                    keep_expiry: false,
                };
                client.put_if(key, value, options).await
            }
        };
        if !written? {
            return Err(Failure::Refused(format!(
                "not written: {} exists",
                self.key
            )));
        }
        global.print_result(&json!({ "written": true }), "OK");
        Ok(())
    }
}

/// The replica that serves a read.
#[derive(Debug, clap::Args)]
struct Replica {
    /// Read from the nearest replica instead of the leader
    #[arg(long)]
    nearest: bool,
    /// Accept data that is this many seconds old; implies --nearest
    #[arg(long, value_name = "SECONDS", value_parser = tinykv_console::global::seconds)]
    max_staleness: Option<Duration>,
}

impl Replica {
    fn connect(&self, global: &Global) -> RawClient {
        global.raw_client().reading_from(match self.max_staleness {
            Some(bound) => ReadFrom::NearestWithin(bound),
            None if self.nearest => ReadFrom::Nearest,
            None => ReadFrom::Leader,
        })
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Get {
    /// Keys, in the format of --format
    #[arg(required = true)]
    keys: Vec<String>,
    /// Print all keys with this prefix
    #[arg(long)]
    prefix: bool,
    /// Maximum number of keys, with --prefix
    #[arg(long, value_name = "N", requires = "prefix")]
    limit: Option<u64>,
    /// Print keys only
    #[arg(long, conflicts_with = "print_value_only")]
    keys_only: bool,
    /// Print values only
    #[arg(long)]
    print_value_only: bool,
    /// Print the number of keys only
    #[arg(long, conflicts_with_all = ["keys_only", "print_value_only"])]
    count_only: bool,
    #[command(flatten)]
    replica: Replica,
}

impl Get {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let keys = global.parse_keys(&self.keys)?;
        let client = self.replica.connect(global);
        let mut found = 0u64;
        let mut missing = 0u64;
        let mut array = JsonArray::default();
        let in_json = global.wants_json();
        let mut print = |key: &Bytes, value: &Bytes| {
            found += 1;
            if self.count_only {
                return;
            }
            if in_json {
                let value = (!self.keys_only).then_some(&value[..]);
                array.push(&WrittenRecord::new(key, value, None));
                return;
            }
            if !self.print_value_only {
                output::print_bytes(&global.format.print(key));
            }
            if !self.keys_only {
                output::print_bytes(&value_text(global.format, value));
            }
        };
        let first = keys[0].clone();
        for key in keys {
            if !self.prefix {
                let value = if self.keys_only || self.count_only {
                    exists(&client, &key).await?.then(Bytes::new)
                } else {
                    client.get(key.clone()).await?
                };
                match value {
                    Some(value) => print(&key, &value),
                    None => missing += 1,
                }
                continue;
            }
            let request = ScanRequest {
                upper: prefix_end(&key),
                lower: key,
                keys_only: self.keys_only || self.count_only,
                limit: self.limit,
                ..ScanRequest::default()
            };
            scan_each(&client, request, &mut print).await?;
        }
        if self.count_only {
            global.print_result(&json!({ "count": found }), &found.to_string());
        } else if in_json {
            array.end();
        }
        if found == 0 {
            let upper = if self.prefix {
                prefix_end(&first)
            } else {
                key_end(&first)
            };
            KeySpace::Transactional.suggest(global, first, upper).await;
        }
        if missing > 0 || (found == 0 && !self.count_only) {
            return Err(Failure::Quiet);
        }
        Ok(())
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Del {
    /// Keys, in the format of --format
    #[arg(required_unless_present = "prefix")]
    keys: Vec<String>,
    /// Delete all keys with this prefix (an empty prefix: all keys); needs --yes
    #[arg(long, requires = "sure", value_name = "KEY", num_args = 0..=1)]
    prefix: Option<Vec<String>>,
    /// Confirm the deletion
    #[arg(long, group = "sure")]
    yes: bool,
    /// Only count the keys
    #[arg(long, group = "sure")]
    dry_run: bool,
}

impl Del {
    /// Deletes the keys and prints how many existed. With `--prefix`, the keys are counted just
    /// before the deletion.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        if let Some(behind) = &self.prefix {
            // Users of etcdctl put the key before the flag.
            let (([prefix], []) | ([], [prefix])) = (&behind[..], &self.keys[..]) else {
                return Err(Failure::Refused(
                    "--prefix takes exactly one key".to_owned(),
                ));
            };
            let lower = global.parse_key(prefix)?;
            let upper = prefix_end(&lower);
            let client = global.raw_client();
            let count = client.count(lower.clone(), upper.clone()).await?;
            if !self.dry_run {
                client.delete_range(lower, upper).await?;
            }
            global.print_result(&json!({ "deleted": count }), &count.to_string());
            return Ok(());
        }
        let keys = global.parse_keys(&self.keys)?;
        let client = global.raw_client();
        let count = if self.dry_run {
            count_existing(&client, keys).await?
        } else {
            client.remove(keys).await?
        };
        global.print_result(&json!({ "deleted": count }), &count.to_string());
        Ok(())
    }
}

#[derive(Debug, clap::Args)]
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
    #[command(flatten)]
    replica: Replica,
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
        let print = |key: &Bytes, value: &Bytes| {
            empty_range = None;
            let value = (!self.keys_only).then_some(&value[..]);
            if global.wants_json() {
                array.push(&WrittenRecord::new(key, value, None));
            } else {
                output::print_bytes(&format_scan_line(global.format, key, value));
            }
        };
        scan_each(&self.replica.connect(global), request, print).await?;
        if let Some((lower, upper)) = empty_range {
            KeySpace::Transactional.suggest(global, lower, upper).await;
        }
        if global.wants_json() {
            array.end();
        }
        Ok(())
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Count {
    #[command(flatten)]
    range: Range,
}

impl Count {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let (lower, upper) = self.range.bounds(global)?;
        let count = global.raw_client().count(lower, upper).await?;
        global.print_result(&json!({ "count": count }), &count.to_string());
        Ok(())
    }
}

#[derive(Debug, clap::Args)]
#[command(after_help = "\
Two ranges with the same keys and values have the same checksum, whatever their regions. Redis's \
collections are left out.")]
pub(crate) struct Checksum {
    #[command(flatten)]
    range: Range,
}

/// The output of `checksum`.
#[derive(Debug, Serialize)]
struct ChecksumOutput {
    /// Sixteen hexadecimal digits.
    crc64_xor: String,
    keys: u64,
    bytes: u64,
}

impl Checksum {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let (lower, upper) = self.range.bounds(global)?;
        let sum = global.raw_client().checksum(lower, upper).await?;
        let sum = ChecksumOutput {
            crc64_xor: format!("{:016x}", sum.crc64_xor),
            keys: sum.keys,
            bytes: sum.bytes,
        };
        let size = output::format_size(sum.bytes);
        let sentence = format!("{} over {} keys, {size}", sum.crc64_xor, sum.keys);
        global.show(&sum, &sentence);
        Ok(())
    }
}

#[derive(Debug, clap::Args)]
#[command(
    after_help = "A successful swap removes the key's expiry, unless --keep-ttl or --ttl is given."
)]
pub(crate) struct Cas {
    /// Key, in the format of --format
    key: String,
    /// Expected value; with --absent, the new value
    #[arg(value_name = "EXPECTED")]
    expected: String,
    /// New value
    #[arg(required_unless_present = "absent")]
    new: Option<String>,
    /// Write only if the key does not exist; give the new value only
    #[arg(long, conflicts_with = "new")]
    absent: bool,
    /// New time to live, in seconds or with a unit, such as 10m
    #[arg(long, value_name = "SECONDS", value_parser = tinykv_console::global::seconds)]
    ttl: Option<Duration>,
    /// Keep the key's expiry
    #[arg(long, conflicts_with = "ttl")]
    keep_ttl: bool,
}

impl Cas {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let key = global.parse_key(&self.key)?;
        let (expected, new) = match self.new {
            Some(new) => (Some(Bytes::from(self.expected)), new),
            None => (None, self.expected),
        };
        let (client, kept) = (
            global.raw_client(),
            self.keep_ttl.then_some(SwapExpiry::Keep),
        );
        let swap = match self.ttl.map(SwapExpiry::In).or(kept) {
            Some(expiry) => {
                client
                    .compare_and_swap_with(key, expected, new, expiry)
                    .await?
            }
            None => client.compare_and_swap(key, expected, new).await?,
        };
        if swap.swapped {
            global.print_result(&json!({ "swapped": true }), "OK");
            return Ok(());
        }
        Err(Failure::Refused(match swap.previous {
            None => format!("not swapped: {} does not exist", self.key),
            Some(previous) => format!(
                "not swapped: {} holds {}",
                self.key,
                String::from_utf8_lossy(&value_text(global.format, &previous))
            ),
        }))
    }
}

/// Passes each pair of a scan to `print`. Adds a note if the scan has left out collections.
async fn scan_each(
    client: &RawClient,
    request: ScanRequest,
    mut print: impl FnMut(&Bytes, &Bytes),
) -> Result<(), Failure> {
    let (mut scan, mut printed) = (client.scan(request.clone()), 0);
    while let Some((key, value)) = scan.next().await? {
        print(&key, &value);
        printed += 1;
    }
    if !request.keys_only
        && request.limit != Some(printed)
        && let Ok(all) = client.count(request.lower, request.upper).await
        && all > printed
    {
        output::print_note(&format!(
            "keys not shown, because they are Redis collections or were just written: {}; --keys-only lists \
             them, and `export --records jsonl` prints their contents",
            all - printed
        ));
    }
    Ok(())
}

/// Returns whether a key holds a string or a collection.
async fn exists(client: &RawClient, key: &Bytes) -> Result<bool, Failure> {
    tinykv_keys::check_key(key).map_err(|error| Failure::Refused(error.to_string()))?;
    Ok(client.count(key.clone(), key_end(key)).await? > 0)
}

async fn count_existing(client: &RawClient, keys: Vec<Bytes>) -> Result<u64, Failure> {
    let mut count = 0;
    for key in BTreeSet::from_iter(keys) {
        count += u64::from(exists(client, &key).await?);
    }
    Ok(count)
}

/// Formats one line of `scan` output. In the escaped format, this is a TSV line that `import` can
/// read.
pub(crate) fn format_scan_line(format: Format, key: &[u8], value: Option<&[u8]>) -> Vec<u8> {
    let mut line = Vec::new();
    match (format, value) {
        (Format::Escaped, Some(value)) => write_line(&mut line, key, value),
        (format, value) => {
            line.extend(format.print(key));
            if let Some(value) = value {
                line.push(b'\t');
                line.extend(format.print(value));
            }
        }
    }
    line
}

/// Formats a value for printing: unchanged, unless the format is hexadecimal.
pub(crate) fn value_text(format: Format, value: &[u8]) -> Vec<u8> {
    match format {
        Format::Escaped | Format::Raw => value.to_vec(),
        Format::Hex => format.print(value),
    }
}

fn read_stdin() -> Result<Bytes, Failure> {
    let mut value = Vec::new();
    std::io::stdin()
        .read_to_end(&mut value)
        .map_err(|error| Failure::Refused(format!("standard input: {error}")))?;
    Ok(Bytes::from(value))
}
