//! The background tasks that keep failing in a region, for the store's heartbeat.
//!
//! Single failures are normal during elections and splits, so only a lasting one is reported. It
//! ends with a success, with the store's leadership, or when the task stops trying.

use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_raft::GroupId;

/// The time for which a step must have failed before it is reported.
const LASTING: Duration = Duration::from_secs(5);
/// The time after which a failure without another attempt is forgotten.
const EXPIRY: Duration = Duration::from_mins(1);

/// A task that a region's leader runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    JournalTrim,
    PageSweep,
    FieldPurge,
    LockSweep,
    VersionCollection,
}

/// A part of a task. A successful read says nothing about the write that follows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Step {
    Read,
    Write,
}

/// One step of a task in one region.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RegionStep {
    pub(crate) region: GroupId,
    pub(crate) task: Task,
    pub(crate) step: Step,
}

/// The steps whose last attempt has failed.
#[derive(Debug, Default)]
pub struct TaskFailures(Mutex<BTreeMap<RegionStep, Failure>>);

/// An unbroken series of failed attempts.
#[derive(Debug)]
struct Failure {
    first_at: Duration,
    last_at: Duration,
    error: String,
}

impl TaskFailures {
    /// Records an attempt with its error, if it had one.
    pub(crate) fn record(&self, key: RegionStep, error: Option<String>, now: Duration) {
        let mut failures = self.0.lock();
        let first_at = failures.remove(&key).map_or(now, |it| it.first_at);
        if let Some(error) = error {
            failures.insert(
                key,
                Failure {
                    first_at,
                    last_at: now,
                    error,
                },
            );
        }
    }

    /// Describes the first lasting failure in the regions that the store leads.
    pub(crate) fn current(&self, leads: impl Fn(GroupId) -> bool, now: Duration) -> Option<String> {
        let mut failures = self.0.lock();
        failures.retain(|key, it| now < it.last_at + EXPIRY && leads(key.region));
        let (RegionStep { region, task, .. }, failure) = failures
            .iter()
            .find(|(_, it)| it.first_at + LASTING <= it.last_at)?;
        Some(format!(
            "cannot {task} of region {region}: {}",
            failure.error
        ))
    }
}

impl fmt::Display for Task {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Task::JournalTrim => "trim the journal",
            Task::PageSweep => "sweep the pages",
            Task::FieldPurge => "remove the expired fields",
            Task::LockSweep => "sweep the locks",
            Task::VersionCollection => "collect the old versions",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: RegionStep = RegionStep {
        region: GroupId(7),
        task: Task::JournalTrim,
        step: Step::Write,
    };

    fn lasting() -> TaskFailures {
        let failures = TaskFailures::default();
        for now in [Duration::ZERO, LASTING] {
            assert_eq!(failures.current(|_| true, now), None);
            failures.record(
                RegionStep {
                    step: Step::Read,
                    ..KEY
                },
                None,
                now,
            );
            failures.record(KEY, Some("no space".to_owned()), now);
        }
        failures
    }

    #[test]
    fn a_failure_is_reported_only_while_it_lasts() {
        let failures = lasting();
        assert_eq!(
            failures.current(|_| true, LASTING).as_deref(),
            Some("cannot trim the journal of region 7: no space")
        );
        failures.record(KEY, None, LASTING);
        assert_eq!(failures.current(|_| true, LASTING), None);
        assert_eq!(lasting().current(|_| false, LASTING), None);
        assert_eq!(lasting().current(|_| true, LASTING + EXPIRY), None);
    }
}
