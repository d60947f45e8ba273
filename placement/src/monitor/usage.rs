//! The processor time and memory of each process. They are sampled only while a dashboard is open.

use std::collections::BTreeMap;

use serde::Serialize;
use tinykv_proto::explain::Vitals;

/// Time after a dashboard's last request for which sampling continues.
const WANTED_FOR_MS: u64 = 60_000;

/// The last samples, by address.
#[derive(Debug, Default)]
pub(crate) struct Usages {
    by_address: BTreeMap<String, Usage>,
    wanted_until_ms: u64,
}

#[derive(Debug, Serialize)]
pub(crate) struct Usage {
    /// The share of one core since the previous sample, if there is one.
    cpu_percent: Option<f64>,
    resident_bytes: u64,
    version: String,
    /// The process's clock in milliseconds, and its processor time in microseconds.
    #[serde(skip)]
    counters: (u64, u64),
}

impl Usages {
    /// Returns the last samples, and keeps sampling on.
    pub(crate) fn request(&mut self, now_ms: u64) -> &BTreeMap<String, Usage> {
        self.wanted_until_ms = now_ms + WANTED_FOR_MS;
        &self.by_address
    }

    pub(crate) fn are_wanted(&self, now_ms: u64) -> bool {
        now_ms < self.wanted_until_ms
    }

    /// Replaces all samples.
    pub(crate) fn record(&mut self, answers: Vec<(String, Vitals)>) {
        let usages = answers.into_iter().filter_map(|(address, vitals)| {
            let (at_ms, cpu_us) = (vitals.wall_clock_ms, vitals.cpu_us?);
            let before = self
                .by_address
                .get(&address)
                .map(|it| it.counters)
                .filter(|it| it.0 < at_ms && it.1 <= cpu_us);
            let usage = Usage {
                cpu_percent: before.map(|it| (cpu_us - it.1) as f64 / (at_ms - it.0) as f64 / 10.0),
                resident_bytes: vitals.resident_bytes,
                version: vitals.version,
                counters: (at_ms, cpu_us),
            };
            Some((address, usage))
        });
        self.by_address = usages.collect();
    }
}
