//! The processor time and memory of each process, and the resources that it has run out of.

use std::collections::BTreeMap;

use serde::Serialize;
use tinykv_proto::explain::Vitals;
use tinykv_proto::placement::Shortage;

/// The last samples, by address.
#[derive(Debug, Default)]
pub(crate) struct Usages {
    by_address: BTreeMap<String, Usage>,
    shortages: Vec<Shortage>,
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
    /// Returns the last samples.
    pub(crate) fn by_address(&self) -> &BTreeMap<String, Usage> {
        &self.by_address
    }

    /// Returns the exhausted resources in the last samples.
    pub(crate) fn shortages(&self) -> &[Shortage] {
        &self.shortages
    }

    /// Replaces all samples.
    pub(crate) fn record(&mut self, answers: Vec<(String, Vitals)>) {
        let shortages = answers.iter().flat_map(|(address, vitals)| {
            let exhausted = vitals.resources.iter().filter(|it| it.is_exhausted);
            exhausted.map(|resource| Shortage {
                address: address.clone(),
                resource: Some(resource.clone()),
            })
        });
        self.shortages = shortages.collect();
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
