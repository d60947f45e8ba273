//! A teller that is a Rust program: it runs its jobs with the shipped `TransactionClient`.
//!
//! The history gets the outcome that the client reports. If the client reports a failure for a
//! transaction that took effect, a later read contradicts the history.

use std::sync::Arc;
use std::time::Duration;

use tinykv_client::{Error, TransactionClient, TransactionError, simulation};
use tinykv_env::Prng;
use tinykv_isolation::history::{Action, Transaction, TransactionStatus, Write};
use tinykv_isolation::jobs::Job;

use super::client_host::ClientHost;
use super::net::CallFailed;
use super::teller::Teller;
use super::text;

/// The time limit of one call of the client.
const CALL_TIME_MAX: Duration = Duration::from_secs(3);

/// A transaction that also deletes a key of this length is too large for an asynchronous commit.
pub(crate) const LONG_KEY_BYTES: usize = 4_100;

impl From<TransactionError> for CallFailed {
    fn from(_: TransactionError) -> CallFailed {
        CallFailed
    }
}

impl Teller {
    /// Runs the program until the bank closes, and restarts it whenever it dies.
    pub(super) async fn run_program(self) {
        while !self.net.is_closing() {
            let host = Arc::new(ClientHost::new(self.net.clone(), self.history.clone()));
            let seed = self.net.random_below(u64::MAX);
            let client = simulation::transaction_client(host.clone(), seed, CALL_TIME_MAX);
            tokio::select! {
                biased;
                () = host.died() => self.history.probe("client_died"),
                () = self.run_jobs(&client, &host) => {}
            }
        }
        self.history.on_client_finished();
    }

    async fn run_jobs(&self, client: &TransactionClient, host: &ClientHost) {
        while !self.net.is_closing() {
            let mut random = Prng::new(self.net.random_below(u64::MAX));
            let job = Job::generate(&mut random, self.net.now(), &self.accounts);
            // Programs drop transactions at any point, as after a timeout of their own.
            let patience_ms = if random.chance(8) {
                random.below(100)
            } else {
                6_000
            };
            tokio::select! {
                biased;
                _may_have_failed = self.run_job(client, host, &job) => {}
                () = self.net.sleep(Duration::from_millis(patience_ms)) => {}
            }
            self.net
                .sleep(Duration::from_millis(random.below(80)))
                .await;
        }
    }

    async fn run_job(
        &self,
        client: &TransactionClient,
        host: &ClientHost,
        job: &Job,
    ) -> Result<(), CallFailed> {
        let begun = self.net.now();
        let is_pessimistic = job.is_pessimistic || self.net.chance(3) && !job.is_blind;
        let transaction = if is_pessimistic {
            client.begin_pessimistic().await?
        } else {
            client.begin().await?
        };
        let start = transaction.timestamp().0;
        let (mut found, mut writes) = (Vec::new(), Vec::new());
        for (index, key) in job.keys.iter().enumerate() {
            let (before, seen) = match is_pessimistic {
                true => self.lock_for_update(&transaction, host, key).await?,
                false if job.is_blind => (None, start),
                false => {
                    let value = transaction.get(key.clone()).await?.as_ref().map(text);
                    self.history.read(key, start, value.clone(), 0);
                    (value, start)
                }
            };
            let action = job.action(index, before.as_deref(), start);
            if let Some(action) = action.or(is_pessimistic.then_some(Action::Lock)) {
                match &action {
                    Action::Put(value) => transaction.put(key.clone(), value.clone()),
                    Action::Insert(value) => transaction.insert(key.clone(), value.clone()),
                    Action::Lock => transaction.lock(vec![key.clone().into()]).await?,
                }
                let key = key.clone();
                writes.push(Write {
                    key,
                    action,
                    read_ts: seen,
                });
            }
            found.push((key.clone(), before));
        }
        if !is_pessimistic {
            // The history lists the primary key first. Without pessimistic locks it is the lowest.
            writes.sort_by(|one, other| one.key.cmp(&other.key));
        }
        if self.net.chance(4) {
            transaction.delete(format!("{:+<LONG_KEY_BYTES$}", writes[0].key));
        }
        let number = self.history.begin(Transaction {
            start,
            begun,
            found,
            writes,
            status: TransactionStatus::Open,
            acknowledged_at: None,
        });
        match transaction.commit().await {
            Ok(at) => self.history.record_outcome(
                number,
                TransactionStatus::Committed(at.0),
                Some(self.net.now()),
            ),
            Err(TransactionError::Call(Error::Undetermined { .. })) => {
                self.history.probe("client_commit_undetermined")
            }
            Err(_) => self
                .history
                .record_outcome(number, TransactionStatus::RolledBack, None),
        }
        Ok(())
    }

    /// Locks a key. Returns its value and the timestamp at which that was read.
    async fn lock_for_update(
        &self,
        transaction: &tinykv_client::Transaction,
        host: &ClientHost,
        key: &str,
    ) -> Result<(Option<String>, u64), CallFailed> {
        let value = transaction.get_for_update(key.to_owned()).await?;
        let (value, seen) = (value.as_ref().map(text), host.for_update());
        assert_eq!(value, self.read(key, seen).await?, "T1: {key} at {seen}");
        self.history.probe("client_locked_for_update");
        Ok((value, seen))
    }
}
