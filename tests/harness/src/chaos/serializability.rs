//! Runs the same transactions with and without the serializable option. The checker must find write skew
//! and phantoms without it, and no cycle with it (T5).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use tinykv_client::TransactionClient;
use tinykv_env::Prng;
use tinykv_isolation::tables::Tables;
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
    is_closing: Arc<AtomicBool>,
    tasks: JoinSet<Result<u64, String>>,
}

impl Serializability {
    pub(super) async fn start(
        placements: &Placements,
        random: &mut Prng,
    ) -> Result<Serializability, String> {
        let clients = [
            connect(placements, DEADLINE).await?,
            connect(placements, AUDIT_DEADLINE).await?,
        ];
        let (is_closing, mut tasks) = (Arc::<AtomicBool>::default(), JoinSet::new());
        for is_serializable in [false, true] {
            tasks.spawn(run(
                clients.clone(),
                is_serializable,
                Arc::clone(&is_closing),
                random.fork(),
            ));
        }
        Ok(Serializability { is_closing, tasks })
    }

    /// Checks both histories, and returns the number of serializable commits.
    pub(super) async fn stop(self) -> Result<u64, String> {
        self.is_closing.store(true, Ordering::Relaxed);
        self.tasks.join_all().await.into_iter().sum()
    }
}

async fn run(
    [client, auditor]: [TransactionClient; 2],
    is_serializable: bool,
    is_closing: Arc<AtomicBool>,
    mut random: Prng,
) -> Result<u64, String> {
    let tables = Tables::new(
        [1, 4].map(|part| format!("c{part}~table-{is_serializable}")),
        is_serializable,
    );
    let (mut rounds, mut round) = (interval(ROUND_INTERVAL), 0);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let transactions =
            [(); ROUND_TRANSACTIONS].map(|()| tables.transact(&client, round / 2, random.fork()));
        let _failures_are_in_the_history = join_all(transactions).await;
        round += 1;
        if !is_closing.load(Ordering::Relaxed) {
            rounds.tick().await;
            continue;
        }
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
    }
}
