//! Writes a base whenever one is due, and removes what is older than the archive keeps.

use std::collections::BTreeSet;

use parking_lot::Mutex;
use tinykv_backup::Error;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::archive::archive_request::Step;
use tinykv_proto::archive::{ArchiveRequest, ArchiveResponse, Base, ExportBase, Segment, Span};

use super::{Primary, WrittenBatch};
use crate::catalog::LOGICAL_BITS;
use crate::coordinator::Activity;
use crate::ranges::subtract;
use crate::{Archive, BaseName, Catalog, Lock};

const UNFINISHED: &str = "unfinished";

/// A base is due once the batches after the last one exceed both its size and this.
const BATCH_BYTES_MIN: u64 = 1 << 30;

/// A base in progress is saved less often as it grows, by one interval for this many segments.
const SEGMENTS_PER_SAVE_INTERVAL: usize = 20_000;

/// The number of checks after which the whole archive is listed again, to find missing batches.
const CHECKS_PER_LISTING: usize = 720;

impl Primary<'_> {
    pub(super) async fn keep_bases(&self) -> ! {
        self.await_batch(|it| it.number > 0).await;
        loop {
            match self.review().await {
                Ok(()) => self.coordinator.on_success(Activity::Base),
                Err(error) => self.coordinator.back_off(Activity::Base, &error).await,
            }
        }
    }

    /// Lists the archive, reports its state, and returns after the next change of its bases or gaps.
    async fn review(&self) -> Result<(), Error> {
        let (coordinator, newest) = (self.coordinator, self.written.borrow().number);
        let archive = coordinator.open(&self.target.url).await?;
        // This marks the bases whose files the storage has expired.
        archive.offers().await?;
        let catalog = archive.catalog().await?;
        let mut windows = catalog.windows();
        let current = windows.pop_if(|it| it.end >= newest);
        let (mut from, mut from_ms) = (0, 0);
        if let Some(first) = current.as_ref().map(|it| it.bases[0]) {
            // Its key may have been retired too early, which must not keep newer bases from being written.
            let cut = archive.last_cut(first.usable).await.unwrap_or_default();
            (from, from_ms) = (first.timestamp, cut.wall_ms);
        }
        coordinator
            .update(&|it| {
                (it.restorable_from, it.restorable_from_ms) = (from, from_ms);
                it.gaps = windows.len() as u32;
            })
            .await?;
        let Some(base) = current.and_then(|mut it| it.bases.pop()) else {
            if !catalog.bases.is_empty() {
                coordinator.on_failure(
                    Activity::Gap,
                    &"the time since a gap cannot be restored until a new base is complete",
                );
            }
            return self.write_base(&archive, &catalog).await;
        };
        coordinator.on_success(Activity::Gap);
        let due_bytes =
            archive.batch(base.usable).await?.total_bytes + base.bytes.max(BATCH_BYTES_MIN);
        let keep = self.target.keep_ms.saturating_mul(1 << LOGICAL_BITS);
        let interval = self.base_interval_ms() << LOGICAL_BITS;
        let mut prune_at = coordinator.host.now();
        for _ in 0..CHECKS_PER_LISTING {
            let (archive, written) = (
                coordinator.open(&self.target.url).await?,
                *self.written.borrow(),
            );
            if !archive.names("gaps", "").await?.iter().eq(&catalog.gaps) {
                break;
            }
            if coordinator.host.now() >= prune_at
                && let Some(kept) = catalog.first_kept(written.timestamp.saturating_sub(keep))
            {
                match coordinator
                    .host
                    .with_lock(
                        &archive.place,
                        Lock::Removing,
                        Box::pin(archive.prune(kept)),
                    )
                    .await
                {
                    Ok(()) => {
                        coordinator.on_success(Activity::Prune);
                        break;
                    }
                    Err(Error::InUse(_)) => {}
                    Err(error) => drop(coordinator.on_failure(Activity::Prune, &error)),
                }
                prune_at = coordinator.host.now() + coordinator.timing.idle_batch;
            }
            if written.total_bytes >= due_bytes || written.timestamp >= base.timestamp + interval {
                return self.write_base(&archive, &archive.catalog().await?).await;
            }
            coordinator.on_success(Activity::Base);
            coordinator.host.sleep(coordinator.timing.batch).await;
        }
        Ok(())
    }

    /// Returns the longest time between two bases. Each is needed for that time plus the archive's history.
    fn base_interval_ms(&self) -> u64 {
        (self.coordinator.timing.base.as_millis() as u64).min(self.target.keep_ms / 2)
    }

    /// Writes a base, or completes the one that an earlier attempt has begun.
    async fn write_base(&self, archive: &Archive, catalog: &Catalog) -> Result<(), Error> {
        let (coordinator, series) = (self.coordinator, self.coordinator.record().series);
        let is_current = |it: &Base| {
            it.series == series
                && catalog.bases.iter().all(|other| other.after < it.after)
                && catalog.batches.last() == Some(&catalog.reach(it.after))
        };
        archive.place.renew_marker().await?;
        let unfinished = archive.read(UNFINISHED).await?.filter(is_current);
        let base = unfinished.unwrap_or_else(|| Base {
            series,
            after: self.written.borrow().number,
            missing: vec![Span::default()],
            ..Base::default()
        });
        let work = async { self.publish(self.export(archive, base).await?).await };
        coordinator
            .host
            .with_lock(&archive.place, Lock::Writing, Box::pin(work))
            .await
    }

    async fn export(&self, archive: &Archive, base: Base) -> Result<Base, Error> {
        let coordinator = self.coordinator;
        // No file may be needed once it is twice as old as the history. A quarter is left for delays.
        let age_ms_max = self.target.keep_ms / 4 * 3 - self.base_interval_ms();
        let wall_ms = coordinator.known.lock().wall_ms;
        let export = ExportBase {
            rewrite_before_ms: wall_ms.saturating_sub(age_ms_max),
        };
        let request = ArchiveRequest {
            spans: base.missing.clone(),
            ..coordinator.request(&self.target.url, Step::ExportBase(export))
        };
        let base = Mutex::new(base);
        let on_done = &mut |response: ArchiveResponse| {
            let mut base = base.lock();
            base.missing = subtract(&base.missing, response.done);
            base.segments.extend(response.segments);
            base.borders.extend(response.borders);
            coordinator.on_success(Activity::Base);
        };
        let save = || async {
            let so_far = base.lock().clone();
            let _is_exported_again = archive.write(UNFINISHED, &so_far).await;
        };
        let keep_saving = async {
            loop {
                let intervals = 1 + base.lock().segments.len() / SEGMENTS_PER_SAVE_INTERVAL;
                let interval = coordinator.timing.idle_batch / 2;
                coordinator.host.sleep(interval * intervals as u32).await;
                save().await;
            }
        };
        let exported = tokio::select! {
            biased;
            exported = coordinator.sweep(Activity::Base, &request, on_done) => exported,
            never = keep_saving => never,
        };
        save().await;
        exported.map(|()| base.into_inner())
    }

    /// Names a base once a batch has a cut that is later than all its parts.
    async fn publish(&self, mut base: Base) -> Result<(), Error> {
        let (coordinator, ended) = (self.coordinator, self.coordinator.host.now());
        *self.wanted_after.lock() = Some(ended);
        let usable = self
            .await_batch(|it| it.began > ended || planted(Mutant::BaseUsedEarly))
            .await;
        let archive = coordinator.open(&self.target.url).await?;
        let files = BTreeSet::from_iter(archive.names("data", "").await?);
        archive.write(UNFINISHED, &Base::default()).await?;
        check_keys(&archive, &base.segments)?;
        if let Some(segment) = base.segments.iter().find(|it| !files.contains(&it.file)) {
            return Err(Error::Refused(format!(
                "{}/data/{} is missing: all stores must see the same files there",
                self.target.url, segment.file
            )));
        }
        base.cluster_version = coordinator.cluster_version();
        let name = BaseName {
            after: base.after,
            usable: usable.number,
            timestamp: usable.timestamp,
            bytes: base.segments.iter().map(|it| u64::from(it.len)).sum(),
        };
        archive.write(&name.path(), &base).await?;
        tracing::info!(
            url = self.target.url,
            bytes = name.bytes,
            "a base of the archive is complete"
        );
        Ok(())
    }

    async fn await_batch(&self, is_awaited: impl Fn(&WrittenBatch) -> bool) -> WrittenBatch {
        *self
            .written
            .subscribe()
            .wait_for(is_awaited)
            .await
            .expect("the sender is here")
    }
}

/// Fails if a store has encrypted with a key that this one lacks.
pub(super) fn check_keys(archive: &Archive, segments: &[Segment]) -> Result<(), Error> {
    let ids = BTreeSet::from_iter(segments.iter().map(|it| it.key_id));
    ids.into_iter()
        .try_for_each(|id| archive.place.keys().require(id, "a file of another store"))
}
