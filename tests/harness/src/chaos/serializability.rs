//! Runs the same transactions with and without the serializable option. The checker must find write skew
//! and phantoms without it, and no cycle with it (T5).

use std::time::Duration;

use futures::future::join_all;
use tinykv_client::TransactionClient;
use tinykv_env::Prng;
use tinykv_isolation::tables::Tables;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval};

use super::tellers::{AUDIT_DEADLINE, DEADLINE, connect};
use crate::Placements;

/// Each round starts this many transactions together.
const ROUND_TRANSACTIONS: usize = 4;
const ROUND_INTERVAL: Duration = Duration::from_millis(300);
/// A short run continues after the faults until it has seen both anomalies, or has had this many rounds.
const ROUNDS_MIN: u64 = 500;

/// The running clients. Dropping this value aborts them.
pub(super) struct Serializability {
    /// The client for the audit, once the run is closing.
    auditor: watch::Sender<Option<TransactionClient>>,
    tasks: JoinSet<Result<u64, String>>,
}

impl Serializability {
    /// Starts the clients on new tables, which are named after `series`.
    pub(super) async fn start(
        placements: &Placements,
        series: u64,
        random: &mut Prng,
    ) -> Result<Serializability, String> {
        let client = connect(placements, DEADLINE).await?;
        let (auditor, mut tasks) = (watch::Sender::new(None), JoinSet::new());
        for is_serializable in [false, true] {
            let prefixes = [1, 4].map(|part| format!("c{part}~table-{series}-{is_serializable}"));
            tasks.spawn(run(
                client.clone(),
                Tables::new(prefixes, is_serializable),
                is_serializable,
                auditor.subscribe(),
                random.fork(),
            ));
        }
        Ok(Serializability { auditor, tasks })
    }

    /// Checks both histories against the cluster at `placements`, and returns the number of serializable
    /// commits.
    pub(super) async fn stop(self, placements: &Placements) -> Result<u64, String> {
        let auditor = connect(placements, AUDIT_DEADLINE).await?;
        self.auditor.send_replace(Some(auditor));
        self.tasks.join_all().await.into_iter().sum()
    }
}

async fn run(
    mut client: TransactionClient,
    tables: Tables,
    is_serializable: bool,
    auditor: watch::Receiver<Option<TransactionClient>>,
    mut random: Prng,
) -> Result<u64, String> {
    let (mut rounds, mut round) = (interval(ROUND_INTERVAL), 0);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let transactions =
            [(); ROUND_TRANSACTIONS].map(|()| tables.transact(&client, round / 2, random.fork()));
        let _failures_are_in_the_history = join_all(transactions).await;
        round += 1;
        let Some(auditor) = auditor.borrow().clone() else {
            rounds.tick().await;
            continue;
        };
        let verdict = tables
            .audit(&auditor)
            .await
            .map_err(|error| format!("the last scan failed: {error}"))??;
        if is_serializable && verdict.committed > 0 {
            return Ok(verdict.committed);
        } else if verdict.has_write_skew && verdict.has_phantom {
            return Ok(0);
        } else if round >= ROUNDS_MIN {
            return Err(format!("the tables showed nothing: {verdict:?}"));
        }
        client = auditor;
    }
}
