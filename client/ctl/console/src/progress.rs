//! Progress reporting for long transfers: a bar on standard error (periodic lines if that is not a
//! terminal) and a final summary.

use std::cell::Cell;
use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use serde::Serialize;

use crate::output;

/// The amount of data transferred.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct TransferStats {
    /// The number of records.
    pub records: u64,
    /// Total size of the keys and values.
    pub bytes: u64,
}

impl TransferStats {
    /// Counts one record.
    pub fn add(&mut self, key: &[u8], value: &[u8]) {
        self.records += 1;
        self.bytes += (key.len() + value.len()) as u64;
    }

    /// Formats a summary, as in "63436 records, 61.2 MiB in 3.1 s (20463 a second)".
    pub fn summary(&self, took: Duration) -> String {
        let seconds = took.as_secs_f64();
        let rate = (self.records as f64 / seconds.max(0.001)) as u64;
        format!(
            "{}, {} in {seconds:.1} s ({rate} a second)",
            format_records(self.records),
            output::format_size(self.bytes)
        )
    }
}

/// Formats a record count, as in "1 record" or "2 records".
pub fn format_records(count: u64) -> String {
    match count {
        1 => "1 record".to_owned(),
        count => format!("{count} records"),
    }
}

/// Interval between progress lines when no bar can be drawn.
const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// A progress bar, which falls back to periodic lines if standard error is not a terminal.
#[derive(Debug)]
pub struct Progress {
    bar: ProgressBar,
    /// The elapsed time at which the last line was printed.
    last_printed: Cell<Duration>,
}

impl Progress {
    /// Creates a bar, or a spinner if the total size is unknown.
    pub fn new(bytes_total: Option<u64>) -> Progress {
        let (bar, template) = match bytes_total {
            Some(total) => (
                ProgressBar::new(total),
                "{bar:30} {percent:>3} %  {binary_bytes} of {binary_total_bytes}  \
                 {binary_bytes_per_sec}  {msg}  {eta} to go",
            ),
            None => (
                ProgressBar::new_spinner(),
                "{spinner} {binary_bytes}  {binary_bytes_per_sec}  {msg}  {elapsed}",
            ),
        };
        let style = ProgressStyle::with_template(template).expect("the templates are constant");
        Progress {
            bar: bar.with_style(style),
            last_printed: Cell::new(Duration::ZERO),
        }
    }

    /// Advances the position by `bytes` and sets the total record count to `records`.
    pub fn advance(&self, bytes: u64, records: u64) {
        self.bar.inc(bytes);
        if records > 0 {
            self.bar.set_message(self::format_records(records));
        }
        let elapsed = self.bar.elapsed();
        if self.bar.is_hidden() && elapsed >= self.last_printed.get() + LINE_INTERVAL {
            self.last_printed.set(elapsed);
            output::print_note(&line(
                self.bar.position(),
                self.bar.length(),
                records,
                elapsed,
            ));
        }
    }

    /// Sets the absolute position, the total size and the record count.
    pub fn set(&self, bytes: u64, bytes_total: u64, records: u64) {
        self.bar.set_length(bytes_total);
        self.advance(bytes.saturating_sub(self.bar.position()), records);
    }

    /// Clears the bar and returns the elapsed time.
    pub fn finish(&self) -> Duration {
        let took = self.bar.elapsed();
        self.bar.finish_and_clear();
        took
    }
}

/// Formats a progress line, as in "1.5 GiB of 10.0 GiB, 1500000 records, 25.0 MiB a second, 346 s
/// to go".
fn line(bytes: u64, total: Option<u64>, records: u64, elapsed: Duration) -> String {
    let rate = bytes as f64 / elapsed.as_secs_f64().max(0.001);
    let records = match records {
        0 => String::new(),
        count => format!(" {},", format_records(count)),
    };
    let size = output::format_size(bytes);
    let speed = output::format_size(rate as u64);
    match total {
        Some(total) => {
            let left = total.saturating_sub(bytes) as f64 / rate.max(1.0);
            let total = output::format_size(total);
            format!("{size} of {total},{records} {speed} a second, {left:.0} s to go")
        }
        None => format!("{size},{records} {speed} a second"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_progress_line_shows_rate_and_remaining_time() {
        assert_eq!(
            line(256 << 20, Some(1 << 30), 1_000, Duration::from_secs(10)),
            "256.0 MiB of 1.0 GiB, 1000 records, 25.6 MiB a second, 30 s to go"
        );
        assert_eq!(
            line(1 << 20, None, 1, Duration::from_secs(1)),
            "1.0 MiB, 1 record, 1.0 MiB a second"
        );
    }

    #[test]
    fn both_progress_bar_styles_are_valid() {
        for total in [None, Some(7)] {
            let progress = Progress::new(total);
            progress.advance(7, 1);
            progress.finish();
        }
    }

    #[test]
    fn a_summary_shows_records_size_and_rate() {
        let mut moved = TransferStats::default();
        moved.add(b"key", b"value");
        assert_eq!(
            moved.summary(Duration::from_millis(500)),
            "1 record, 8 B in 0.5 s (2 a second)"
        );
    }
}
