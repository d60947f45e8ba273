//! `txn get | put | del | scan | locks | resolve | gc`: commands for transactional keys.

mod gc;
mod locks;

use std::time::Duration;

use bytes::Bytes;
use clap::Subcommand;
use serde_json::json;
use tinykv_client::walk::Direction;
use tinykv_client::{
    Scan as ScanRequest, Snapshot, Timestamp, TransactionClient, TransactionError,
};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output::{self, JsonArray};
use tinykv_console::range::{Range, key_end};
use tinykv_records::WrittenRecord;

use super::other_space::KeySpace;
use super::scan::format_line;

#[derive(Debug, clap::Args)]
pub(crate) struct Txn {
    /// Keyspace of the keys, such as DEFAULT [default: none]
    #[arg(long, value_name = "NAME", global = true)]
    keyspace: Option<String>,
    #[command(subcommand)]
    command: TxnCommand,
}

#[derive(Debug, Subcommand)]
enum TxnCommand {
    /// Read keys from one snapshot
    Get(Get),
    /// Write keys in one transaction
    Put(Put),
    /// Delete keys in one transaction
    #[command(visible_alias = "delete")]
    Del(Del),
    /// Print keys and values in order, from one snapshot
    Scan(Scan),
    /// List the locks held by transactions
    Locks(locks::Locks),
    /// Remove locks left behind by dead clients
    Resolve(locks::Resolve),
    /// Show how far back keys can be read, or protect a timestamp from garbage collection
    Gc(gc::Gc),
}

impl Txn {
    pub(crate) async fn run(self, global: &Global) -> Result<(), Failure> {
        let mut options = global.transaction_options();
        options.keyspace = self.keyspace;
        let client = TransactionClient::connect(&global.placement, options).await?;
        match self.command {
            TxnCommand::Get(get) => get.run(global, &client).await?,
            TxnCommand::Put(put) => put.run(global, &client).await?,
            TxnCommand::Del(del) => del.run(global, &client).await?,
            TxnCommand::Scan(scan) => scan.run(global, &client).await?,
            TxnCommand::Locks(locks) => locks.run(global, &client).await?,
            TxnCommand::Gc(gc) => gc.run(global, &client).await?,
            TxnCommand::Resolve(resolve) => resolve.run(global, &client).await?,
        }
        client.settle().await;
        Ok(())
    }
}

/// The flags that select the snapshot to read.
#[derive(Debug, clap::Args)]
struct SnapshotArgs {
    /// Read the keys as of this timestamp, such as a commit timestamp
    #[arg(long, value_name = "TIMESTAMP")]
    at: Option<u64>,
    /// Read the keys as they were TIME ago, such as 30s or 5m
    #[arg(long, value_name = "TIME", value_parser = parse_duration, conflicts_with = "at")]
    ago: Option<Duration>,
}

impl SnapshotArgs {
    async fn snapshot(&self, client: &TransactionClient) -> Result<Snapshot, TransactionError> {
        match (self.at, self.ago) {
            (Some(at), _) => client.snapshot_at(Timestamp(at)).await,
            (None, Some(ago)) => client.snapshot_ago(ago).await,
            (None, None) => client.snapshot().await,
        }
    }
}

#[derive(Debug, clap::Args)]
struct Get {
    /// Keys, in the format of --format
    #[arg(required = true)]
    keys: Vec<String>,
    #[command(flatten)]
    moment: SnapshotArgs,
}

impl Get {
    async fn run(self, global: &Global, client: &TransactionClient) -> Result<(), Failure> {
        let keys = parse_keys(global, &self.keys)?;
        let (wanted, first) = (keys.len(), keys[0].clone());
        let found = self.moment.snapshot(client).await?.batch_get(keys).await?;
        if found.is_empty() {
            KeySpace::Raw
                .suggest(global, first.clone(), key_end(&first))
                .await;
        }
        let is_complete = found.len() == wanted;
        let mut printer = Printer::new(global);
        found
            .iter()
            .for_each(|(key, value)| printer.print(key, value));
        printer.end();
        if is_complete {
            Ok(())
        } else {
            Err(Failure::Quiet)
        }
    }
}

#[derive(Debug, clap::Args)]
struct Put {
    /// Alternating keys and values; keys are in the format of --format, values are taken literally
    #[arg(required = true, num_args = 2.., value_names = ["KEY", "VALUE"])]
    pairs: Vec<String>,
}

impl Put {
    async fn run(self, global: &Global, client: &TransactionClient) -> Result<(), Failure> {
        let mut pairs = Vec::new();
        for pair in self.pairs.chunks(2) {
            let [key, value] = pair else {
                let missing = format!("the key {} has no value", pair.concat());
                return Err(Failure::Refused(missing));
            };
            pairs.push((global.parse_key(key)?, Bytes::from(value.clone())));
        }
        let written = client.transaction(async |transaction| {
            for (key, value) in &pairs {
                transaction.put(key.clone(), value.clone());
            }
            Ok(())
        });
        written.await?;
        global.print_result(&json!({ "written": true }), "OK");
        Ok(())
    }
}

#[derive(Debug, clap::Args)]
struct Del {
    /// Keys, in the format of --format
    #[arg(required = true)]
    keys: Vec<String>,
}

impl Del {
    /// Deletes the keys and prints how many existed.
    async fn run(self, global: &Global, client: &TransactionClient) -> Result<(), Failure> {
        let count = delete_keys(client, &parse_keys(global, &self.keys)?).await?;
        global.print_result(&json!({ "deleted": count }), &count.to_string());
        Ok(())
    }
}

/// Deletes keys in one transaction, and returns how many existed.
pub(super) async fn delete_keys(
    client: &TransactionClient,
    keys: &[Bytes],
) -> Result<u64, TransactionError> {
    let deleted = client.transaction(async |transaction| {
        let found = transaction.batch_get(keys.to_vec()).await?;
        let count = found.len() as u64;
        for (key, _) in found {
            transaction.delete(key);
        }
        Ok(count)
    });
    deleted.await
}

#[derive(Debug, clap::Args)]
struct Scan {
    #[command(flatten)]
    range: Range,
    /// Maximum number of keys
    #[arg(long, value_name = "N")]
    limit: Option<u64>,
    /// Print in descending order
    #[arg(long)]
    reverse: bool,
    #[command(flatten)]
    moment: SnapshotArgs,
}

impl Scan {
    async fn run(self, global: &Global, client: &TransactionClient) -> Result<(), Failure> {
        let (lower, upper) = self.range.bounds(global)?;
        let snapshot = self.moment.snapshot(client).await?;
        let mut empty_range = Some((lower.clone(), upper.clone()));
        let mut scan = snapshot.scan(ScanRequest {
            lower,
            upper,
            direction: if self.reverse {
                Direction::Reverse
            } else {
                Direction::Forward
            },
            limit: self.limit,
            ..ScanRequest::default()
        });
        let mut printer = Printer::new(global);
        while let Some((key, value)) = scan.next().await? {
            printer.print(&key, &value);
            empty_range = None;
        }
        if let Some((lower, upper)) = empty_range {
            KeySpace::Raw.suggest(global, lower, upper).await;
        }
        printer.end();
        Ok(())
    }
}

/// Prints pairs as `tinykv-ctl scan` does.
struct Printer<'a> {
    global: &'a Global,
    array: Option<JsonArray>,
}

impl Printer<'_> {
    fn new(global: &Global) -> Printer<'_> {
        let array = global.wants_json().then(JsonArray::default);
        Printer { global, array }
    }

    fn print(&mut self, key: &Bytes, value: &Bytes) {
        match &mut self.array {
            Some(array) => array.push(&WrittenRecord::new(key, Some(value), None)),
            None => output::print_bytes(&format_line(self.global.format, key, value, None)),
        }
    }

    fn end(self) {
        if let Some(array) = self.array {
            array.end();
        }
    }
}

fn parse_keys(global: &Global, keys: &[String]) -> Result<Vec<Bytes>, Failure> {
    keys.iter().map(|text| global.parse_key(text)).collect()
}

fn parse_duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text).map_err(|_| "give a time with its unit, like 30s or 5m".into())
}
