//! The calls that wait for their region's next turn.
//!
//! A region runs one turn at a time, so its turns never conflict with each other. The calls that arrive
//! while an entry is replicated share the next one, and a hot key's pages are written once for all of them.
//! Light and heavy calls go first in alternate turns, so neither kind waits for all calls of the other.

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
use crate::serve::admission::{Overload, Wait};
use crate::serve::call::Destination;

/// Maximum number of calls of one kind that wait in a region. Further calls are refused as busy.
pub(super) const WAITING_MAX: usize = 16 << 10;

/// Maximum number of calls in one turn or transaction.
pub(super) const CALLS_MAX: usize = 256;

/// Number of turns after which the heavy calls that still wait count as a backlog. Until then, they may have
/// gathered during a stall, and share the next few turns.
const HEAVY_TURNS_MIN: usize = 4;

/// A region with the version of its range. Calls share a batch only if they agree on both.
pub(super) type HomeRegion = (GroupId, u64);

/// The queues of the regions that have a turn in progress.
#[derive(Default)]
pub(super) struct Queues(Mutex<BTreeMap<HomeRegion, Queue>>);

#[derive(Default)]
struct Queue {
    /// The light calls and the heavy ones, each in the order of their arrival.
    waiting: [VecDeque<Job>; 2],
    /// The number of turns so far.
    turns: usize,
}

/// A call that waits for its outcome.
pub(super) struct Job {
    pub(super) call: Arc<Call>,
    pub(super) to: Destination,
    pub(super) wait: Wait,
    is_heavy: bool,
    outcome: oneshot::Sender<Result<Outcome, ServeError>>,
}

impl Job {
    /// Returns a job and the future of its outcome.
    pub(super) fn new(
        to: Destination,
        call: &Arc<Call>,
        wait: Wait,
    ) -> (
        Job,
        impl Future<Output = Result<Outcome, ServeError>> + use<>,
    ) {
        let (outcome, received) = oneshot::channel();
        let job = Job {
            call: Arc::clone(call),
            to,
            wait,
            is_heavy: false,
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
        job.end(Err(Overload::NoTurn.into()));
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
        let now = self.shared.platform.now();
        let wait = self.shared.admission.backlog.begin(now, to.deadline);
        let (mut job, outcome) = Job::new(to, call, wait);
        job.is_heavy = self.state.costs.is_heavy(call, now);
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
        while self
            .state
            .queues
            .refill(home, &mut jobs, CALLS_MAX, platform.now())
        {
            let Some((calls, to)) = collect_calls(&mut jobs, platform.now()) else {
                continue;
            };
            let taken = std::mem::take(&mut jobs);
            match self.run_turn(&to, calls, BudgetClass::Quick, None).await {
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
    fn push(&self, mut job: Job) -> Result<bool, Overload> {
        let mut queues = self.0.lock();
        let is_new = !queues.contains_key(&job.home());
        let queue = queues.entry(job.home()).or_default();
        job.wait.observe(queue.turns, 0);
        let waiting = &mut queue.waiting[usize::from(job.is_heavy)];
        if waiting.len() >= WAITING_MAX {
            return Err(Overload::NoTurn);
        }
        waiting.push_back(job);
        Ok(is_new)
    }

    /// Puts the postponed `jobs` back, and replaces them by up to `count` for the next turn. If there are
    /// none, removes the queue and returns false.
    fn refill(&self, home: HomeRegion, jobs: &mut Vec<Job>, count: usize, now: Duration) -> bool {
        let mut queues = self.0.lock();
        let Queue { waiting, turns } = queues
            .get_mut(&home)
            .expect("only its task removes a queue");
        for job in jobs.drain(..).rev() {
            waiting[usize::from(job.is_heavy)].push_front(job);
        }
        let (mut refused, heavy) = (Vec::new(), waiting[1].len());
        for kind in [*turns % 2, 1 - *turns % 2] {
            while jobs.len() < count
                && let Some(mut job) = waiting[kind].pop_front()
            {
                let shares_no_turn =
                    job.is_heavy && job.wait.served_since_arrival(*turns) >= HEAVY_TURNS_MIN;
                job.wait
                    .observe(*turns, if shares_no_turn { heavy - 1 } else { 0 });
                if job.wait.is_overload(now) {
                    refused.push(job);
                } else {
                    jobs.push(job);
                }
            }
        }
        *turns += 1;
        if jobs.is_empty() {
            queues.remove(&home);
        }
        drop(queues);
        fail(refused, &Overload::Backlog.into());
        !jobs.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use futures::FutureExt;

    use super::*;
    use crate::serve::admission::BacklogRule;

    const BACKLOG_MIN: usize = BacklogRule::STANDARD.0;
    const DEADLINE: Duration = Duration::from_secs(2);
    const HOME: HomeRegion = (GroupId(0), 0);

    fn push(
        queues: &Queues,
        is_heavy: bool,
    ) -> impl Future<Output = Result<Outcome, ServeError>> + use<> {
        let to = Destination::new(None, "", DEADLINE).expect("a destination");
        let wait = BacklogRule::STANDARD.begin(Duration::ZERO, DEADLINE);
        let (job, outcome) = Job::new(to, &Arc::default(), wait);
        queues.push(Job { is_heavy, ..job }).expect("room");
        outcome
    }

    #[test]
    fn light_and_heavy_calls_go_first_in_alternate_turns() {
        let (queues, mut jobs) = (Queues::default(), Vec::new());
        let _outcomes = [true, true, true, true, false, false].map(|it| push(&queues, it));
        let mut served = Vec::new();
        while queues.refill(HOME, &mut jobs, 3, Duration::ZERO) {
            served.push(jobs.remove(0).is_heavy);
        }
        assert_eq!(served, [false, true, false, true, true, true]);
    }

    #[test]
    fn a_late_backlog_of_heavy_calls_is_refused_after_a_few_turns() {
        for (count, served) in [
            (BACKLOG_MIN, BACKLOG_MIN),
            (BACKLOG_MIN + 1, HEAVY_TURNS_MIN),
        ] {
            let (queues, mut jobs, mut turns) = (Queues::default(), Vec::new(), 0);
            let _outcomes = Vec::from_iter((0..count).map(|_| push(&queues, true)));
            while queues.refill(HOME, &mut jobs, CALLS_MAX, DEADLINE * 3 / 4) {
                jobs.remove(0);
                turns += 1;
            }
            assert_eq!(turns, served);
        }
    }

    #[test]
    fn a_late_call_is_refused_behind_a_backlog_but_not_after_a_stall() {
        let (queues, late) = (Queues::default(), DEADLINE * 3 / 4);
        let mut outcomes: Vec<_> = (0..=BACKLOG_MIN).map(|_| push(&queues, false)).collect();
        for _ in 0..BACKLOG_MIN {
            assert!(queues.refill(HOME, &mut Vec::new(), 1, late));
        }
        assert!(!queues.refill(HOME, &mut Vec::new(), 1, late));
        let last = outcomes.pop().and_then(FutureExt::now_or_never);
        assert_matches!(last, Some(Err(ServeError::Region(error))) if error == Overload::Backlog.into());
    }
}
