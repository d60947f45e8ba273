//! The calls that wait for their region's next turn.
//!
//! A region runs one turn at a time, so its turns never conflict with each other. The calls that arrive
//! while an entry is replicated share the next one, and a hot key's pages are written once for all of them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_raft::GroupId;
use tinykv_types::call::Call;
use tokio::sync::oneshot;

use super::UnitService;
use super::batch::{Outcome, Step};
use super::budget::BudgetClass;
use crate::raw::locks::coordinator::IN_DOUBT;
use crate::serve::ServeError;
use crate::serve::call::Destination;
use crate::serve::routing::RegionError;

/// Maximum number of calls that wait in one region. Further calls are refused as busy.
pub(super) const WAITING_MAX: usize = 16 << 10;

/// Maximum number of calls in one turn or transaction.
pub(super) const CALLS_MAX: usize = 256;

pub(super) const NO_TURN: RegionError = RegionError::Busy {
    reason: "too many Redis commands are waiting for the region",
    wait: Duration::from_millis(50),
};

/// A region with the version of its range. Calls share a batch only if they agree on both.
pub(super) type HomeRegion = (GroupId, u64);

/// The queues of the regions that have a turn in progress.
#[derive(Default)]
pub(super) struct Queues(Mutex<BTreeMap<HomeRegion, VecDeque<Job>>>);

/// A call that waits for its outcome.
pub(super) struct Job {
    pub(super) call: Arc<Call>,
    pub(super) to: Destination,
    outcome: oneshot::Sender<Result<Outcome, ServeError>>,
}

impl Job {
    /// Returns a job and the future of its outcome.
    pub(super) fn new(
        to: Destination,
        call: &Arc<Call>,
    ) -> (
        Job,
        impl Future<Output = Result<Outcome, ServeError>> + use<>,
    ) {
        let (outcome, received) = oneshot::channel();
        let job = Job {
            call: Arc::clone(call),
            to,
            outcome,
        };
        (job, async {
            received.await.unwrap_or(Err(IN_DOUBT.into()))
        })
    }

    pub(super) fn home(&self) -> HomeRegion {
        (self.to.target.region, self.to.target.epoch.version)
    }

    /// Returns whether the caller has stopped waiting.
    pub(super) fn is_abandoned(&self, now: Duration) -> bool {
        self.to.deadline <= now || self.outcome.is_closed()
    }

    pub(super) fn end(self, outcome: Result<Outcome, ServeError>) {
        let _caller_is_gone = self.outcome.send(outcome);
    }
}

/// Returns the calls of some jobs, and the destination with the latest deadline. Abandoned jobs are
/// refused and removed first.
pub(super) fn collect_calls(
    jobs: &mut Vec<Job>,
    now: Duration,
) -> Option<(Arc<[Arc<Call>]>, Destination)> {
    for job in jobs.extract_if(.., |job| job.is_abandoned(now)) {
        job.end(Err(NO_TURN.into()));
    }
    let to = jobs.iter().map(|job| job.to).max_by_key(|to| to.deadline)?;
    Some((jobs.iter().map(|job| Arc::clone(&job.call)).collect(), to))
}

/// Ends all jobs with the same failure.
pub(super) fn fail(jobs: Vec<Job>, failed: &ServeError) {
    for job in jobs {
        job.end(Err(match failed {
            ServeError::Region(error) => ServeError::Region(error.clone()),
            ServeError::Refused(refused) => ServeError::Refused(refused.clone()),
            ServeError::Storage(reason) => ServeError::Storage(reason.clone()),
            ServeError::Backup(_) => unreachable!("units use no backup"),
        }));
    }
}

impl UnitService {
    /// Executes a call in its region's next turn.
    pub(super) async fn enqueue(
        &self,
        to: Destination,
        call: &Arc<Call>,
    ) -> Result<Outcome, ServeError> {
        let (job, outcome) = Job::new(to, call);
        let home = job.home();
        if self.state.queues.push(job)? {
            self.shared
                .platform
                .spawn("turns", Box::pin(self.clone().drain_queue(home)));
        }
        outcome.await
    }

    /// Runs turns until the queue is empty.
    async fn drain_queue(self, home: HomeRegion) {
        let platform = &self.shared.platform;
        let mut jobs = Vec::new();
        // A full disk takes only entries that delete, so those must not be mixed with others.
        let calls_max = || if platform.disk_is_low() { 1 } else { CALLS_MAX };
        while self.state.queues.refill(home, &mut jobs, calls_max()) {
            let Some((calls, to)) = collect_calls(&mut jobs, platform.now()) else {
                continue;
            };
            let taken = std::mem::take(&mut jobs);
            match self.run_turn(&to, calls, BudgetClass::Quick).await {
                Err(failed) => fail(taken, &failed),
                Ok(outcomes) => {
                    for (job, outcome) in taken.into_iter().zip(outcomes) {
                        match outcome.step {
                            Step::Later => jobs.push(job),
                            _ => job.end(Ok(outcome)),
                        }
                    }
                }
            }
        }
    }
}

impl Queues {
    /// Adds a job. Returns whether its queue is new, and needs a task.
    fn push(&self, job: Job) -> Result<bool, RegionError> {
        let mut queues = self.0.lock();
        let is_new = !queues.contains_key(&job.home());
        let queue = queues.entry(job.home()).or_default();
        if queue.len() >= WAITING_MAX {
            return Err(NO_TURN);
        }
        queue.push_back(job);
        Ok(is_new)
    }

    /// Fills `jobs` up to `count`. If there are none, removes the queue and returns false.
    fn refill(&self, home: HomeRegion, jobs: &mut Vec<Job>, count: usize) -> bool {
        let mut queues = self.0.lock();
        let queue = queues
            .get_mut(&home)
            .expect("only its task removes a queue");
        jobs.extend(queue.drain(..count.saturating_sub(jobs.len()).min(queue.len())));
        if jobs.is_empty() {
            queues.remove(&home);
        }
        !jobs.is_empty()
    }
}
