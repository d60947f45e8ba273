//! `put get del count cas`.

use std::collections::BTreeSet;
use std::io::Read;
use std::time::Duration;

use bytes::Bytes;
use serde_json::json;
use tinykv_client::{Condition, PutOptions, RawClient, ReadFrom, Scan as ScanRequest, SwapExpiry};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::key_kind::KeyKind;
use tinykv_console::output::{self, JsonArray};
use tinykv_console::range::{Range, key_end, prefix_end};
use tinykv_keys::VALUE_BYTES_MAX;
use tinykv_records::WrittenRecord;
use tinykv_records::text::{Format, escaped};

use super::other_space::KeySpace;
use super::{scan, txn};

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
pub(super) struct Replica {
    /// Read from the nearest replica instead of the leader
    #[arg(long)]
    nearest: bool,
    /// Accept data that is this many seconds old; implies --nearest
    #[arg(long, value_name = "SECONDS", value_parser = tinykv_console::global::seconds)]
    max_staleness: Option<Duration>,
}

impl Replica {
    pub(super) fn connect(&self, global: &Global) -> RawClient {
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
        let mut completeness = Ok(());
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
            if self.count_only {
                let no_choice = KeyKind::default();
                let checked = no_choice.require_choice(global, &request.lower, &request.upper);
                let advice = "`tinykv-ctl count --prefix` has these flags";
                checked.await.map_err(|it| it.with_line(advice))?;
            }
            let omitted =
                scan::for_each(&client, request, |key, value, _| print(key, value)).await?;
            completeness = completeness.and(omitted.check());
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
        completeness?;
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
    #[command(flatten)]
    kind: KeyKind,
}

impl Del {
    /// Deletes the keys and prints how many existed.
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let count = match &self.prefix {
            None => self.delete_keys(global).await?,
            Some(behind) => {
                // Users of etcdctl put the key before the flag.
                let (([prefix], []) | ([], [prefix])) = (&behind[..], &self.keys[..]) else {
                    return Err(Failure::Refused(
                        "--prefix takes exactly one key".to_owned(),
                    ));
                };
                self.delete_prefix(global, global.parse_key(prefix)?)
                    .await?
            }
        };
        global.print_result(&json!({ "deleted": count }), &count.to_string());
        Ok(())
    }

    async fn delete_keys(&self, global: &Global) -> Result<u64, Failure> {
        let keys = global.parse_keys(&self.keys)?;
        if !self.kind.txn {
            return self.delete_raw_keys(global, keys).await;
        }
        let client = self.kind.connect(global).await?;
        if self.dry_run {
            return Ok(client.snapshot().await?.batch_get(keys).await?.len() as u64);
        }
        let count = txn::delete_keys(&client, &keys).await?;
        client.settle().await;
        Ok(count)
    }

    /// Without `--raw`, fails if it has missed a key and one of the keys is transactional.
    async fn delete_raw_keys(&self, global: &Global, keys: Vec<Bytes>) -> Result<u64, Failure> {
        let client = global.raw_client();
        let count = if self.dry_run {
            count_existing(&client, keys.clone()).await?
        } else {
            client.remove(keys.clone()).await?
        };
        if self.kind.raw || count == keys.len() as u64 {
            return Ok(count);
        }
        let snapshot = self.kind.connect(global).await?.snapshot().await?;
        match snapshot.batch_get(keys).await?.first() {
            None => Ok(count),
            Some((key, _)) => Err(Failure::Refused(format!(
                "{} is a transactional key, which only --txn deletes; --raw ignores it. Raw keys found: {count}",
                escaped(key)
            ))),
        }
    }

    /// Raw keys are counted just before their deletion.
    async fn delete_prefix(&self, global: &Global, lower: Bytes) -> Result<u64, Failure> {
        let upper = prefix_end(&lower);
        self.kind.require_choice(global, &lower, &upper).await?;
        if self.dry_run {
            return count_range(global, &self.kind, lower, upper).await;
        }
        if self.kind.txn {
            let client = self.kind.connect(global).await?;
            let deleted = client.delete_range(lower, upper).await;
            client.settle().await;
            let advice = "some of the keys may be deleted; run the command again";
            return deleted.map_err(|it| Failure::from(it).with_line(advice));
        }
        let client = global.raw_client();
        let count = client.count(lower.clone(), upper.clone()).await?;
        client.delete_range(lower, upper).await?;
        Ok(count)
    }
}

#[derive(Debug, clap::Args)]
pub(crate) struct Count {
    #[command(flatten)]
    range: Range,
    #[command(flatten)]
    kind: KeyKind,
}

impl Count {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let (lower, upper) = self.range.bounds(global)?;
        self.kind.require_choice(global, &lower, &upper).await?;
        let count = count_range(global, &self.kind, lower, upper).await?;
        global.print_result(&json!({ "count": count }), &count.to_string());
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

/// Counts the keys of the chosen kind in a range.
async fn count_range(
    global: &Global,
    kind: &KeyKind,
    lower: Bytes,
    upper: Bytes,
) -> Result<u64, Failure> {
    if kind.txn {
        let snapshot = kind.connect(global).await?.snapshot().await?;
        Ok(snapshot.count(lower, upper).await?)
    } else {
        Ok(global.raw_client().count(lower, upper).await?)
    }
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
        .take(VALUE_BYTES_MAX as u64 + 1)
        .read_to_end(&mut value)
        .map_err(|error| Failure::Refused(format!("standard input: {error}")))?;
    if value.len() > VALUE_BYTES_MAX {
        return Err(Failure::Refused(format!(
            "standard input has more than {VALUE_BYTES_MAX} bytes, the most that a value may have"
        )));
    }
    Ok(Bytes::from(value))
}
