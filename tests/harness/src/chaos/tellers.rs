//! Runs the simulator's transaction jobs through the Rust client under chaos, and verifies them
//! with the same two checkers.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::{
    LeaderCalls, Options, TransactionClient, TransactionError, TransactionOptions,
};
use tinykv_env::Prng;
use tinykv_isolation::history::{Action, History, Transaction, TransactionStatus, Write};
use tinykv_isolation::jobs::{Job, list};
use tinykv_proto::kvrpcpb::CheckTxnStatusRequest;
use tinykv_store::context::platform::{RegionAnswer, RegionCall};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use super::load::PARTS;
use crate::Placements;

/// The end of every account's key.
pub(super) const ACCOUNT_SUFFIX: &str = "~account";
const TELLERS: u64 = 4;
/// Call timeouts during fault injection and during the final audit, respectively.
pub(super) const DEADLINE: Duration = Duration::from_secs(3);
pub(super) const AUDIT_DEADLINE: Duration = Duration::from_mins(1);

/// The running transaction clients. Dropping this value aborts them.
pub(super) struct Tellers {
    bank: Arc<Bank>,
    tasks: JoinSet<()>,
}

struct Bank {
    history: History,
    /// One account key in each part of the key space.
    accounts: Vec<String>,
    opened: Instant,
    is_closing: AtomicBool,
    committed: AtomicU64,
}

impl Tellers {
    /// Starts the clients on new accounts, which are named after `round`.
    pub(super) async fn start(
        placements: &Placements,
        round: u64,
        random: &mut Prng,
    ) -> Result<Tellers, String> {
        let bank = Arc::new(Bank {
            history: History::default(),
            accounts: (0..PARTS)
                .map(|part| format!("c{part}~{round}{ACCOUNT_SUFFIX}"))
                .collect(),
            opened: Instant::now(),
            is_closing: AtomicBool::new(false),
            committed: AtomicU64::new(0),
        });
        let mut tasks = JoinSet::new();
        for _ in 0..TELLERS {
            let client = connect(placements, DEADLINE).await?;
            let (bank, mut random) = (Arc::clone(&bank), random.fork());
            tasks.spawn(async move {
                while !bank.is_closing.load(Ordering::Relaxed) {
                    let _failures_are_in_the_history = if random.chance(30) {
                        bank.read_snapshot_twice(&client, &mut random).await
                    } else {
                        Box::pin(bank.transact(&client, &mut random)).await
                    };
                    sleep(Duration::from_millis(random.below(80))).await;
                }
            });
        }
        Ok(Tellers { bank, tasks })
    }

    /// Stops the clients, resolves the outcome of every open transaction, and checks the history.
    /// Returns the number of acknowledged commits.
    pub(super) async fn stop(self, placements: &Placements) -> Result<u64, String> {
        let Tellers { bank, tasks } = self;
        bank.is_closing.store(true, Ordering::Relaxed);
        tasks.join_all().await;
        let leaders = LeaderCalls::new(placements, placements.credentials());
        while let Some((number, transaction)) = bank.history.find_undecided() {
            let primary = Bytes::from(transaction.writes[0].key.clone());
            let call = RegionCall::CheckTxnStatus(CheckTxnStatusRequest {
                primary_key: primary.clone(),
                lock_ts: transaction.start,
                current_ts: u64::MAX,
                rollback_if_not_exist: true,
                ..CheckTxnStatusRequest::default()
            });
            let fate = match leaders.call(primary, call, AUDIT_DEADLINE).await {
                Some(RegionAnswer::CheckTxnStatus(it)) if it.error.is_none() && !it.forgotten => {
                    match it.commit_version {
                        0 => TransactionStatus::RolledBack,
                        commit => TransactionStatus::Committed(commit),
                    }
                }
                other => return Err(format!("T3: {transaction:?} is answered by {other:?}")),
            };
            bank.history.record_outcome(number, fate, None);
        }
        let audit = bank
            .audit(&connect(placements, AUDIT_DEADLINE).await?)
            .await;
        audit.map_err(|error| format!("the last reads failed: {error}"))?;
        bank.history.check()?;
        Ok(bank.committed.load(Ordering::Relaxed))
    }
}

impl Bank {
    async fn transact(
        &self,
        client: &TransactionClient,
        random: &mut Prng,
    ) -> Result<(), TransactionError> {
        let begun = self.opened.elapsed();
        let job = Job::generate(random, begun, &self.accounts);
        let is_pessimistic = job.is_pessimistic || random.chance(3) && !job.is_blind;
        let open = if is_pessimistic {
            client.begin_pessimistic().await?
        } else {
            client.begin().await?
        };
        let start = open.timestamp().0;
        let (mut found, mut writes) = (Vec::new(), Vec::new());
        for (index, key) in job.keys.iter().enumerate() {
            let (before, seen) = match is_pessimistic {
                true => {
                    let before = text(open.get_for_update(key.clone()).await?);
                    // A snapshot read gives this moment a timestamp, which the commit timestamp
                    // must exceed.
                    let reader = client.snapshot().await?;
                    let seen = reader.timestamp().0;
                    self.record_read(key, seen, reader.get(key.clone()).await?);
                    (before, seen)
                }
                false if job.is_blind => (None, start),
                false => (
                    self.record_read(key, start, open.get(key.clone()).await?),
                    start,
                ),
            };
            let action = job.action(index, before.as_deref(), start);
            if let Some(action) = action.or(is_pessimistic.then_some(Action::Lock)) {
                match action.clone() {
                    Action::Put(value) => open.put(key.clone(), value),
                    Action::Insert(value) => open.insert(key.clone(), value),
                    Action::Lock => open.lock(vec![key.clone().into()]).await?,
                }
                writes.push(Write {
                    key: key.clone(),
                    action,
                    read_ts: seen,
                });
            }
            found.push((key.clone(), before));
            sleep(Duration::from_millis(random.below(job.pause_ms_max + 1))).await;
        }
        // The primary key is the first key locked, or the lowest key in an optimistic transaction.
        if !is_pessimistic {
            writes.sort_by(|one, other| one.key.cmp(&other.key));
        }
        let number = self.history.begin(Transaction {
            start,
            begun,
            found,
            writes,
            status: TransactionStatus::Open,
            acknowledged_at: None,
        });
        // Abandon some commits midway.
        let patience = if random.chance(10) {
            Duration::from_micros(random.below(3_000))
        } else {
            AUDIT_DEADLINE
        };
        match timeout(patience, Box::pin(open.commit())).await {
            Ok(Ok(at)) => {
                self.committed.fetch_add(1, Ordering::Relaxed);
                self.history.record_outcome(
                    number,
                    TransactionStatus::Committed(at.0),
                    Some(self.opened.elapsed()),
                );
            }
            Ok(Err(error)) if !error.is_undetermined() => {
                self.history
                    .record_outcome(number, TransactionStatus::RolledBack, None)
            }
            _ => {}
        }
        Ok(())
    }

    /// Reads all accounts from a past snapshot, and again from the same snapshot after a pause.
    async fn read_snapshot_twice(
        &self,
        client: &TransactionClient,
        random: &mut Prng,
    ) -> Result<(), TransactionError> {
        let snapshot = client
            .snapshot_ago(Duration::from_millis(random.below(20_000)))
            .await?;
        for pause_ms in [0, random.below(2_000)] {
            sleep(Duration::from_millis(pause_ms)).await;
            for key in &self.accounts {
                self.record_read(
                    key,
                    snapshot.timestamp().0,
                    snapshot.get(key.clone()).await?,
                );
            }
        }
        Ok(())
    }

    async fn audit(&self, client: &TransactionClient) -> Result<(), TransactionError> {
        let (begun, snapshot) = (self.opened.elapsed(), client.snapshot().await?);
        let (start, mut found) = (snapshot.timestamp().0, Vec::new());
        for key in self.accounts.iter().flat_map(|it| [it.clone(), list(it)]) {
            let value = self.record_read(&key, start, snapshot.get(key.clone()).await?);
            found.push((key, value));
        }
        self.history.begin(Transaction {
            start,
            begun,
            found,
            writes: Vec::new(),
            status: TransactionStatus::Committed(start),
            acknowledged_at: None,
        });
        Ok(())
    }

    fn record_read(&self, key: &str, version: u64, value: Option<Bytes>) -> Option<String> {
        let value = text(value);
        self.history.read(key, version, value.clone(), 0);
        value
    }
}

/// Returns a client whose calls time out after `deadline`. Connecting may take longer, because its failure
/// ends the run.
pub(super) async fn connect(
    placements: &Placements,
    deadline: Duration,
) -> Result<TransactionClient, String> {
    let options = TransactionOptions::default()
        .deadline(AUDIT_DEADLINE)
        .credentials(placements.credentials().clone());
    match TransactionClient::connect(placements, options).await {
        Ok(client) => Ok(client.with_options(Options { deadline })),
        Err(error) => Err(format!("a client cannot connect: {error}")),
    }
}

fn text(value: Option<Bytes>) -> Option<String> {
    value.map(|value| String::from_utf8_lossy(&value).into_owned())
}
