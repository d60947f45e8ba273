//! Results of calls: latencies by operation, errors by kind.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::Serialize;
use tinykv_client::{Error, Reason, TransactionError};

use super::workload::Operation;

/// Significant digits of the latency histograms, which gives a precision of 1%.
const SIGNIFICANT_DIGITS: u8 = 2;

/// The measurements since the last report.
#[derive(Debug, Default)]
pub(super) struct Measurements {
    latencies: BTreeMap<Operation, Histogram<u64>>,
    errors: BTreeMap<&'static str, u64>,
}

/// Latencies of one operation.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Latency {
    pub(super) operation: String,
    pub(super) count: u64,
    pub(super) p50_us: u64,
    pub(super) p99_us: u64,
    pub(super) p999_us: u64,
    pub(super) max_us: u64,
}

/// The number of calls that failed with one kind of error.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Failures {
    pub(super) kind: &'static str,
    pub(super) count: u64,
}

impl Measurements {
    pub(super) fn record_success(&mut self, operation: Operation, took: Duration) {
        let histogram = self.latencies.entry(operation);
        let histogram =
            histogram.or_insert_with(|| Histogram::new(SIGNIFICANT_DIGITS).expect("two digits"));
        let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        histogram.record(micros).expect("it grows as it needs");
    }

    pub(super) fn record_failure(&mut self, kind: &'static str) {
        *self.errors.entry(kind).or_default() += 1;
    }

    pub(super) fn add(&mut self, other: Measurements) {
        for (operation, histogram) in other.latencies {
            match self.latencies.get_mut(&operation) {
                Some(known) => known.add(&histogram).expect("both grow as they need"),
                None => {
                    self.latencies.insert(operation, histogram);
                }
            }
        }
        for (kind, count) in other.errors {
            *self.errors.entry(kind).or_default() += count;
        }
    }

    /// Returns the number of successful calls.
    pub(super) fn count(&self) -> u64 {
        self.latencies.values().map(Histogram::len).sum()
    }

    /// Returns the number of failed calls.
    pub(super) fn failures(&self) -> u64 {
        self.errors.values().sum()
    }

    pub(super) fn latencies(&self) -> Vec<Latency> {
        let latencies = self.latencies.iter().map(|(operation, histogram)| Latency {
            operation: operation.to_string(),
            count: histogram.len(),
            p50_us: histogram.value_at_quantile(0.5),
            p99_us: histogram.value_at_quantile(0.99),
            p999_us: histogram.value_at_quantile(0.999),
            max_us: histogram.max(),
        });
        latencies.collect()
    }

    pub(super) fn errors(&self) -> Vec<Failures> {
        let errors = self.errors.iter();
        let failures = errors.map(|(kind, count)| Failures {
            kind,
            count: *count,
        });
        failures.collect()
    }
}

/// Returns a machine-readable name for the kind of a transaction error.
pub(super) fn transaction_error_kind(error: &TransactionError) -> &'static str {
    match error {
        TransactionError::Call(error) => error_kind(error),
        TransactionError::WriteConflict { .. } => "conflict",
        TransactionError::Locked { .. } => "locked",
        _ => "refused",
    }
}

/// Returns a machine-readable name for the kind of an error.
pub(super) fn error_kind(error: &Error) -> &'static str {
    let Error::DefinitelyNot { reason, .. } = error else {
        return "undetermined";
    };
    match reason {
        Reason::Invalid(_) | Reason::BadRequest { .. } => "invalid",
        Reason::Conflict(_) => "conflict",
        Reason::Refused { .. } => "refused",
        Reason::DiskFull { .. } => "disk_full",
        Reason::Busy { .. } => "busy",
        Reason::NoLeader => "no_leader",
        Reason::RegionNotFound { .. } | Reason::Unknown { .. } => "no_region",
        Reason::NotNow { .. } => "not_now",
        Reason::PlacementUnreachable { .. } | Reason::PlacementNoLeader { .. } => "no_placement",
        Reason::StoreUnreachable { .. } => "store_unreachable",
        Reason::NoTime { .. } => "no_time",
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_are_accurate_to_one_percent() {
        let (mut all, mut more) = (Measurements::default(), Measurements::default());
        for millis in 1..=1_000 {
            let measured = if millis % 2 == 0 { &mut all } else { &mut more };
            measured.record_success(Operation::Read, Duration::from_millis(millis));
        }
        all.add(more);
        all.record_success(Operation::Scan, Duration::from_secs(3_600));
        let latencies = all.latencies();
        let near = |value: u64, expected: u64| value.abs_diff(expected) <= expected / 100;
        let read = &latencies[0];
        assert_eq!((read.operation.as_str(), read.count), ("read", 1_000));
        assert!(
            near(read.p50_us, 500_000) && near(read.p99_us, 990_000),
            "{read:?}"
        );
        assert!(
            near(read.p999_us, 999_000) && near(read.max_us, 1_000_000),
            "{read:?}"
        );
        assert!(near(latencies[1].max_us, 3_600_000_000), "{latencies:?}");
        assert_eq!((all.count(), all.failures()), (1_001, 0));
    }
}
