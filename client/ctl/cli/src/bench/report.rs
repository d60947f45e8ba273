//! The benchmark report, printed as tables or as JSON.

use serde::Serialize;
use tinykv_console::output::{self, Output};

use super::measure::{Failures, Latency, Measurements};
use super::stores::StoreUsage;
use super::workload::Workload;

/// The results of a benchmark run.
#[derive(Debug, Serialize)]
pub(super) struct Report {
    #[serde(serialize_with = "name")]
    pub(super) workload: Workload,
    pub(super) callers: usize,
    /// Length of the measured period.
    pub(super) seconds: f64,
    pub(super) calls_per_second: f64,
    pub(super) latencies: Vec<Latency>,
    pub(super) errors: Vec<Failures>,
    pub(super) stores: Vec<StoreUsage>,
    /// The verdict of `--check`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) passed: Option<bool>,
}

fn name<S: serde::Serializer>(workload: &Workload, out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(&workload_name(*workload))
}

fn workload_name(workload: Workload) -> String {
    let value = clap::ValueEnum::to_possible_value(&workload);
    value.map_or_else(String::new, |value| value.get_name().to_owned())
}

/// Formats one second of measurements as a progress line.
pub(super) fn progress_line(measured: &Measurements) -> String {
    let slowest = measured.latencies().iter().map(|one| one.p99_us).max();
    format!(
        "{} calls a second, p99 {} ms, {} errors",
        measured.count(),
        format_millis(slowest.unwrap_or_default()),
        measured.failures()
    )
}

fn format_millis(micros: u64) -> String {
    format!("{:.2}", micros as f64 / 1e3)
}

impl Report {
    pub(super) fn sustains_rate(&self, rate: u32) -> bool {
        self.errors.is_empty()
            && self.calls_per_second >= 0.9 * f64::from(rate)
            && self.latencies.iter().all(|it| it.p99_us < 500_000)
    }

    pub(super) fn print(&self, output: Output) {
        if output == Output::Json {
            return output::print_json(self);
        }
        output::print_line(&format!(
            "{}: {:.0} calls a second from {} callers in {:.1} s",
            workload_name(self.workload),
            self.calls_per_second,
            self.callers,
            self.seconds
        ));
        let header = [
            "operation",
            "calls",
            "p50 ms",
            "p99 ms",
            "p99.9 ms",
            "max ms",
        ];
        output::list(output, &self.latencies, &header, |latency| {
            vec![
                latency.operation.clone(),
                latency.count.to_string(),
                format_millis(latency.p50_us),
                format_millis(latency.p99_us),
                format_millis(latency.p999_us),
                format_millis(latency.max_us),
            ]
        });
        if !self.errors.is_empty() {
            output::list(output, &self.errors, &["error", "calls"], |error| {
                vec![error.kind.to_owned(), error.count.to_string()]
            });
        }
        if !self.stores.is_empty() {
            let header = ["store", "address", "processors", "memory"];
            output::list(output, &self.stores, &header, |store| {
                vec![
                    store.id.to_string(),
                    store.address.clone(),
                    format!("{:.2}", store.cpu_seconds / self.seconds),
                    output::format_size(store.resident_bytes),
                ]
            });
        }
        if let Some(passed) = self.passed {
            output::print_line(if passed { "PASS" } else { "FAIL" });
        }
    }
}
