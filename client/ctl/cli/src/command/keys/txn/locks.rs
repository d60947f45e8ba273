//! `txn locks | resolve`.

use std::time::Duration;

use serde::Serialize;
use serde_json::json;
use tinykv_client::{HeldLock, TransactionClient, TransactionState};
use tinykv_console::failure::Failure;
use tinykv_console::global::Global;
use tinykv_console::output;
use tinykv_records::UtcTime;
use tinykv_records::text::{Format, truncate_key};

use super::parse_duration;

/// Default maximum number of locks to list.
const LIMIT: usize = 1_000;

#[derive(Debug, clap::Args)]
pub(super) struct Locks {
    /// Only locks of transactions that started at least TIME ago, such as 10s
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "0s")]
    older_than: Duration,
    /// Maximum number of locks [default: 1000, and exit code 1 if there are more]
    #[arg(long, value_name = "N")]
    limit: Option<usize>,
}

#[derive(Debug, clap::Args)]
pub(super) struct Resolve {
    /// Only locks of transactions that started at least TIME ago, such as 10s
    #[arg(long, value_name = "TIME", value_parser = parse_duration, default_value = "0s")]
    older_than: Duration,
}

/// A row of `txn locks`.
#[derive(Debug, Serialize)]
struct LockRow {
    key: String,
    primary: String,
    /// The start timestamp, which identifies the transaction.
    start: u64,
    began: String,
    age_ms: u64,
    life_ms: u64,
    state: String,
}

impl LockRow {
    fn new(format: Format, lock: &HeldLock) -> LockRow {
        let text = |bytes: &[u8]| String::from_utf8_lossy_owned(format.print(bytes));
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        LockRow {
            key: text(&lock.key),
            primary: text(&lock.primary),
            start: lock.start.0,
            began: UtcTime::new(lock.start.unix_ms()).to_string(),
            age_ms: ms(lock.age),
            life_ms: ms(lock.life),
            state: match lock.state {
                TransactionState::Open => "open".to_owned(),
                TransactionState::Committed(at) => format!("committed at {at}"),
                TransactionState::RolledBack => "rolled back".to_owned(),
                _ => "unknown".to_owned(),
            },
        }
    }
}

impl Locks {
    pub(super) async fn run(
        self,
        global: &Global,
        client: &TransactionClient,
    ) -> Result<(), Failure> {
        let mut locks = client
            .locks(self.older_than, self.limit.unwrap_or(LIMIT + 1))
            .await?;
        let is_cut = self.limit.is_none() && locks.len() > LIMIT;
        locks.truncate(self.limit.unwrap_or(LIMIT));
        let printed = locks.iter().map(|lock| LockRow::new(global.format, lock));
        let printed: Vec<LockRow> = printed.collect();
        let header = [
            "key",
            "primary",
            "transaction",
            "began",
            "age",
            "life",
            "state",
        ];
        output::list(global.output(), &printed, &header, |lock| {
            let seconds = |ms: u64| format!("{:.1} s", ms as f64 / 1e3);
            vec![
                truncate_key(&lock.key),
                truncate_key(&lock.primary),
                lock.start.to_string(),
                lock.began.clone(),
                seconds(lock.age_ms),
                seconds(lock.life_ms),
                lock.state.clone(),
            ]
        });
        if is_cut {
            return Err(Failure::Refused(format!(
                "there are more than {LIMIT} locks; choose their number with --limit"
            )));
        }
        Ok(())
    }
}

impl Resolve {
    /// Resolves locks and prints how many were removed.
    pub(super) async fn run(
        self,
        global: &Global,
        client: &TransactionClient,
    ) -> Result<(), Failure> {
        let resolved = client.resolve_locks(self.older_than).await?;
        global.print_result(&json!({ "resolved": resolved }), &resolved.to_string());
        Ok(())
    }
}
