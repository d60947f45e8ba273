//! Turns the pending cuts into batches, and trims the journals afterwards.

use std::mem::take;
use std::time::Duration;

use bytes::Bytes;
use prost::Message;
use tinykv_backup::Error;
use tinykv_keys::cluster_version::FENCES_FROM;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::archive::archive_request::Step;
use tinykv_proto::archive::{ArchiveRequest, Batch, Cut, ExportChanges, PositionList};
use tinykv_proto::placement::ArchiveRecordRequest;

use super::{PendingCut, Primary, WrittenBatch, push_cuts};
use crate::Archive;
use crate::coordinator::Activity;
use crate::ranges::Positions;

/// Journals below this average size are trimmed only now and then, because each trim is a range delete.
const TRIM_BYTES_MIN: u64 = 256 << 10;

/// The length of a fence's secret, in words of 64 bits.
const SECRET_WORDS: usize = 4;

/// The end of the archive.
struct Tail {
    /// The number of the newest batch, of any series.
    number: u64,
    /// Its positions, or none if it is of another series.
    positions: Positions,
    /// Its last cut, or the default if it is of another series.
    cut: Cut,
    configuration: Option<Bytes>,
    total_bytes: u64,
}

impl Primary<'_> {
    /// Writes the batches after `number`. Returns after a sealed one, or if another process has written one.
    pub(super) async fn write_batches(
        &self,
        number: u64,
        newest: Option<Batch>,
    ) -> Result<(), Error> {
        let (coordinator, newest) = (self.coordinator, newest.unwrap_or_default());
        let mut tail = Tail {
            number,
            positions: newest.positions.into_iter().collect(),
            cut: newest.cuts.last().copied().unwrap_or_default(),
            configuration: newest.configuration,
            total_bytes: newest.total_bytes,
        };
        let (mut cuts, mut checked_at) = (Vec::new(), Duration::ZERO);
        let (mut trimmed, mut trimmed_bytes, mut trim_at) =
            (Positions::default(), 0, Duration::ZERO);
        loop {
            self.has_new_cut.notified().await;
            push_cuts(&mut cuts, take(&mut *self.pending.lock()));
            let Some(&PendingCut { cut, began, .. }) = cuts.last() else {
                continue;
            };
            let appended = if self.is_due(&cuts) {
                self.maybe_draw_secret().await?;
                self.append(&mut tail, &cuts).await
            } else {
                // An idle primary must notice a promotion too.
                if began >= checked_at + coordinator.timing.batch {
                    checked_at = began;
                    if self.has_batch(tail.number + 1).await == Ok(true) {
                        return Ok(());
                    }
                }
                continue;
            };
            match appended {
                Ok(true) if !cut.is_sealed => coordinator.on_success(Activity::Batch),
                Ok(_) => return Ok(()),
                Err(error) => {
                    coordinator.back_off(Activity::Batch, &error).await;
                    continue;
                }
            }
            (cuts, checked_at) = (Vec::new(), began);
            // The record precedes the trim, so that the loss of this batch is noticed.
            coordinator
                .update(&|it| (it.batch, it.cut) = (tail.number, Some(cut)))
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
            timing.idle_batch
        };
        written.number == 0
            || last.began + timing.cut / 2 >= written.began + interval
            || self.wanted_after.lock().is_some_and(|it| it < last.began)
    }

    /// Gives the cluster's history a fence, unless it has one or the cluster version is too old.
    async fn maybe_draw_secret(&self) -> Result<(), Error> {
        let coordinator = self.coordinator;
        if coordinator.cluster_version() < FENCES_FROM
            || !coordinator.record().fence_secret.is_empty()
        {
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

    /// Writes the next batch, and returns whether it continues the archive.
    async fn append(&self, tail: &mut Tail, cuts: &[PendingCut]) -> Result<bool, Error> {
        let (coordinator, number) = (self.coordinator, tail.number + 1);
        let archive = coordinator.open(&self.target.url).await?;
        archive.place.check_encryption().await?;
        let mut positions = tail.positions.clone();
        cuts.iter().for_each(|it| positions.advance(&it.changes));
        let changes = positions.changes_since(&tail.positions);
        let export = ExportChanges {
            batch: number,
            from: to_list(&tail.positions.changes_since(&positions)).positions,
            cuts: cuts.iter().map(|it| to_list(&it.changes)).collect(),
        };
        let request = ArchiveRequest {
            spans: changes.spans(),
            ..coordinator.request(&self.target.url, Step::ExportChanges(export))
        };
        let mut segments = Vec::new();
        coordinator
            .sweep(Activity::Batch, &request, &mut |it| {
                segments.extend(it.segments)
            })
            .await?;
        super::bases::check_keys(&archive, &segments)?;
        // The sort is stable, and regions with one version have no key in common.
        segments.sort_by_key(|it| {
            (
                it.cut,
                if planted(Mutant::ReplayIgnoresVersion) {
                    0
                } else {
                    it.version
                },
            )
        });
        if planted(Mutant::TrimBeforeBatch) {
            self.trim(&changes).await;
        }

        // The stores note the cut before any batch says that they have (B12).
        let cut = cuts[cuts.len() - 1].cut;
        let mut witnesses = Vec::new();
        if coordinator.cluster_version() >= FENCES_FROM {
            let stores = self.answered.lock().clone();
            witnesses = coordinator.gather_witnesses(&stores, cut.timestamp).await;
        }

        let request = ArchiveRecordRequest {
            wants_configuration: true,
            ..ArchiveRecordRequest::default()
        };
        let (cluster, record) = (
            coordinator.host.placement(request).await?,
            coordinator.record(),
        );
        let configuration = cluster
            .configuration
            .map(|it| Bytes::from(it.encode_to_vec()));
        let is_first = tail.positions.iter().len() == 0;
        let is_full = is_first || number.is_multiple_of(Archive::FULL_BATCH_INTERVAL);
        let origin = record
            .origin
            .filter(|it| is_first && it.is_continued)
            .and_then(|it| it.cut);
        let batch = Batch {
            series: record.series,
            is_first,
            is_full,
            continues: origin.map_or(0, |it| it.timestamp),
            cluster_version: cluster.cluster_version,
            cuts: cuts.iter().map(|it| it.cut).collect(),
            positions: to_list(if is_full { &positions } else { &changes }).positions,
            configuration: configuration
                .clone()
                .filter(|_| is_full || configuration != tail.configuration),
            total_bytes: tail.total_bytes
                + segments.iter().map(|it| u64::from(it.len)).sum::<u64>(),
            segments,
            fence_secret: record.fence_secret,
            number,
            previous: tail.cut.timestamp,
            witnesses,
            gap_reason: Some(record.gap_reason)
                .filter(|_| is_first)
                .unwrap_or_default(),
            ..Batch::default()
        };
        // After a long stall of this process, the number may be free only because it was pruned.
        if !archive.append(number, &batch).await?
            || number > 1 && !archive.has_batch(tail.number).await?
        {
            return Ok(false);
        }
        coordinator.expect_witnesses(&batch);
        *tail = Tail {
            number,
            positions,
            cut,
            configuration,
            total_bytes: batch.total_bytes,
        };
        Ok(true)
    }

    /// Trims the journals, and returns whether that has finished before the next batch is due.
    async fn trim(&self, positions: &Positions) -> bool {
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

fn to_list(positions: &Positions) -> PositionList {
    PositionList {
        positions: positions.iter().cloned().collect(),
    }
}
