//! Flushes, compactions and log maintenance, run by the store's threads or by its callers.
//!
//! The threads only call the engine's steps in a loop. They are started here because an embedded
//! store has no server to provide them. Without threads, callers do the work after their writes.

use std::io;
use std::sync::Arc;
use std::time::Duration;
use tinykv_sync::thread::{Builder, JoinHandle};

use tinykv_lsm::JobKind;
use tinykv_raft::{EntryId, LogIndex, Payload};
use tinykv_wal::{Batch, Record};

use super::commit::Log;
use super::{Inner, LOCAL_GROUP, TERM, command};
use crate::{Engine, EngineError, Job};

/// Interval between rounds of log maintenance in an idle store, and the delay after a failed job.
const MAINTENANCE_INTERVAL: Duration = Duration::from_millis(100);
/// Maximum delay of a small write under back-pressure. Also the wait between checks while writes
/// are stalled.
const THROTTLE_DELAY: Duration = Duration::from_millis(10);
/// Size of a small write, in bytes. A larger write is delayed proportionally longer.
const SMALL_WRITE_BYTES: u64 = 64 << 10;
/// Maximum delay of any write, unless writes are stalled.
const THROTTLE_DELAY_MAX: Duration = Duration::from_millis(250);
/// Bytes of log read at a time during replay.
const REPLAY_CHUNK_BYTES: usize = 4 << 20;

/// Starts the background threads.
pub(super) fn start(inner: &Arc<Inner>) -> Result<Vec<JoinHandle<()>>, EngineError> {
    let mut threads = Vec::new();
    for number in 0..inner.options.background_threads {
        let inner = inner.clone();
        let thread = Builder::new().name(format!("tinykv-engine-{number}"));
        threads.push(thread.spawn(move || inner.run_worker(number == 0))?);
    }
    Ok(threads)
}

impl Inner {
    /// The main loop of a background thread. The first thread also maintains the log, but no more
    /// often than an idle store needs, because maintenance syncs an idle log.
    fn run_worker(&self, maintains_log: bool) {
        let mut maintained = self.env.now();
        while !self.committer.is_closed() {
            if maintains_log && self.env.now().saturating_sub(maintained) >= MAINTENANCE_INTERVAL {
                maintained = self.env.now();
                // The committer records a fatal error and returns it to writers.
                let _ = self.run_maintenance();
            }
            if !matches!(self.run_paced(), Ok(true)) {
                self.committer.wait_for_work(MAINTENANCE_INTERVAL);
            }
        }
    }

    /// Triggers background work after a caller's write has committed.
    pub(super) fn after_write(&self, bytes: u64) {
        if self.options.background_threads > 0 {
            // Wake the threads this many times per memtable; work never becomes due more often.
            const STEPS: u64 = 16;
            let step = self.options.engine.lsm.memtable_bytes_max / STEPS;
            self.committer.wake_after(bytes, step);
            return;
        }
        // The write has already succeeded. The committer reports any error to the next writer.
        while let Ok(true) = self.run_job() {}
    }

    /// Applies back-pressure: delays the write in proportion to the pressure, and blocks at full
    /// pressure until there is room.
    pub(super) fn admit(&self, bytes: u64) -> Result<(), EngineError> {
        let own_threads = self.options.background_threads > 0;
        loop {
            let pressure = self.engine.lsm().pressure().fraction;
            if pressure <= 0.0 {
                return Ok(());
            }
            if pressure < 1.0 {
                if own_threads {
                    self.committer.throttle(throttle_delay(pressure, bytes))?;
                }
                return Ok(());
            }
            if self.run_job()? {
                continue;
            }
            match self.committer.background_error() {
                Some(error) => return Err(error),
                None if self.engine.lsm().waits_for_space() => {
                    let what = "the disk has no room for compactions that are due";
                    return Err(io::Error::new(io::ErrorKind::StorageFull, what).into());
                }
                None => self.committer.throttle(THROTTLE_DELAY)?,
            }
        }
    }

    /// Runs one background job on the calling thread, if one is due.
    pub(super) fn run_job(&self) -> Result<bool, EngineError> {
        self.run_planned(Engine::plan, &mut |_| ())
    }

    /// Like `run_job`, but paces compactions to leave as much disk bandwidth as possible to other
    /// I/O.
    fn run_paced(&self) -> Result<bool, EngineError> {
        self.run_planned(Engine::plan, &mut |time| self.pause(time))
    }

    /// Waits for `time` during a paced compaction, running any flushes that become due. Writers
    /// wait for those flushes, and there may be no other thread to run them.
    fn pause(&self, time: Duration) {
        let until = self.env.now() + time;
        loop {
            // The committer records any error and returns it to writers.
            let _ = self.run_planned(Engine::plan_brief, &mut |_| ());
            let left = until.saturating_sub(self.env.now());
            if left.is_zero() || !self.committer.wait_for_work(left) {
                return;
            }
        }
    }

    fn run_planned(
        &self,
        plan: fn(&Engine) -> Option<Job>,
        pause: &mut dyn FnMut(Duration),
    ) -> Result<bool, EngineError> {
        self.maybe_schedule_filter_pass();
        let Some(job) = self.claim_job(plan)? else {
            return Ok(false);
        };
        let flushes = job.kind() == JobKind::Flush;
        let result = job.run_paced(pause).map(|_| ());
        self.committer.on_job_finished(result.clone());
        result?;
        if flushes {
            // Recycling a segment syncs the log while it blocks the writers, so leave little for that.
            self.sync_beside_writers()?;
            self.run_maintenance()?;
        }
        Ok(true)
    }

    /// Periodically schedules all tables for another pass through the compaction filter. The
    /// resulting compactions have the lowest priority.
    fn maybe_schedule_filter_pass(&self) {
        let every = self.options.revisit_every;
        let now = self.env.now();
        let mut revisited = self.last_filter_pass.lock();
        if !every.is_zero() && now.saturating_sub(*revisited) >= every {
            *revisited = now;
            self.engine.lsm().revisit();
        }
    }

    /// Claims a job for which the log is already durable. A job is never held while waiting for the
    /// log, because the log's holder may be waiting for that job.
    fn claim_job(&self, plan: fn(&Engine) -> Option<Job>) -> Result<Option<Job>, EngineError> {
        loop {
            self.committer.check_open()?;
            match plan(&self.engine) {
                Some(job) if job.needs_log_sync() => drop(job),
                other => return Ok(other),
            }
            self.sync_beside_writers()?;
        }
    }

    /// Syncs the log, which may hold a memtable's worth of buffered writes, while writes continue.
    fn sync_beside_writers(&self) -> Result<(), EngineError> {
        let mut sync = self.committer.with_log(|log| Ok(log.wal.begin_sync()?))?;
        sync.run();
        self.committer.with_log(|log| Ok(log.wal.end_sync(sync)?))?;
        Ok(())
    }

    /// Truncates the log to the flushed index, recycles segments and reserves space. The slow step,
    /// filling a spare file, runs without blocking writers.
    fn run_maintenance(&self) -> Result<(), EngineError> {
        let spare = self.committer.with_log(|log| {
            let spare = log.wal.begin_spare().unwrap_or_default();
            let maintained = self.maintain_log(log);
            match (maintained, spare) {
                (Ok(()), spare) => Ok(spare),
                (Err(error), Some(spare)) => {
                    log.wal.end_spare(spare);
                    Err(error)
                }
                (Err(error), None) => Err(error),
            }
        })?;
        let Some(mut spare) = spare else {
            return Ok(());
        };
        // If filling fails, the next round of maintenance retries it.
        let _ = spare.fill();
        self.committer.with_log(|log| {
            log.wal.end_spare(spare);
            Ok(())
        })
    }

    fn maintain_log(&self, log: &mut Log) -> Result<(), EngineError> {
        let flushed = self.engine.flushed(LOCAL_GROUP);
        let truncated = self.engine.log_reader().truncated(LOCAL_GROUP);
        if truncated.is_some_and(|truncated| truncated.index < flushed) {
            let upto = EntryId {
                term: TERM,
                index: flushed,
            };
            log.wal.append(&Batch::from(vec![Record::Truncated {
                group: LOCAL_GROUP,
                upto,
            }]))?;
        }
        self.engine.maintain(&mut log.wal)?;
        Ok(())
    }

    /// Flushes the tree so that the whole log can be truncated. The leader calls this when the log
    /// is full.
    pub(super) fn make_room(&self, log: &mut Log) -> Result<(), EngineError> {
        log.wal.sync()?;
        self.engine.lsm().flush()?;
        self.maintain_log(log)
    }

    pub(super) fn sync(&self) -> Result<(), EngineError> {
        self.committer.with_log(|log| {
            log.wal.sync()?;
            Ok(())
        })
    }

    pub(super) fn flush(&self) -> Result<(), EngineError> {
        self.committer.with_log(|log| self.make_room(log))
    }

    /// Applies the log entries that the tree has not flushed.
    pub(super) fn replay(&self) -> Result<(), EngineError> {
        let reader = self.engine.log_reader();
        let Some(extent) = reader.extent(LOCAL_GROUP) else {
            return Ok(());
        };
        let mut next = self.engine.flushed(LOCAL_GROUP).next();
        while next <= extent.last.index {
            for entry in reader.entries(LOCAL_GROUP, next, extent.last.index, REPLAY_CHUNK_BYTES)? {
                self.replay_entry(entry.id.index, &entry.payload)?;
                next = entry.id.index.next();
            }
            while self.engine.lsm().pressure().fraction >= 1.0 && self.run_job()? {}
        }
        Ok(())
    }

    fn replay_entry(&self, index: LogIndex, payload: &Payload) -> Result<(), EngineError> {
        let batch = match payload {
            Payload::Command(bytes) => command::decode(bytes),
            Payload::Empty | Payload::Membership(_) => None,
        };
        let mut batch = batch.ok_or_else(|| EngineError::Damaged {
            path: self.engine.dir().to_owned(),
            what: format!("log entry {index} holds no batch that this version can read"),
        })?;
        batch.applied(tinykv_lsm::OriginId(LOCAL_GROUP.0), index.0);
        self.engine.write(&batch)?;
        Ok(())
    }
}

/// Returns the delay for a write of `bytes` at a pressure below 1.
fn throttle_delay(pressure: f64, bytes: u64) -> Duration {
    let size = (bytes as f64 / SMALL_WRITE_BYTES as f64).max(1.0);
    THROTTLE_DELAY
        .mul_f64(pressure * size)
        .min(THROTTLE_DELAY_MAX)
}

#[cfg(test)]
mod tests {
    use super::{SMALL_WRITE_BYTES, THROTTLE_DELAY, THROTTLE_DELAY_MAX, throttle_delay};

    #[test]
    fn throttle_delay_grows_with_pressure_and_write_size() {
        assert!(throttle_delay(0.001, 100) < THROTTLE_DELAY / 900);
        assert_eq!(throttle_delay(0.5, 100), THROTTLE_DELAY / 2);
        assert_eq!(throttle_delay(0.5, SMALL_WRITE_BYTES), THROTTLE_DELAY / 2);
        assert_eq!(
            throttle_delay(0.5, 4 * SMALL_WRITE_BYTES),
            2 * THROTTLE_DELAY
        );
        assert_eq!(throttle_delay(0.9, u64::MAX), THROTTLE_DELAY_MAX);
        let rises = |n: u32| throttle_delay(f64::from(n) / 100.0, 100);
        assert!((1..100).all(|n| rises(n) > rises(n - 1)));
    }
}
