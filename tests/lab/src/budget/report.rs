//! Prints the table of costs and the table of limits.

use super::meter::{Cost, is_log, is_network, is_shard};
use crate::program;

/// The headings of the table of costs. They also set the widths of the columns.
const COLUMNS: [&str; 10] = [
    "calls/s",
    "CPU µs",
    "network",
    "shard",
    "  log",
    "switches",
    "system calls",
    "messages",
    "syncs",
    "allocations",
];

/// The results of a run. Costs are printed at once, and limits at the end.
#[derive(Debug, Default)]
pub(crate) struct Report {
    /// The lines of the table of limits.
    limits: Vec<String>,
    /// For each figure that is a median of pairs, a line with the figures of all pairs.
    pairs: Vec<String>,
    /// The names of the limits that were missed.
    missed: Vec<&'static str>,
    /// The reason why system calls were not counted.
    system_calls_problem: Option<String>,
}

impl Report {
    /// Prints the heading of the table of costs.
    pub(super) fn start() -> Report {
        let heading = "one call, summed over the stores";
        println!("| {heading:<34} | {} |", COLUMNS.join(" | "));
        let rules = COLUMNS.map(|column| "-".repeat(column.chars().count() - 1) + ":");
        println!("| {} | {} |", "-".repeat(34), rules.join(" | "));
        Report::default()
    }

    /// Prints a line of the table of costs.
    pub(super) fn cost(&mut self, name: &str, cost: &Cost) {
        let figures = [
            Some(cost.calls_per_second),
            Some(cost.micros_of(|_| true)),
            Some(cost.micros_of(is_network)),
            Some(cost.micros_of(is_shard)),
            Some(cost.micros_of(is_log)),
            Some(cost.switches()),
            cost.system_calls,
            cost.messages,
            cost.syncs,
            cost.allocations,
        ];
        let cells = figures.into_iter().zip(COLUMNS).map(|(measured, column)| {
            format!(
                "{:>width$}",
                format_value(measured),
                width = column.chars().count()
            )
        });
        println!("| {name:<34} | {} |", cells.collect::<Vec<_>>().join(" | "));
        if cost.system_calls_problem.is_some() {
            self.system_calls_problem = cost.system_calls_problem.clone();
        }
    }

    /// Records a figure that fails the run if it exceeds `limit`.
    pub(super) fn record_limit(&mut self, name: &'static str, measured: Option<f64>, limit: f64) {
        let verdict = match measured {
            None => "not measured",
            Some(measured) if measured <= limit => "ok",
            Some(_) => {
                self.missed.push(name);
                "MISSED"
            }
        };
        self.add(name, measured, limit, verdict);
    }

    /// Records the figures of all pairs of a comparison.
    pub(super) fn pairs(&mut self, name: &str, figures: impl Iterator<Item = f64>) {
        let figures: Vec<String> = figures.map(Some).map(format_value).collect();
        self.pairs
            .push(format!("all pairs of \"{name}\": {}", figures.join(", ")));
    }

    /// Records a figure that depends on the machine, and so never fails the run.
    pub(super) fn record_target(&mut self, name: &str, measured: f64, aim: f64) {
        let verdict = if measured <= aim {
            "ok"
        } else {
            "above the aim"
        };
        self.add(name, Some(measured), aim, verdict);
    }

    /// Prints the table of limits.
    ///
    /// # Errors
    /// A limit was missed.
    pub(crate) fn finish(self) -> Result<(), String> {
        if !self.limits.is_empty() {
            println!("\n| {:<43} | measured | at most | result        |", "limit");
            println!("| {:-<43} | -------: | ------: | ------------- |", "");
            println!("{}", self.limits.join("\n"));
        }
        if !self.pairs.is_empty() {
            println!("\n{}", self.pairs.join("\n"));
        }
        if let Some(problem) = &self.system_calls_problem {
            println!("\nSystem calls were not counted: {problem}");
            println!("They need root, and `mount -t tracefs none /sys/kernel/tracing`.");
        }
        program::require(self.missed.is_empty(), &self.missed.join("; "))
    }

    fn add(&mut self, name: &str, measured: Option<f64>, limit: f64, verdict: &str) {
        let measured = format_value(measured);
        let line = format!("| {name:<43} | {measured:>8} | {limit:>7} | {verdict:<13} |");
        self.limits.push(line);
    }
}

/// Formats a figure with at least three digits, or a dash if it is missing.
fn format_value(measured: Option<f64>) -> String {
    let Some(value) = measured else {
        return "–".to_owned();
    };
    let decimals = match value.abs() {
        100.0.. => 0,
        10.0.. => 1,
        1.0.. => 2,
        _ => 3,
    };
    format!("{value:.decimals$}")
}
