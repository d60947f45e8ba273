//! Writes a primary's archive. Cuts, `batches` and `bases` proceed side by side.

mod append;
mod bases;
mod batches;

use std::time::Duration;

use parking_lot::Mutex;
use tinykv_backup::Error;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::archive::{Batch, Cut, Record, Role, Source, Target};
use tinykv_proto::placement::ArchiveRecordResponse;
use tokio::sync::{Notify, watch};

use crate::coordinator::{Activity, Coordinator};
use crate::cut::NoCut;
use crate::history::goes_back;
use crate::orders::{begin_series, forget_fence};
use crate::ranges::Positions;
use crate::round::{RoundError, Rounds};
use crate::{Archive, periods};

/// Limit on the cuts that wait for a batch, each counted with its positions. Above it, every other is dropped.
const PENDING_WEIGHT_MAX: usize = 50_000;

/// The number of intervals between cuts over which pauses are averaged.
const PAUSE_AVERAGE_CUTS: u32 = 60;

/// The state that the parts of a primary's attempt share.
struct Primary<'a> {
    coordinator: &'a Coordinator<'a>,
    target: Target,
    /// The cuts that no batch has taken yet, oldest first.
    pending: Mutex<Vec<PendingCut>>,
    /// The stores that took part in the last cut.
    answered: Mutex<Vec<u64>>,
    has_new_cut: Notify,
    /// A base waits for the batch of a cut that begins after this time.
    wanted_after: Mutex<Option<Duration>>,
    /// The last batch of this attempt.
    written: watch::Sender<WrittenBatch>,
}

/// The reason that a series cannot continue.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum SeriesEnd {
    #[error("the journal of store {0} has reached its limit")]
    JournalFull(u64),
    #[error("region {0} was recovered, or its journal was full")]
    Abandoned(u64),
    #[error("the newest batch is damaged, missing, or from another copy of this cluster")]
    BatchLost,
    #[error("the primary has gone back in time, and lacks writes that were archived")]
    GoneBack,
}

#[derive(Clone, Debug)]
struct PendingCut {
    cut: Cut,
    /// The monotonic time at which its round began.
    began: Duration,
    /// The positions that differ from those of the previous cut.
    changes: Positions,
}

#[derive(Clone, Copy, Debug, Default)]
struct WrittenBatch {
    /// Its number, or 0 before the first.
    number: u64,
    timestamp: u64,
    began: Duration,
    total_bytes: u64,
}

impl Coordinator<'_> {
    /// Writes the archive until the series or the role has to change.
    pub(crate) async fn write_archive(&self, target: Target) -> Result<(), Error> {
        let mut rounds = Rounds::new(self);
        let (number, newest, full) = loop {
            match self.read_newest(&target.url).await {
                Ok(found) => break found,
                Err(error) => self.back_off(Activity::Batch, &error).await,
            }
            if let Err(RoundError::JournalFull(store)) = rounds.survey().await
                && !self.record().is_suspended
            {
                return self.end_series(SeriesEnd::JournalFull(store)).await;
            }
        };
        let record = self.record();
        let is_own =
            |it: &Batch| it.series == record.series && (it.closed_by == 0 || closes(it, &record));
        let own = newest.clone().filter(is_own);
        let sealed = own
            .as_ref()
            .and_then(|it| it.cuts.last())
            .filter(|it| it.is_sealed);
        if let Some(&cut) = sealed {
            // The batch of a promotion repeats the cut, and the standby has to meet it.
            let batch = number - u64::from(newest.is_some_and(|it| it.closed_by != 0));
            return self.update(&|it| become_standby(it, batch, cut)).await;
        } else if newest.as_ref().is_some_and(|it| closes(it, &record)) {
            tracing::warn!("a standby was promoted, so this cluster refuses clients from now on");
            return self
                .update(&|it| {
                    begin_series(it);
                    it.set_role(Role::Fenced);
                })
                .await;
        } else if record.is_suspended {
            return self.update(&begin_series).await;
        }
        let own = own.and(full);
        if record.batch > number || record.batch > 0 && own.is_none() {
            return self.end_series(SeriesEnd::BatchLost).await;
        }
        // The witnesses outlast a gap, because the cluster may have gone back to a time before it.
        if let Some(batch) = newest.filter(|it| it.fence_secret == record.fence_secret) {
            self.expect_witnesses(&batch);
        }
        let primary = Primary {
            coordinator: self,
            target,
            pending: Mutex::default(),
            answered: Mutex::default(),
            has_new_cut: Notify::new(),
            wanted_after: Mutex::default(),
            written: watch::Sender::default(),
        };
        let positions = own.iter().flat_map(|it| it.positions.clone()).collect();
        let archived = own.as_ref().and_then(|it| it.cuts.last().copied());
        let archived = archived.unwrap_or_default();
        tokio::select! {
            biased;
            reason = Box::pin(primary.take_cuts(rounds, archived, positions)) => self.end_series(reason).await,
            ended = Box::pin(primary.write_batches(number, own)) => ended,
            never = Box::pin(primary.keep_bases()) => match never {},
        }
    }

    /// Returns the number of the newest batch, the batch unless it is damaged, and the same with all
    /// positions unless one of its predecessors is.
    async fn read_newest(&self, url: &str) -> Result<(u64, Option<Batch>, Option<Batch>), Error> {
        // An archive is not created here, because an empty directory may be a missing mount.
        let archive = Archive::claim(self.open_target(url).await?.place, self.cluster_id()).await?;
        if self.record().is_suspended {
            archive.check_storage(self.host.random()).await?;
        }
        let numbers = archive
            .batch_numbers(self.record().batch.saturating_sub(1))
            .await?;
        let number = numbers.last().copied().unwrap_or(0);
        let newest = archive.find_batch(number).await?;
        Ok((number, newest, archive.full_batch(number).await?))
    }

    /// Drops all journals. The next series begins once the archive can be written.
    async fn end_series(&self, reason: SeriesEnd) -> Result<(), Error> {
        if self.record().role() == Role::SwitchingOver {
            self.on_failure(
                Activity::Cut,
                &format!("{reason}: `standby promote --force` cancels the switch-over"),
            );
            return std::future::pending().await;
        }
        tracing::warn!("the archive gets a gap: {reason}");
        self.update(&|it| {
            begin_series(it);
            (it.is_suspended, it.error) = (true, reason.to_string());
            it.gap_reason = reason.to_string();
            // The standbys hold another history now, so their promotion must not stop this one.
            if reason == SeriesEnd::GoneBack {
                forget_fence(it);
            }
        })
        .await
    }
}

impl Primary<'_> {
    /// Takes cuts after `archived`, which has these positions. Returns the reason that the series has no more.
    async fn take_cuts(
        &self,
        mut rounds: Rounds<'_>,
        archived: Cut,
        mut positions: Positions,
    ) -> SeriesEnd {
        let coordinator = self.coordinator;
        let (host, timing) = (coordinator.host, coordinator.timing);
        // An earlier attempt may read a sealed state after a commit index that precedes it.
        let may_be_sealed = coordinator.record().role() == Role::SwitchingOver;
        // The pauses so far are within their share at `repaid_at`.
        let (mut last, mut repaid_at) = (None::<Cut>, Duration::ZERO);
        loop {
            let (began, mut interval) = (host.now(), timing.cut / 10);
            match rounds.take(last.map(|_| &positions)).await {
                Err(RoundError::JournalFull(store)) => return SeriesEnd::JournalFull(store),
                Err(RoundError::GoneBack) => return SeriesEnd::GoneBack,
                Err(RoundError::NoCut(NoCut::Abandoned(region))) => {
                    return SeriesEnd::Abandoned(region);
                }
                Err(RoundError::NoCut(NoCut::Uncovered)) => {
                    if coordinator.on_failure(
                        Activity::Cut,
                        &"no cut succeeds: a region has no leader, or a store is slow",
                    ) {
                        interval = timing.cut;
                    }
                }
                Ok(capture) if let Ok(response) = coordinator.timestamp(0).await => {
                    let elapsed = host.now().saturating_sub(began);
                    let mut cut = next_cut(last.unwrap_or(archived), &response, elapsed);
                    let (mut changes, mut has_gone_back) = (Positions::default(), false);
                    if let Some(capture) = capture {
                        (cut.watermarks, cut.is_sealed) =
                            (Some(capture.watermarks), capture.is_sealed && may_be_sealed);
                        changes = capture.positions.changes_since(&positions);
                        has_gone_back = goes_back(&positions, &changes);
                        positions = capture.positions;
                    }
                    host.on_cut(began, &cut, &positions);
                    if has_gone_back && !planted(Mutant::SeriesSurvivesRollback) {
                        return SeriesEnd::GoneBack;
                    }
                    self.answered.lock().clone_from(&rounds.answered);
                    push_cuts(
                        &mut self.pending.lock(),
                        [PendingCut {
                            cut,
                            began,
                            changes,
                        }],
                    );
                    self.has_new_cut.notify_one();
                    coordinator.on_success(Activity::Cut);
                    (last, interval) = (Some(cut), timing.cut);
                }
                Ok(_) => {}
            }
            repaid_at = repaid_at.max(began) + rounds.paused * timing.pause_divisor;
            let next = repaid_at
                .saturating_sub(PAUSE_AVERAGE_CUTS * timing.cut)
                .max(began + interval);
            host.sleep(next.saturating_sub(host.now())).await;
        }
    }
}

/// Returns a cut with the state of `previous`, whose round took `elapsed` and ended with `response`.
fn next_cut(previous: Cut, response: &ArchiveRecordResponse, elapsed: Duration) -> Cut {
    let elapsed_ms = elapsed.as_millis() as u64 + 1;
    Cut {
        timestamp: response.timestamp,
        began_ms: response.time_ms.saturating_sub(elapsed_ms),
        wall_ms: periods::next_wall_ms(previous.wall_ms, response.wall_ms),
        began_wall_ms: response.wall_ms.saturating_sub(elapsed_ms),
        ..previous
    }
}

/// Returns whether a batch is that of a promotion of the record's history.
fn closes(batch: &Batch, record: &Record) -> bool {
    // A history that 0.1.4 began has no secret until its upgraded primary has drawn one.
    let is_upgrading = batch.fence_secret.is_empty() && batch.series == record.series;
    batch.closed_by != 0 && (batch.fence_secret == record.fence_secret || is_upgrading)
}

/// Appends cuts to a list, and thins it out if it is too long.
fn push_cuts(pending: &mut Vec<PendingCut>, cuts: impl IntoIterator<Item = PendingCut>) {
    pending.extend(cuts);
    if pending
        .iter()
        .map(|it| 1 + it.changes.iter().len())
        .sum::<usize>()
        > PENDING_WEIGHT_MAX
    {
        let mut all = std::mem::take(pending).into_iter();
        while let Some(mut kept) = all.next() {
            if let Some(later) = all.next() {
                kept.changes.advance(&later.changes);
                (kept.cut, kept.began) = (later.cut, later.began);
            }
            pending.push(kept);
        }
    }
}

/// Makes a primary the standby of its own archive, at the last cut of its switch-over.
fn become_standby(record: &mut Record, batch: u64, cut: Cut) {
    let mut options = record.target.take().unwrap_or_default();
    record.source = Some(Source {
        url: std::mem::take(&mut options.url),
        options: Some(options),
        series: record.series,
        fence_secret: std::mem::take(&mut record.fence_secret),
        ..Source::default()
    });
    begin_series(record);
    record.set_role(Role::Standby);
    (record.batch, record.cut) = (batch, Some(cut));
}
