//! Simulates the log's writer thread and the LSM tree's background threads.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_engine::EngineError;
use tinykv_replica::{Event, PersistToken, StateMachine};
use tinykv_wal::{Batch, WalError};

use super::super::event::Context;
use super::{Host, HostError, Work};

/// Delay before the log retries after running out of space.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of flushes and compactions in one round of maintenance.
const JOBS_MAX: u32 = 4;

impl<S: StateMachine> Host<S> {
    /// Writes the queued batches to the log and starts syncing them.
    pub(super) fn start_sync(&mut self, context: &mut Context) -> Result<(), HostError> {
        let Some(running) = &mut self.running else {
            return Ok(());
        };
        if running.wal_syncing.is_some() || running.wal_queue.is_empty() {
            return Ok(());
        }
        let mut works = std::mem::take(&mut running.wal_queue);
        let mut written = 0;
        let mut result = Ok(());
        for (_, work) in &works {
            if !work.batch.is_empty() {
                context.invariants.durable.on_written(self.id, &work.batch);
                result = running.wal.append(&work.batch).map(|_| ());
            }
            if result.is_err() {
                break;
            }
            written += 1;
        }
        running.wal_queue = works.split_off(written);
        let was_stuck = std::mem::replace(&mut running.log_is_stuck, result.is_err());
        if written > 0 {
            running.wal_syncing = Some(works);
            context.after(self.computer.sync_time, self.id, self.life, Work::Synced);
        }
        match result {
            Ok(()) if was_stuck => {
                context.report.probe("log_went_on_after_waiting_for_space");
                Ok(())
            }
            Ok(()) => Ok(()),
            Err(error) if !self.computer.env.is_stopped() && error.is_passing() => {
                context.report.probe(match error {
                    WalError::Full { .. } => "log_waited_for_room",
                    WalError::DiskFull(_) => "log_waited_for_space",
                    _ => "log_waited_for_the_system",
                });
                if let (WalError::DiskFull(_), Some(disk)) = (&error, &self.small_disk) {
                    disk.has_run_out.set(true);
                }
                if !was_stuck {
                    context.detail(format_args!("process {} waits: {error}", self.id));
                }
                if !std::mem::replace(&mut running.is_log_retry_scheduled, true) {
                    context.after(RETRY_INTERVAL, self.id, self.life, Work::RetryLog);
                }
                Ok(())
            }
            Err(error) => Err(self.failure(&error)),
        }
    }

    /// Retries log writes that failed for lack of space. Truncations are written out of order,
    /// because they free space and may be queued behind the writes that need it.
    pub(super) fn retry_log(&mut self, context: &mut Context) -> Result<(), HostError> {
        self.maintain_log(context)?;
        let Some(running) = &mut self.running else {
            return Ok(());
        };
        running.is_log_retry_scheduled = false;
        if running.wal_syncing.is_some() || !running.log_is_stuck {
            return Ok(());
        }
        let mut cuts = Batch::default();
        for (_, work) in &mut running.wal_queue {
            cuts.extend(work.batch.take_cuts());
        }
        if !cuts.is_empty() {
            match running.wal.append(&cuts) {
                Ok(_) => {}
                Err(error) if !self.computer.env.is_stopped() && error.is_passing() => {
                    if let Some((_, first)) = running.wal_queue.first_mut() {
                        cuts.extend(std::mem::take(&mut first.batch));
                        first.batch = cuts;
                    }
                }
                Err(error) => return Err(self.failure(&error)),
            }
        }
        self.start_sync(context)
    }

    /// Completes a sync: sends the messages that waited for it, notifies the shard and starts the
    /// next sync.
    pub(super) fn on_synced(&mut self, context: &mut Context) -> Result<(), HostError> {
        let Some(running) = &mut self.running else {
            return Ok(());
        };
        match running.wal.sync() {
            Ok(_) => running.log_is_stuck = false,
            Err(error) if !self.computer.env.is_stopped() && error.is_passing() => {
                // No data is lost: the log retains it, and the next sync covers it again.
                context.report.probe("log_synced_again");
                running.log_is_stuck = true;
                context.after(RETRY_INTERVAL, self.id, self.life, Work::Synced);
                return Ok(());
            }
            Err(error) => return Err(self.failure(&error)),
        }
        if context.records_watermarks {
            running.wal.record_watermark();
        }
        let works = running.wal_syncing.take().unwrap_or_default();
        let mut newest = BTreeMap::new();
        for (number, work) in works {
            self.record_durable(context, &work.batch)?;
            self.send(context, &work.messages)?;
            newest.insert(number, work.token);
        }
        for (number, token) in newest {
            self.notify_synced(context, number, token);
        }
        if self
            .running
            .as_ref()
            .is_some_and(|it| it.is_maintenance_due)
        {
            self.maintain_log(context)?;
        }
        self.start_sync(context)
    }

    /// Notifies the shard of a completed sync, possibly after a delay. The messages that waited for
    /// the sync are already sent, so their responses may reach the shard first. Notifications
    /// arrive in order.
    fn notify_synced(&mut self, context: &mut Context, number: usize, token: PersistToken) {
        let is_late = context.random.chance(self.computer.late_notice_one_in);
        let now = context.now();
        let Some(running) = &mut self.running else {
            return;
        };
        if is_late {
            context.report.probe("late_notice");
            let late = Duration::from_micros(context.random.between(500, 50_000));
            running.noticed_at = running.noticed_at.max(now + late);
        }
        if running.noticed_at <= now {
            self.on_persisted(context, number, token);
        } else {
            let wait = running.noticed_at - now;
            let notice = Work::Persisted(number, token);
            context.after(wait, self.id, self.life, notice);
        }
    }

    /// Runs the background work: log maintenance, flushes and compactions.
    pub(super) fn maintenance(&mut self, context: &mut Context) -> Result<(), HostError> {
        let Some(running) = &mut self.running else {
            return Ok(());
        };
        let flush_wanted = std::mem::take(&mut running.flush_wanted);
        self.maintain_log(context)?;
        if flush_wanted
            && !self.engine(|running| Ok(running.engine.lsm().flush()?))?
            && let Some(running) = &mut self.running
        {
            running.flush_wanted = true;
        }
        if !self.do_jobs_lag(context) {
            self.flush_and_compact(context)?;
        }
        let Some(running) = &mut self.running else {
            return Ok(());
        };
        let flushed = running.flushed.take_advanced(running.engine.lsm());
        if !flushed.is_empty() {
            for (group, index) in &flushed {
                context
                    .invariants
                    .durable
                    .on_flushed(self.id, *group, *index);
            }
            self.post(context, Event::Flushed(flushed));
        }
        Ok(())
    }

    /// Runs flushes and compactions, if the tree may have work pending.
    fn flush_and_compact(&mut self, context: &mut Context) -> Result<(), HostError> {
        for _ in 0..JOBS_MAX {
            let Some(running) = &mut self.running else {
                return Ok(());
            };
            let lsm = running.engine.lsm();
            let changes = lsm.changes().count();
            if running.idle_since == Some(changes) && lsm.work_due_in().is_none() {
                return Ok(());
            }
            let Some(job) = running.engine.plan() else {
                running.idle_since = Some(changes);
                return self.check_steps();
            };
            context.report.probe(match job.kind() {
                tinykv_lsm::JobKind::Flush => "flush",
                _ => "compaction",
            });
            match job.run() {
                Ok(_) => {}
                Err(EngineError::Lsm(error)) if self.computer.explains(&error) => {
                    context.report.probe("compaction_met_rot");
                    return Ok(());
                }
                // The next round of maintenance retries the job.
                Err(error) => match self.engine_failure(&error) {
                    Some(failure) => return Err(failure),
                    None => {
                        context.report.probe("maintenance_without_space");
                        return Ok(());
                    }
                },
            }
        }
        Ok(())
    }

    /// Recycles log segments, and makes the engine flush if the log is too long.
    fn maintain_log(&mut self, context: &mut Context) -> Result<(), HostError> {
        let Some(running) = &mut self.running else {
            return Ok(());
        };
        // The writer thread owns the log, so maintenance waits until the sync in progress
        // completes.
        running.is_maintenance_due = running.wal_syncing.is_some();
        if running.is_maintenance_due {
            return Ok(());
        }
        let maintenance = match running.engine.maintain(&mut running.wal) {
            Ok(maintenance) => maintenance,
            Err(error) => return self.engine_failure(&error).map_or(Ok(()), Err),
        };
        if running.engine.spill().claim() {
            running
                .engine
                .spill()
                .run(|group| running.engine.flushed(group));
        }
        assert!(running.directory.has_exact_subsets(), "store {}", self.id);
        // Few simulated values are large, so half of the hosts store smaller ones beside the tree.
        if self.options.lsm.block_bytes <= 512 {
            running.engine.lsm().separate_values(128);
        }
        if maintenance.recycled > 0 {
            context.report.probe("log_segment_recycled");
        }
        if !maintenance.truncated.is_empty() {
            context.report.probe("log_cut_by_the_engine");
            let cut = maintenance.truncated.into_iter().collect();
            self.post(context, Event::LogCut(cut));
        }
        Ok(())
    }

    /// Records a batch that the log has just made durable, and checks the invariants.
    fn record_durable(&self, context: &mut Context, batch: &Batch) -> Result<(), HostError> {
        let Some(running) = &self.running else {
            return Ok(());
        };
        let log = running.engine.log_reader();
        let last = |group| log.extent(group).map(|extent| extent.last);
        let noted = context.invariants.durable.on_durable(self.id, batch, last);
        noted.map_err(HostError::Violation)
    }
}
