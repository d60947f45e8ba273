//! A metric for the outcomes of consistency checks.

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

/// Counters of consistency checks by outcome.
#[derive(Debug, Default)]
pub(super) struct Metrics {
    checks: Family<Labels, Counter>,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    outcome: CheckOutcome,
}

/// The outcome of a consistency check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(super) enum CheckOutcome {
    /// All replicas hold the same data.
    Same,
    /// Some replicas differ.
    Different,
    /// The replicas that reported a checksum agree, but some did not report one.
    Incomplete,
    /// The check was refused.
    Refused,
}

impl Metrics {
    pub(super) fn register(&self, registry: &mut Registry) {
        let help = "Checks of regions led here, by how they ended";
        registry.register("tinykv_store_checks", help, self.checks.clone());
    }

    pub(super) fn count(&self, outcome: CheckOutcome) {
        self.checks.get_or_create(&Labels { outcome }).inc();
    }
}
