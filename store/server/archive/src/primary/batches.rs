//! Decides when the pending cuts become a batch, and trims the journals afterwards.

use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use tinykv_backup::Error;
use tinykv_proto::archive::archive_request::Step;
use tinykv_proto::archive::{ArchiveRequest, Batch, PositionList};

use super::append::{Draft, Tail};
use super::{PendingCut, Primary, WrittenBatch, push_cuts};
use crate::Archive;
use crate::coordinator::Activity;
use crate::ranges::Positions;

/// Journals below this average size are trimmed only now and then, because each trim is a range delete.
const TRIM_BYTES_MIN: u64 = 256 << 10;

/// Maximum number of cuts with changes in a batch. The backlog of an outage thus becomes several batches,
/// after each of which the journals shrink.
const CHANGED_CUTS_MAX: usize = 32;

/// The length of a fence's secret, in words of 64 bits.
const SECRET_WORDS: usize = 4;

/// The number of periods that placement's record has, for `status`.
const RECORD_PERIODS_MAX: usize = 9;

impl Primary<'_> {
    /// Writes the batches after `number`. Returns after a sealed one, or if another process has written one.
    pub(super) async fn write_batches(
        &self,
        number: u64,
        newest: Option<Batch>,
    ) -> Result<(), Error> {
        let (coordinator, mut tail) = (self.coordinator, Tail::new(number, newest));
        let mut cuts = Vec::new();
        let (mut trimmed, mut trimmed_bytes, mut trim_at) =
            (Positions::default(), 0, Duration::ZERO);
        while let Some(due) = self.await_due_cuts(&mut cuts, tail.number).await {
            let PendingCut { cut, began, .. } = due[due.len() - 1];
            self.maybe_draw_secret().await?;
            let mut draft = Draft::new(due);
            loop {
                match self.append(&mut tail, &mut draft).await {
                    Ok(true) if !cut.is_sealed => break coordinator.on_success(Activity::Batch),
                    Ok(_) => return Ok(()),
                    Err(error) => coordinator.back_off(Activity::Batch, &error).await,
                }
            }
            // The record precedes the trim, so that the loss of this batch is noticed.
            coordinator
                .update(&|it| {
                    (it.batch, it.cut) = (tail.number, Some(cut));
                    let first = tail.periods.len().saturating_sub(RECORD_PERIODS_MAX);
                    it.periods = tail.periods[first..].to_vec();
                })
                .await?;
            self.wanted_after.lock().take_if(|it| *it < began);
            self.written.send_replace(WrittenBatch {
                number: tail.number,
                timestamp: cut.timestamp,
                began,
                total_bytes: tail.total_bytes,
            });
            let untrimmed = tail.positions.changes_since(&trimmed);
            let is_large =
                tail.total_bytes - trimmed_bytes > TRIM_BYTES_MIN * untrimmed.iter().len() as u64;
            if (is_large || began >= trim_at) && self.trim(&untrimmed).await {
                (trimmed, trimmed_bytes) = (tail.positions.clone(), tail.total_bytes);
                trim_at = began + coordinator.timing.idle_batch;
            }
        }
        Ok(())
    }

    /// Waits until a batch is due, and takes its cuts from the front of `cuts`. Returns `None` if another
    /// process has written the batch after `number`.
    async fn await_due_cuts(
        &self,
        cuts: &mut Vec<PendingCut>,
        number: u64,
    ) -> Option<Vec<PendingCut>> {
        let (host, interval) = (self.coordinator.host, self.coordinator.timing.batch);
        let mut check_at = host.now() + interval;
        loop {
            push_cuts(cuts, take(&mut *self.pending.lock()));
            if !cuts.is_empty() && self.is_due(cuts) {
                let mut changed = (0..cuts.len()).filter(|it| cuts[*it].changes.iter().len() > 0);
                let len = changed.nth(CHANGED_CUTS_MAX).unwrap_or(cuts.len());
                return Some(cuts.drain(..len).collect());
            }
            // An idle primary without a fence must notice a promotion too.
            if host.now() >= check_at {
                check_at = host.now() + interval;
                if self.has_batch(number + 1).await == Ok(true) {
                    return None;
                }
            }
            self.has_new_cut.notified().await;
        }
    }

    fn is_due(&self, cuts: &[PendingCut]) -> bool {
        let (timing, written, last) = (
            self.coordinator.timing,
            *self.written.borrow(),
            &cuts[cuts.len() - 1],
        );
        let has_changes = cuts.iter().any(|it| it.changes.iter().len() > 0);
        let interval = if has_changes {
            timing.batch
        } else {
            // A base needs a batch, and a short history needs frequent bases.
            timing
                .idle_batch
                .min(Duration::from_millis(self.target.keep_ms / 4))
        };
        written.number == 0
            || last.began + timing.cut / 2 >= written.began + interval
            || self.wanted_after.lock().is_some_and(|it| it < last.began)
    }

    /// Gives the cluster's history a fence, unless it has one.
    async fn maybe_draw_secret(&self) -> Result<(), Error> {
        let coordinator = self.coordinator;
        if !coordinator.record().fence_secret.is_empty() {
            return Ok(());
        }
        let words = [(); SECRET_WORDS].map(|()| coordinator.host.random().to_le_bytes());
        let secret = Bytes::from(words.concat());
        coordinator
            .update(&|it| it.fence_secret = secret.clone())
            .await
    }

    async fn has_batch(&self, number: u64) -> Result<bool, Error> {
        Archive {
            place: self.coordinator.host.open(&self.target.url)?,
        }
        .has_batch(number)
        .await
    }

    /// Trims the journals, and returns whether that has finished before the next batch is due.
    pub(super) async fn trim(&self, positions: &Positions) -> bool {
        let coordinator = self.coordinator;
        let request = ArchiveRequest {
            spans: positions.spans(),
            ..coordinator.request("", Step::Trim(to_list(positions)))
        };
        let ignore = &mut |_| {};
        let is_done = tokio::select! {
            biased;
            trimmed = coordinator.sweep(Activity::Trim, &request, ignore) => trimmed.is_ok(),
            () = coordinator.host.sleep(coordinator.timing.batch / 2) => false,
        };
        if is_done {
            coordinator.on_success(Activity::Trim);
        }
        is_done
    }
}

pub(super) fn to_list(positions: &Positions) -> PositionList {
    PositionList {
        positions: positions.iter().cloned().collect(),
    }
}
