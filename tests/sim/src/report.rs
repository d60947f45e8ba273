//! Statistics that show how much of the system a run exercised.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use serde::Serialize;

/// The statistics of one run, or the totals of several.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Report {
    /// Number of runs.
    pub seeds: u64,
    /// Elapsed virtual time.
    #[serde(serialize_with = "seconds")]
    pub simulated: Duration,
    /// Number of events processed by the event loop.
    pub events: u64,
    /// Number of operations that clients began.
    pub operations: u64,
    /// Number of operations whose success was reported to the client.
    pub succeeded: u64,
    /// Number of operations whose outcome remained unknown.
    pub unknown: u64,
    /// Number of faults that took effect, by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// Number of times that each rare code path was taken, by name.
    pub probes: BTreeMap<&'static str, u64>,
    /// The hash of the trace, or the combined hash of all traces.
    pub trace_hash: u64,
}

impl Report {
    /// Counts a fault.
    pub fn fault(&mut self, name: &'static str) {
        *self.faults.entry(name).or_default() += 1;
    }

    /// Counts a hit of a rare code path.
    pub fn probe(&mut self, name: &'static str) {
        *self.probes.entry(name).or_default() += 1;
    }

    /// Adds the statistics of another run.
    pub fn add(&mut self, other: &Report) {
        self.seeds += other.seeds;
        self.simulated += other.simulated;
        self.events += other.events;
        self.operations += other.operations;
        self.succeeded += other.succeeded;
        self.unknown += other.unknown;
        for (name, count) in &other.faults {
            *self.faults.entry(name).or_default() += count;
        }
        for (name, count) in &other.probes {
            *self.probes.entry(name).or_default() += count;
        }
        self.trace_hash = self.trace_hash.rotate_left(7) ^ other.trace_hash;
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |map: &BTreeMap<&'static str, u64>| -> String {
            map.iter()
                .map(|(name, count)| format!("{name} {count}"))
                .collect::<Vec<_>>()
                .join(", ")
        };
        writeln!(
            f,
            "{} seeds, {:.0} simulated seconds, {} events",
            self.seeds,
            self.simulated.as_secs_f64(),
            self.events
        )?;
        writeln!(
            f,
            "operations: {} begun, {} succeeded, {} unknown",
            self.operations, self.succeeded, self.unknown
        )?;
        writeln!(f, "faults: {}", list(&self.faults))?;
        write!(f, "probes: {}", list(&self.probes))
    }
}

fn seconds<S: serde::Serializer>(duration: &Duration, to: S) -> Result<S::Ok, S::Error> {
    to.serialize_f64(duration.as_secs_f64())
}
