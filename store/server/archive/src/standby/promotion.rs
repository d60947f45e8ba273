//! Promotes a standby: closes its archive, stops the old primary, and opens the regions.

use tinykv_backup::Error;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::archive::{self as pb, Batch, Origin, Role};
use tinykv_proto::placement::ArchiveRecordRequest;

use super::{Progress, Standby};
use crate::Archive;
use crate::coordinator::Activity;
use crate::orders::{begin_series, is_at_cut};

/// The old primary's state after a promotion's attempt to stop it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OldPrimary {
    /// It refuses clients.
    Stopped,
    /// It may accept writes, and nothing more can be done about that.
    Unconfirmed,
    /// It may accept writes, because its fence is not raised yet.
    Unreached,
}

impl Standby<'_> {
    /// Tries to end the archive with a batch, so that no write is archived which this cluster lacks.
    pub(super) async fn close(&self, archive: &Archive) -> Result<(), Error> {
        self.check_regions().await?;
        archive.place.check_encryption().await?;
        // An obstacle must stop the promotion before it has any effect on the primary.
        self.adopt_configuration().await?;
        let (record, source) = (self.coordinator.record(), self.source());
        let last = Batch {
            series: source.series,
            cuts: Vec::from_iter(record.cut),
            closed_by: self.coordinator.cluster_id(),
            successor: record.target.unwrap_or_default().url,
            fence_secret: source.fence_secret,
            number: record.batch + 1,
            previous: record.cut.map_or(0, |it| it.timestamp),
            // The old primary must be able to read it, whatever has become of earlier batches.
            is_full: true,
            configuration: archive
                .full_batch(record.batch)
                .await?
                .and_then(|it| it.configuration),
            ..Batch::default()
        };
        self.begin_closing().await?;
        archive.append(record.batch + 1, &last).await.map(drop)
    }

    /// Makes this cluster a primary, at the end of its replay.
    pub(super) async fn promote(&self, progress: Progress) -> Result<(), Error> {
        while let Err(error) = self.adopt_configuration().await {
            self.coordinator.back_off(Activity::Batch, &error).await;
        }
        let (record, source) = (self.coordinator.record(), self.source());
        let is_torn = !is_at_cut(&record) || self.check_regions().await.is_err();

        // Stop the old primary before any region opens, so that the two never both accept writes if it
        // can be reached (B11).
        let old = self.stop_old_primary(&progress).await?;
        let is_pending = old == OldPrimary::Unreached && !planted(Mutant::FenceAbandoned);
        let pending = is_pending.then(|| pb::Fence {
            url: source.url.clone(),
            secret: source.fence_secret.clone(),
        });

        // The next attempt opens the regions.
        let origin = Origin {
            cut: if is_at_cut(&record) {
                record.cut
            } else {
                source.needed
            },
            is_continued: !is_torn,
            has_fenced: old == OldPrimary::Stopped,
            is_torn,
        };
        self.coordinator
            .update(&|it| {
                begin_series(it);
                it.set_role(Role::Primary);
                (it.source, it.cut, it.origin) = (None, None, Some(origin));
                it.pending_fence.clone_from(&pending);
            })
            .await
    }

    /// Applies the users and settings of the last batch, which may be newer than the operator has seen.
    async fn adopt_configuration(&self) -> Result<(), Error> {
        let Some(adoption) = self.source().adoption else {
            return Ok(());
        };
        let request = ArchiveRecordRequest {
            adoption: Some(adoption),
            adopts: true,
            ..ArchiveRecordRequest::default()
        };
        self.coordinator.host.placement(request).await.map(drop)
    }

    /// Raises the fence, and waits briefly for its acknowledgement.
    async fn stop_old_primary(&self, progress: &Progress) -> Result<OldPrimary, Error> {
        let (coordinator, source) = (self.coordinator, self.source());
        // The primary of a switch-over stopped first, and cannot promote itself past the closing batch.
        let is_sealed = matches!(progress, Progress::Closed)
            && coordinator.record().cut.is_some_and(|it| it.is_sealed);
        match progress {
            // A copy of a past state leaves the primary running.
            _ if source.until != 0 && !planted(Mutant::FenceOfCopy) => {
                return Ok(OldPrimary::Unconfirmed);
            }
            _ if source.fence_secret.is_empty() && is_sealed => return Ok(OldPrimary::Stopped),
            _ if source.fence_secret.is_empty() => return Ok(OldPrimary::Unconfirmed),
            Progress::Failed(Error::Outage(_)) => return Ok(OldPrimary::Unreached),
            _ => self.begin_closing().await?,
        }

        // A sealed primary gets a fence too, in case its volumes return to an earlier time.
        let raising = async {
            let fence = coordinator.fence(&source.url, &source.fence_secret)?;
            let answer = fence.raise(coordinator.cluster_id(), coordinator.host.random());
            Ok((answer.await?, fence))
        };
        let (answer, fence) = match coordinator.ask_archive(Box::pin(raising)).await {
            Ok(_) if planted(Mutant::FenceClaimedUnconfirmed) => return Ok(OldPrimary::Stopped),
            _ if is_sealed => return Ok(OldPrimary::Stopped),
            Ok((Some(answer), fence)) if !source.has_primary_left => (answer, fence),
            Ok(_) => return Ok(OldPrimary::Unconfirmed),
            Err(_) => return Ok(OldPrimary::Unreached),
        };
        let waiting = async {
            while fence.is_acknowledged(&answer).await != Ok(true) {
                coordinator.host.sleep(coordinator.timing.cut / 4).await;
            }
            Ok(OldPrimary::Stopped)
        };
        let old = coordinator.ask_archive(Box::pin(waiting)).await;
        Ok(old.unwrap_or(OldPrimary::Unconfirmed))
    }

    /// Records that the old primary may stop from now on. Fails if the promotion was cancelled.
    async fn begin_closing(&self) -> Result<(), Error> {
        self.coordinator
            .update(&|it| it.source.get_or_insert_default().is_closing = true)
            .await
    }
}
