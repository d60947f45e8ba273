//! Background jobs of the tree, checked against the log's durability.

use std::time::Duration;

use tinykv_lsm::{JobKind, JobReport};

use crate::{Engine, EngineError};

/// An exclusively claimed background job. Dropping it without running it releases the claim.
#[derive(Debug)]
pub struct Job {
    engine: Engine,
    job: tinykv_lsm::Job,
}

impl Job {
    pub(crate) fn new(engine: Engine, job: tinykv_lsm::Job) -> Job {
        Job { engine, job }
    }

    /// Returns the kind of the job.
    pub fn kind(&self) -> JobKind {
        self.job.kind()
    }

    /// Returns whether the log must be synced first, because the job would flush entries that are
    /// not yet durable.
    ///
    /// This is never true in a cluster store, which applies entries only once they are durable. The
    /// standalone store applies buffered writes earlier.
    pub fn needs_log_sync(&self) -> bool {
        let durable = |(origin, index)| self.engine.is_durable(origin, index);
        !self.job.flushes().into_iter().all(durable)
    }

    /// Runs the job.
    ///
    /// # Panics
    /// Panics if the job would flush entries that are not durable in the log (invariant 6).
    pub fn run(self) -> Result<JobReport, EngineError> {
        self.run_paced(|_| ())
    }

    /// Like [`Job::run`], but calls `pause` periodically with the time to pause; see
    /// [`tinykv_lsm::Job::run_paced`].
    ///
    /// # Panics
    /// Panics under the same condition as [`Job::run`].
    pub fn run_paced(self, pause: impl FnMut(Duration)) -> Result<JobReport, EngineError> {
        for (origin, index) in self.job.flushes() {
            self.engine.assert_durable(origin, index, "flushes");
        }
        Ok(self.job.run_paced(pause)?)
    }
}
