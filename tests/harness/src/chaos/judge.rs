//! Checks that a run was correct and exercised enough to be meaningful.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;

use crate::draw::AllocationStats;
use tinykv_checker::{self as checker, Operation, Outcome};

use super::auditor::AuditReport;
use super::copier::CopyReport;
use super::nemesis::{FaultStats, Nemesis};
use super::topology::Changes;

/// The observations collected during a run.
pub(super) struct Evidence {
    pub(super) nemesis: Nemesis,
    /// Minimum number of successful operations for the run to be meaningful.
    pub(super) succeeded_min: u64,
    pub(super) struck: Duration,
    pub(super) recovery: Duration,
    pub(super) changes: Changes,
    pub(super) regions: u64,
    pub(super) transactions: u64,
    pub(super) serializable: u64,
    pub(super) transfers: Option<u64>,
    pub(super) pipelines: Option<u64>,
    pub(super) copy: CopyReport,
    pub(super) audit: AuditReport,
    pub(super) allocations: AllocationStats,
    pub(super) fired: FaultStats,
    pub(super) refusals: BTreeMap<&'static str, u64>,
    pub(super) operations: Vec<Operation>,
}

/// The results of a passing run with one nemesis.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// Name of the nemesis.
    pub nemesis: String,
    /// Duration of the fault injection phase.
    pub seconds: u64,
    /// Counters and measurements of the injected faults, by name.
    pub fired: BTreeMap<&'static str, u64>,
    /// Number of operations that succeeded.
    pub succeeded: u64,
    /// Number of operations that definitely had no effect.
    pub refused: u64,
    /// Number of rejected operations, by reason.
    pub refusals: BTreeMap<&'static str, u64>,
    /// Number of operations with an unknown outcome.
    pub undetermined: u64,
    /// Number of keys (registers, lists and counters) checked for linearizability.
    pub keys: usize,
    /// Number of committed transactions, all checked for isolation.
    pub transactions: u64,
    /// Number of serializable transactions, which had no cycle of dependencies.
    pub serializable: u64,
    /// Number of cross-region `MULTI` transfers, which preserved the total balance. `None` if
    /// redis-py is unavailable.
    pub transfers: Option<u64>,
    /// Number of pipelines across regions, which took effect in order. `None` if redis-py is unavailable.
    pub pipelines: Option<u64>,
    /// The copy of the raw keys that was kept by their feed.
    pub copy: CopyReport,
    /// The audit of the transactional keys' feed.
    pub audit: AuditReport,
    /// The longest interval between two successful operations.
    pub longest_gap_ms: u64,
    /// Time from the last fault until every part of the key space accepted a write.
    pub recovery_ms: u64,
    /// Number of regions at the end of the run.
    pub regions: u64,
    /// Counts of splits, leader transfers and peer moves.
    changes: Changes,
    /// Statistics of the allocated timestamps and ids, all checked for uniqueness.
    drawn: AllocationStats,
    /// The checker's verdict.
    pub verdict: &'static str,
}

/// Checks a run and returns its report.
///
/// # Errors
/// The history is not linearizable, too few operations or transactions succeeded, or a required
/// fault never fired.
pub(super) fn check_run(evidence: Evidence) -> Result<Report, String> {
    let operations = evidence.operations.as_slice();
    let checked = checker::check(operations).map_err(|violation| violation.to_string())?;
    let count = |outcome: Outcome| operations.iter().filter(|o| o.outcome == outcome).count();
    let report = Report {
        nemesis: evidence.nemesis.name(),
        seconds: evidence.struck.as_secs(),
        fired: evidence.fired,
        succeeded: checked.succeeded as u64,
        refused: count(Outcome::DefinitelyNot) as u64,
        refusals: evidence.refusals,
        undetermined: checked.unknown as u64,
        keys: checked.keys,
        transactions: evidence.transactions,
        serializable: evidence.serializable,
        transfers: evidence.transfers,
        pipelines: evidence.pipelines,
        copy: evidence.copy,
        audit: evidence.audit,
        longest_gap_ms: longest_gap(operations).as_millis() as u64,
        recovery_ms: evidence.recovery.as_millis() as u64,
        regions: evidence.regions,
        changes: evidence.changes,
        drawn: evidence.allocations,
        verdict: "linearizable",
    };
    let needed = evidence.succeeded_min;
    if report.succeeded < needed {
        return Err(format!(
            "only {} operations succeeded, {needed} are needed to show anything\n{report}",
            report.succeeded
        ));
    }
    if report.transactions == 0 || report.transfers == Some(0) {
        return Err(format!(
            "no transaction was committed, so nothing was shown\n{report}"
        ));
    }
    if report.pipelines == Some(0) {
        return Err(format!(
            "no pipeline succeeded, so nothing was shown\n{report}"
        ));
    }
    for what in evidence.nemesis.required_counters() {
        if report.fired.get(what).copied().unwrap_or(0) == 0 {
            return Err(format!(
                "`{what}` never happened, so nothing was shown\n{report}"
            ));
        }
    }
    Ok(report)
}

/// Returns the longest interval between two successful operations.
fn longest_gap(operations: &[Operation]) -> Duration {
    let succeeded = operations.iter().filter(|operation| operation.succeeded());
    let mut ends: Vec<u64> = succeeded.map(|operation| operation.end).collect();
    ends.sort_unstable();
    let gaps = ends.windows(2).map(|pair| pair[1] - pair[0]);
    Duration::from_nanos(gaps.max().unwrap_or(0))
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "{}: {} s; {} operations succeeded, {} refused {:?}, {} undetermined; {} keys in {} \
             regions: {}",
            self.nemesis,
            self.seconds,
            self.succeeded,
            self.refused,
            self.refusals,
            self.undetermined,
            self.keys,
            self.regions,
            self.verdict
        )?;
        writeln!(
            f,
            "  longest gap without a success {} ms; all writable {} ms after the last strike; {:?}",
            self.longest_gap_ms, self.recovery_ms, self.changes
        )?;
        let (transactions, transfers) = (self.transactions, self.transfers.unwrap_or(0));
        writeln!(
            f,
            "  {transactions} transactions isolated; {transfers} transfers by MULTI kept the sum"
        )?;
        let pipelines = self.pipelines.unwrap_or(0);
        writeln!(
            f,
            "  {pipelines} pipelines kept their order, beside atomic MSET, MGET and DEL"
        )?;
        writeln!(
            f,
            "  {} serializable transactions without a cycle; write skew and phantoms beside them",
            self.serializable
        )?;
        writeln!(f, "  the feed's copy equals an export: {:?}", self.copy)?;
        writeln!(f, "  resolved timestamps kept the sum: {:?}", self.audit)?;
        write!(f, "  fired: {:?}; {:?}", self.fired, self.drawn)
    }
}
