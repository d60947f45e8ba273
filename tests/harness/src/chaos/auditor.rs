//! Follows the feed of the tellers' transactions, and checks that the balances committed up to each
//! resolved timestamp add up to zero (W5). The watcher is often replaced by one that resumes from
//! its position (W3).

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::time::Duration;

use serde::Serialize;
use tinykv_client::watch::{Change, ChangeKind, Watch, WatchError, Watcher};
use tinykv_client::{Bytes, Scan, Timestamp, TransactionClient};
use tinykv_env::Prng;
use tinykv_isolation::history::balance;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::load::PREFIX;
use super::tellers::{ACCOUNT_SUFFIX, connect};
use crate::Placements;

const RESOLVED_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of a call, and for catching up after the last fault.
const LIMIT: Duration = Duration::from_mins(1);
/// The watcher is replaced after one in this many batches.
const RESUME_ONE_IN: u64 = 50;

type Failure = Box<dyn Error + Send + Sync>;

/// The counts of an audit that passed.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct AuditReport {
    /// Number of changes, each received once.
    pub changes: u64,
    /// Number of times that the watcher resumed from its position.
    pub resumes: u64,
    /// Number of resolved timestamps at which the sum was checked.
    pub resolved: u64,
    /// Number of those timestamps that covered new transfers.
    pub resolved_with_transfers: u64,
}

/// The task that follows the feed. Dropping it aborts the task.
pub(super) struct Auditor {
    client: TransactionClient,
    /// The task ends once it has resolved this timestamp.
    end: watch::Sender<Timestamp>,
    task: JoinSet<Result<Audit, Failure>>,
}

#[derive(Default)]
struct Audit {
    /// The highest resolved timestamp.
    resolved: Timestamp,
    /// The values as of `resolved`.
    values: BTreeMap<Bytes, Bytes>,
    /// The commit timestamps, keys and values of later changes, in the order of their arrival.
    pending: Vec<(Timestamp, Bytes, Bytes)>,
    /// All pairs that were received. Each value names its transaction, so no pair is written twice.
    puts: BTreeSet<(Bytes, Bytes)>,
    report: AuditReport,
}

impl Auditor {
    /// Opens the feed. No transaction may run until then.
    pub(super) async fn start(placements: &Placements, random: Prng) -> Result<Auditor, Failure> {
        let client = connect(placements, LIMIT).await?;
        let snapshot = client.snapshot().await?;
        let values = snapshot.scan(Scan::prefix(PREFIX)).collect().await?;
        let audit = Audit {
            values: BTreeMap::from_iter(values),
            ..Audit::default()
        };
        let keys = Watch::prefix(PREFIX).resolved_every(RESOLVED_INTERVAL);
        let watcher = client.watch(keys).await?;
        let (end, ending) = watch::channel(Timestamp(u64::MAX));
        let mut task = JoinSet::new();
        task.spawn(follow(client.clone(), watcher, audit, ending, random));
        Ok(Auditor { client, end, task })
    }

    /// Waits until the present is resolved, and compares the values with a snapshot.
    pub(super) async fn stop(mut self) -> Result<AuditReport, Failure> {
        self.end.send_replace(self.client.now().await?);
        let ended = timeout(LIMIT, self.task.join_next()).await;
        let ended = ended.map_err(|_| format!("the present was not resolved within {LIMIT:?}"))?;
        let audit = ended.expect("there is one task")??;
        let snapshot = self.client.snapshot_at(audit.resolved).await?;
        let stored = snapshot.scan(Scan::prefix(PREFIX)).collect().await?;
        let (stored, copied) = (
            BTreeSet::from_iter(stored),
            BTreeSet::from_iter(audit.values),
        );
        if let Some(pair) = stored.symmetric_difference(&copied).next() {
            return Err(format!("W1: the feed and a snapshot differ in {pair:?}").into());
        }
        match audit.report.resolved_with_transfers {
            0 => Err(format!("the audit checked nothing: {:?}", audit.report).into()),
            _ => Ok(audit.report),
        }
    }
}

async fn follow(
    client: TransactionClient,
    mut watcher: Watcher,
    mut audit: Audit,
    end: watch::Receiver<Timestamp>,
    mut random: Prng,
) -> Result<Audit, Failure> {
    while audit.resolved < *end.borrow() {
        let batch = watcher.next().await?;
        for change in batch.changes {
            audit.on_change(change)?;
        }
        if let Some(resolved) = batch.resolved {
            audit.on_resolved(resolved)?;
        }
        if random.chance(RESUME_ONE_IN) {
            let position = watcher.position().to_string().parse()?;
            watcher = match client.resume(&position).await {
                // The old watcher continues during an outage.
                Err(WatchError::Failed(_)) => continue,
                resumed => resumed?,
            };
            audit.report.resumes += 1;
        }
    }
    Ok(audit)
}

impl Audit {
    fn on_change(&mut self, change: Change) -> Result<(), String> {
        let (ChangeKind::Put { value, .. }, Some(commit)) = (&change.kind, change.commit) else {
            return Err(format!("W1: no teller made {change:?}"));
        };
        if commit <= self.resolved {
            return Err(format!("W5: {change:?} follows {:?}", self.resolved));
        }
        if !self.puts.insert((change.key.clone(), value.clone())) {
            return Err(format!("W2: {change:?} was received twice"));
        }
        self.pending.push((commit, change.key, value.clone()));
        self.report.changes += 1;
        Ok(())
    }

    fn on_resolved(&mut self, resolved: Timestamp) -> Result<(), String> {
        self.resolved = self.resolved.max(resolved);
        let is_account = |key: &Bytes| key.ends_with(ACCOUNT_SUFFIX.as_bytes());
        let mut has_transfers = false;
        for (_, key, value) in self.pending.extract_if(.., |put| put.0 <= resolved) {
            has_transfers |= is_account(&key);
            self.values.insert(key, value);
        }
        self.report.resolved += 1;
        self.report.resolved_with_transfers += u64::from(has_transfers);
        let accounts = self.values.iter().filter(|(key, _)| is_account(key));
        let balances = accounts.map(|(_, value)| balance(&String::from_utf8_lossy(value)));
        match balances.sum::<Option<i64>>() {
            Some(0) => Ok(()),
            sum => Err(format!("W5: the sum at {resolved:?} is {sum:?}")),
        }
    }
}
