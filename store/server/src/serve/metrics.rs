//! Metrics for the number and outcomes of calls.

use std::sync::{Arc, OnceLock};

use prometheus_client::encoding::{EncodeLabelSet, EncodeLabelValue};
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

/// Counts calls by kind and outcome.
#[derive(Clone, Debug, Default)]
pub(crate) struct Metrics {
    calls: Family<Labels, Counter>,
    /// The counters of `calls` that exist, by kind and outcome. A lookup there takes a lock that all calls share.
    known: Arc<[[OnceLock<Counter>; 3]; 2]>,
    /// Reads that a follower has served.
    pub(super) follower_reads: Counter,
    /// Waits for a leader's answer that ended without a readable follower.
    pub(super) follower_fallbacks: Counter,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash, EncodeLabelSet)]
struct Labels {
    call: Kind,
    outcome: CallOutcome,
}

/// The kind of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(crate) enum Kind {
    /// Any call that only reads.
    Read,
    /// Any call that writes.
    Write,
}

/// The outcome of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, EncodeLabelValue)]
pub(crate) enum CallOutcome {
    /// The call was executed.
    Ok,
    /// The call was definitely not executed.
    DefinitelyNot,
    /// The call may or may not have been executed.
    Undetermined,
}

impl Metrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        let help = "Calls of clients, by what they do and how they ended";
        registry.register("tinykv_store_calls", help, self.calls.clone());
        let help = "Reads that were served by a follower";
        registry.register(
            "tinykv_store_follower_reads",
            help,
            self.follower_reads.clone(),
        );
        let help = "Times that a follower left reads to its leader, because it lagged or got no commit index";
        registry.register(
            "tinykv_store_follower_fallbacks",
            help,
            self.follower_fallbacks.clone(),
        );
    }

    pub(crate) fn count(&self, call: Kind, outcome: CallOutcome) {
        let create = || self.calls.get_or_create(&Labels { call, outcome }).clone();
        self.known[call as usize][outcome as usize]
            .get_or_init(create)
            .inc();
    }
}
