//! A thread pool for work that blocks on the disk: reads that miss the cache, scans, and shard
//! jobs.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use tinykv_lsm::Changes;
use tinykv_process::failure::Failure;
use tinykv_process::spawn::Threads;
use tokio::sync::{Semaphore, oneshot};

/// Maximum number of queued or running jobs from callers other than shards. Further callers wait
/// without occupying a thread.
const CALLER_JOBS_MAX: usize = 1024;

/// Queue length at which optional jobs are dropped.
const OPTIONAL_JOBS_MAX: usize = 64;

/// The pool counts as stuck if jobs are queued and none has started for this long.
const STUCK_AFTER: Duration = Duration::from_secs(5);

type Job = Box<dyn FnOnce() + Send>;
type ResumableJob = Box<dyn FnMut() -> JobProgress + Send>;

/// The result of one turn of a resumable job.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum JobProgress {
    /// The job has finished.
    Done,
    /// The job needs another turn later. It holds no thread until then.
    Again,
}

/// A thread pool of fixed size. Cheap to clone.
#[derive(Clone)]
pub struct Pool {
    shared: Arc<Shared>,
}

struct Shared {
    queue: Mutex<Queue>,
    wake: Condvar,
    caller_slots: Semaphore,
    /// Notified when a job requests another turn.
    changes: Changes,
}

#[derive(Default)]
struct Queue {
    jobs: VecDeque<Job>,
    /// Jobs waiting for their next turn. A group has one such job at a time.
    suspended: Vec<ResumableJob>,
    /// Number of jobs that have started.
    jobs_started: u64,
    closed: bool,
}

/// The error returned when the pool is closed because the process is shutting down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PoolClosed;

/// A watchdog that detects when all threads of a pool hang.
#[derive(Debug, Default)]
pub(crate) struct PoolWatchdog {
    /// The time since which the queue has made no progress, and the number of started jobs then.
    waiting: Option<(Duration, u64)>,
}

impl PoolWatchdog {
    /// Samples the pool's progress and returns whether the pool is stuck.
    pub(crate) fn is_stuck(&mut self, pool: &Pool, now: Duration) -> bool {
        let queue = pool.shared.queue.lock();
        let unchanged = self
            .waiting
            .filter(|(_, begun)| *begun == queue.jobs_started);
        self.waiting =
            (!queue.jobs.is_empty()).then(|| unchanged.unwrap_or((now, queue.jobs_started)));
        self.waiting
            .is_some_and(|(since, _)| now >= since + STUCK_AFTER)
    }
}

impl Pool {
    /// Starts a pool of `count` threads, which exit when the node stops. `changes` is notified when
    /// a job requests another turn.
    ///
    /// # Errors
    /// [`Failure::Other`] when a thread cannot be started.
    pub fn start(threads: &Threads, count: usize, changes: Changes) -> Result<Pool, Failure> {
        let pool = Pool {
            shared: Arc::new(Shared {
                queue: Mutex::default(),
                wake: Condvar::new(),
                caller_slots: Semaphore::new(CALLER_JOBS_MAX),
                changes,
            }),
        };
        for number in 0..count.max(1) {
            let pool = pool.clone();
            threads.spawn(format!("pool-{number}"), move || pool.run_worker())?;
        }
        Ok(pool)
    }

    /// Runs `work` on a thread of the pool and waits for it.
    ///
    /// # Errors
    /// When the pool is closed before the work was done.
    pub async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, PoolClosed> {
        let permit = self
            .shared
            .caller_slots
            .acquire()
            .await
            .map_err(|_| PoolClosed)?;
        let (answer, receiver) = oneshot::channel();
        self.push(Box::new(move || {
            // The caller may have stopped waiting for the result.
            let _unwanted = answer.send(work());
        }));
        let result = receiver.await.map_err(|_| PoolClosed);
        drop(permit);
        result
    }

    /// Queues a shard's job, or drops it if the pool is closed. These jobs are bounded because a
    /// group has at most one of each kind at a time.
    pub(crate) fn push(&self, job: Job) {
        let mut queue = self.shared.queue.lock();
        if queue.closed {
            return;
        }
        queue.jobs.push_back(job);
        drop(queue);
        self.shared.wake.notify_one();
    }

    /// Queues a job that may need several turns; see [`Pool::resume_all`].
    pub(crate) fn push_resumable(&self, mut job: ResumableJob) {
        let pool = self.clone();
        self.push(Box::new(move || match job() {
            JobProgress::Done => {}
            JobProgress::Again => pool.suspend(job),
        }));
    }

    /// Requeues every job that requested another turn. Must be called periodically.
    pub(crate) fn resume_all(&self) {
        let patient = std::mem::take(&mut self.shared.queue.lock().suspended);
        for job in patient {
            self.push_resumable(job);
        }
    }

    fn suspend(&self, job: ResumableJob) {
        let mut queue = self.shared.queue.lock();
        if !queue.closed {
            queue.suspended.push(job);
        }
        drop(queue);
        self.shared.changes.note();
    }

    /// Returns whether any job is waiting for another turn.
    pub(crate) fn has_suspended_jobs(&self) -> bool {
        !self.shared.queue.lock().suspended.is_empty()
    }

    /// Queues an optional job, or drops it if the queue is long.
    pub(crate) fn push_optional(&self, job: Job) {
        if self.shared.queue.lock().jobs.len() < OPTIONAL_JOBS_MAX {
            self.push(job);
        }
    }

    /// Closes the pool and drops the queued jobs. Each thread exits after its current job.
    pub(crate) fn close(&self) {
        self.shared.caller_slots.close();
        let mut queue = self.shared.queue.lock();
        queue.closed = true;
        let dropped = (
            std::mem::take(&mut queue.jobs),
            std::mem::take(&mut queue.suspended),
        );
        drop(queue);
        self.shared.wake.notify_all();
        drop(dropped);
    }

    fn run_worker(&self) {
        loop {
            let mut queue = self.shared.queue.lock();
            let job = loop {
                if let Some(job) = queue.jobs.pop_front() {
                    queue.jobs_started += 1;
                    break job;
                }
                if queue.closed {
                    return;
                }
                self.shared.wake.wait(&mut queue);
            };
            drop(queue);
            job();
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use tinykv_process::spawn::FatalHandler;

    fn pool(count: usize) -> (Threads, Pool) {
        let fatal = FatalHandler::new(|failure| panic!("{failure}"));
        let threads = Threads::new(fatal);
        let pool = Pool::start(&threads, count, Changes::default()).expect("threads");
        (threads, pool)
    }

    #[tokio::test]
    async fn the_pool_runs_jobs_until_closed_and_then_refuses_them() {
        let (threads, pool) = pool(2);
        assert_eq!(pool.run(|| 6 * 7).await, Ok(42));
        pool.close();
        assert_eq!(pool.run(|| 6 * 7).await, Err(PoolClosed));
        tokio::task::spawn_blocking(move || threads.join())
            .await
            .expect("joined");
    }

    #[tokio::test]
    async fn a_resumable_job_holds_no_thread_between_turns() {
        let (threads, pool) = pool(1);
        let (tell, mut told) = tokio::sync::mpsc::unbounded_channel();
        let mut turns = 0;
        pool.push_resumable(Box::new(move || {
            turns += 1;
            tell.send(turns).expect("the test listens");
            match turns {
                1 | 2 => JobProgress::Again,
                _ => JobProgress::Done,
            }
        }));
        for turn in 1..=3 {
            // The only thread is free again after each turn.
            assert_eq!(pool.run(|| "free").await, Ok("free"));
            assert_eq!(told.try_recv(), Ok(turn));
            pool.resume_all();
        }
        assert_eq!(pool.run(|| "free").await, Ok("free"));
        assert_eq!(told.recv().await, None, "it was done");
        pool.close();
        tokio::task::spawn_blocking(move || threads.join())
            .await
            .expect("joined");
    }

    #[tokio::test]
    async fn closing_drops_queued_jobs_and_notifies_their_callers() {
        let (threads, pool) = pool(1);
        let (begin, begun) = oneshot::channel();
        let (release, held) = std::sync::mpsc::channel::<()>();
        pool.push(Box::new(move || {
            begin.send(()).expect("the test waits");
            held.recv().expect("the test lets go");
        }));
        begun.await.expect("it runs");
        let waiting = pool.run(|| ());
        let closing = async {
            pool.close();
            release.send(()).expect("it runs");
        };
        let both = async { tokio::join!(biased; waiting, closing) };
        let (outcome, ()) = tokio::time::timeout(Duration::from_secs(10), both)
            .await
            .expect("in time");
        assert_eq!(outcome, Err(PoolClosed));
        tokio::task::spawn_blocking(move || threads.join())
            .await
            .expect("joined");
    }
}
