//! The file `VERIFICATION`: the progress and the results of a store's searches for damage.
//!
//! Losing the file only repeats work. Times are milliseconds since the Unix epoch.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tinykv_process::identity::MetadataFiles;
use tinykv_proto::pdpb::PassStats;

const FILE: &str = "VERIFICATION";

/// A pass is not overdue before this time, however short its interval is.
const OVERDUE_MS_MIN: u64 = 3_600_000;

/// The contents of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The position is a cursor's table, partition and end.
    pub(crate) verification: Search<(u64, usize, u64)>,
    /// The position is the id of the last region compared.
    pub(crate) comparison: Search<u64>,
    /// The numbers of the damaged tables.
    pub(crate) damaged_tables: BTreeSet<u64>,
    /// The peers that differ from their region's majority, by region.
    pub(crate) differences: BTreeMap<u64, Vec<u64>>,
}

/// A periodic search, whose passes have a position of type `P`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Search<P> {
    /// The interval that this process was started with; `None` if the search is switched off.
    #[serde(skip)]
    interval_ms: Option<u64>,
    /// The start of the latest pass. Before the first, the time at which the search was enabled.
    begun_ms: u64,
    /// The position of the pass in progress.
    pub(crate) position: Option<P>,
    /// The counts since the end of the last pass.
    pub(crate) counts: Counts,
    /// The end and the counts of the last complete pass.
    last: Option<(u64, Counts)>,
}

/// See [`PassStats`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counts {
    pub(crate) checked: u64,
    pub(crate) found: u64,
    pub(crate) skipped: u64,
}

impl Record {
    /// Reads the file. A missing or damaged one yields an empty record.
    pub(super) fn load(files: &MetadataFiles) -> Record {
        let text = files
            .read(FILE)
            .inspect_err(|error| tracing::warn!("verification starts again: {error}"));
        text.ok()
            .flatten()
            .and_then(|it| serde_json::from_str(&it).ok())
            .unwrap_or_default()
    }

    pub(super) fn save(&self, files: &MetadataFiles) -> io::Result<()> {
        files.write(FILE, &serde_json::to_string(self)?)
    }

    /// Returns whether the records differ in more than the progress of a pass.
    pub(super) fn has_other_results(&self, other: &Record) -> bool {
        self.damaged_tables != other.damaged_tables
            || self.differences != other.differences
            || self.verification.last != other.verification.last
            || self.comparison.last != other.comparison.last
    }
}

impl<P: Copy> Search<P> {
    pub(crate) fn enable(&mut self, interval: Duration, now_ms: u64) {
        self.interval_ms = Some(interval.as_millis() as u64);
        if self.begun_ms == 0 {
            self.begun_ms = now_ms;
        }
    }

    /// Returns the position of the pass in progress, or begins a due pass at `start`. Otherwise
    /// fails with the time until one is due. The first pass waits for at most `first_delay`.
    pub(crate) fn resume(
        &mut self,
        start: P,
        first_delay: Duration,
        now_ms: u64,
    ) -> Result<P, Duration> {
        if let Some(position) = self.position {
            return Ok(position);
        }
        let interval = self
            .interval_ms
            .map_or(Duration::MAX, Duration::from_millis);
        let delay = if self.last.is_some() {
            interval
        } else {
            interval.min(first_delay)
        };
        // A clock that was ahead must not postpone the pass.
        self.begun_ms = self.begun_ms.min(now_ms);
        match delay.saturating_sub(Duration::from_millis(now_ms - self.begun_ms)) {
            Duration::ZERO => {
                self.begun_ms = now_ms;
                Ok(*self.position.insert(start))
            }
            left => Err(left),
        }
    }

    pub(crate) fn finish(&mut self, now_ms: u64) {
        self.position = None;
        self.last = Some((now_ms, std::mem::take(&mut self.counts)));
    }

    pub(super) fn stats(&self, now_ms: u64) -> Option<PassStats> {
        let (since_ms, counts) = self.last.unwrap_or((self.begun_ms, Counts::default()));
        let age_ms = now_ms.saturating_sub(since_ms);
        Some(PassStats {
            age_ms: self.last.map(|_| age_ms),
            checked: counts.checked,
            found: counts.found,
            skipped: counts.skipped,
            is_overdue: age_ms > OVERDUE_MS_MIN.max(2 * self.interval_ms?),
        })
    }
}

#[cfg(test)]
mod tests {
    use tinykv_env::SimEnv;

    use super::*;

    const DAY_MS: u64 = 86_400_000;
    const DAY: Duration = Duration::from_millis(DAY_MS);

    /// Saves the record, and loads it on the given day.
    fn restart(record: &mut Record, day: u64) -> &mut Search<u64> {
        let files = MetadataFiles::new(SimEnv::new(1).shared(), std::path::Path::new(""));
        record.save(&files).expect("saved");
        *record = Record::load(&files);
        assert_eq!(record.comparison.stats(0), None, "it is switched off");
        record.comparison.enable(7 * DAY, day * DAY_MS);
        &mut record.comparison
    }

    #[test]
    fn restarts_neither_repeat_nor_postpone_a_pass() {
        let record = &mut Record::default();
        assert_eq!(restart(record, 1).resume(0, DAY, DAY_MS), Err(DAY));
        assert_eq!(restart(record, 2).resume(0, DAY, 2 * DAY_MS), Ok(0));
        (record.comparison.position, record.comparison.counts.found) = (Some(40), 1);
        assert_eq!(restart(record, 3).resume(0, DAY, 3 * DAY_MS), Ok(40));
        record.comparison.finish(3 * DAY_MS);

        let search = restart(record, 4);
        assert_eq!(search.resume(0, DAY, 4 * DAY_MS), Err(5 * DAY));
        let stats = search.stats(4 * DAY_MS).expect("enabled");
        assert_eq!(
            (stats.age_ms, stats.found, stats.is_overdue),
            (Some(DAY_MS), 1, false)
        );
        assert!(search.stats(18 * DAY_MS).expect("enabled").is_overdue);
        assert_eq!(
            search.resume(0, DAY, 1),
            Err(7 * DAY),
            "the clock went back"
        );
    }
}
