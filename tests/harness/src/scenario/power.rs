//! Repeatedly kills all processes at once under load.

use std::path::Path;
use std::time::Duration;

use serde::Serialize;

use crate::load::{Load, client};

use super::{replicated_cluster, wait};

/// Number of acknowledged writes before each kill.
const WRITES_MIN: u64 = 500;
/// Timeout for reaching `WRITES_MIN`.
const WRITE_TIMEOUT: Duration = Duration::from_mins(1);

/// The results of the power scenario.
#[derive(Clone, Debug, Default, Serialize)]
pub struct PowerReport {
    /// Number of times that all processes were killed.
    pub rounds: u64,
    /// Number of acknowledged writes.
    pub acknowledged: u64,
    /// Number of writes with an unknown outcome.
    pub undetermined: u64,
    /// Number of keys read back, summed over all rounds.
    pub checked: usize,
}

/// Kills all processes `rounds` times. After each restart, verifies the keys of all rounds so far.
///
/// # Errors
/// An acknowledged write is lost, or the cluster does not recover.
pub async fn power(binary: &Path, rounds: u64, writers: usize) -> Result<PowerReport, String> {
    let mut cluster = replicated_cluster(binary).await?;
    let mut report = PowerReport::default();
    let mut ledgers = Vec::new();
    for round in 0..rounds {
        let writing = client(&cluster.placements(), Duration::from_secs(2)).await?;
        let load = Load::start(&writing, writers, 50, false, round);
        load.wait_for_writes(WRITES_MIN, WRITE_TIMEOUT).await?;
        cluster.kill_all().map_err(|error| error.to_string())?;
        let ledger = load.stop().await;
        report.rounds += 1;
        report.acknowledged += ledger.acknowledged;
        report.undetermined += ledger.undetermined;
        ledgers.push(ledger);
        cluster.start_all().map_err(|error| error.to_string())?;
        wait(&mut cluster).await?;
        let reading = client(&cluster.placements(), Duration::from_secs(10)).await?;
        for ledger in &ledgers {
            let checked = ledger.verify(&reading).await;
            report.checked +=
                checked.map_err(|e| format!("round {round}: {e}\n{}", cluster.logs()))?;
        }
    }
    Ok(report)
}
