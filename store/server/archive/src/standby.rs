//! Replays an archive into a standby, until its `promotion`.

mod checks;
mod promotion;

use std::mem::take;
use std::time::Duration;

use futures::future::try_join_all;
use tinykv_backup::Error;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::archive::archive_request::Step;
use tinykv_proto::archive::{Batch, Cut, Promotion, Record, Replay, Segment, Source};

use crate::coordinator::{Activity, Coordinator};
use crate::history::continues;
use crate::orders::{OTHER_WAS_PROMOTED, is_at_cut};
use crate::{Archive, BaseName};

/// Maximum number of batches that are replayed together.
const BATCHES_MAX: u64 = 64;

/// Limits of one request to the stores. It grows with their number, so that it has work for each.
const STORE_BYTES_MAX: u64 = 512 << 20;
const REQUEST_SEGMENTS_MAX: usize = 4096;

const ARCHIVE_HAS_GONE_BACK: &str =
    "it has gone back in time, and lacks writes that this standby has";

/// The outcome of one step.
enum Progress {
    Advanced,
    /// The archive has nothing further for now.
    CaughtUp,
    /// The standby has closed the archive.
    Closed,
    /// A forced promotion has given up on the archive.
    Failed(Error),
}

/// A standby's attempt.
struct Standby<'a> {
    coordinator: &'a Coordinator<'a>,
    /// The number of batches to read next. It doubles with each success.
    batches: u64,
    /// The time from which a missing batch is looked for in a listing again.
    list_at: Duration,
}

impl Coordinator<'_> {
    /// Follows the record's source until the standby is promoted.
    pub(crate) async fn follow(&self) -> Result<(), Error> {
        let mut standby = Standby {
            coordinator: self,
            batches: 1,
            list_at: Duration::ZERO,
        };
        let (promotion, mut failing_since) = (standby.source().promotion(), None);
        loop {
            if promotion != Promotion::NotRequested
                && planted(Mutant::PromotionInMidBatch)
                && self.record().cut.is_some()
            {
                self.update(&|it| it.source.get_or_insert_default().needed = None)
                    .await?;
                return standby.promote(Progress::CaughtUp).await;
            }
            let (began, is_single) = (self.host.now(), standby.batches == 1);
            let progress = tokio::select! {
                biased;
                progress = Box::pin(standby.step()) => progress,
                error = Box::pin(self.await_silence()), if promotion == Promotion::Forced => Err(error),
            };
            if progress.is_ok() {
                self.on_success(Activity::Batch);
                failing_since = None;
            }
            match progress {
                Ok(Progress::Advanced) => {}
                Ok(progress) if promotion != Promotion::NotRequested => {
                    return standby.promote(progress).await;
                }
                Ok(_) => self.host.sleep(self.timing.cut / 2).await,
                Err(error @ Error::Unavailable(_)) => return Err(error),
                Err(error) => {
                    // A step of several batches may fail for a later one, and the first may be whole.
                    let since = *failing_since.get_or_insert(began);
                    let is_lasting = since + self.timing.batch <= self.host.now()
                        && (is_single || matches!(error, Error::Outage(_)));
                    if is_lasting && promotion == Promotion::Forced && standby.is_loaded() {
                        tracing::warn!("the standby is promoted without its archive: {error}");
                        return standby.promote(Progress::Failed(error)).await;
                    }
                    (standby.batches, standby.list_at) = (1, Duration::ZERO);
                    self.back_off(Activity::Batch, &error).await;
                }
            }
        }
    }

    /// Returns once the archive has stopped responding. A store may wait for it far longer.
    async fn await_silence(&self) -> Error {
        let url = self.record().source.unwrap_or_default().url;
        loop {
            self.host.sleep(self.timing.batch).await;
            if let Err(error @ Error::Outage(_)) = self.open(&url).await {
                return error;
            }
        }
    }
}

impl Standby<'_> {
    fn source(&self) -> Source {
        self.coordinator.record().source.unwrap_or_default()
    }

    /// Returns whether the standby has been at a cut.
    fn is_loaded(&self) -> bool {
        let first = BaseName::parse(&self.source().base).map_or(0, |it| it.timestamp);
        self.coordinator
            .record()
            .cut
            .is_some_and(|it| it.timestamp >= first)
    }

    async fn step(&mut self) -> Result<Progress, Error> {
        let (coordinator, source, record) =
            (self.coordinator, self.source(), self.coordinator.record());
        let is_promoting = source.promotion() != Promotion::NotRequested;
        if source.until != 0 && record.cut.is_some_and(|it| it.timestamp >= source.until) {
            if is_promoting {
                self.check_regions().await?;
            }
            return Ok(Progress::CaughtUp);
        }
        let archive = coordinator.open(&source.url).await?;
        if archive.place.is_encrypted().await? {
            coordinator
                .update(&|it| it.source.get_or_insert_default().is_encrypted = true)
                .await?;
        } else if source.is_encrypted {
            return Err(Error::Refused(format!(
                "{} is no longer encrypted: find out who has replaced it",
                source.url
            )));
        }
        if let Some(name) = BaseName::parse(&source.base).filter(|_| source.series == 0) {
            return self
                .load_base(&archive, name)
                .await
                .map(|()| Progress::Advanced);
        }
        let next = record.batch + 1;
        let found =
            try_join_all((next..next + self.batches).map(|it| archive.find_batch(it))).await?;
        let mut batches = Vec::from_iter(found.into_iter().map_while(|it| it));
        self.batches = (2 * batches.len() as u64).clamp(1, BATCHES_MAX);
        if let Some(first) = batches.first() {
            if first.closed_by == coordinator.cluster_id() {
                return is_promoting.then_some(Progress::Closed).ok_or_else(|| {
                    Error::Refused(
                        "a cancelled promotion has ended the archive: run `standby promote --force`, or follow a new archive with a new cluster"
                            .to_owned(),
                    )
                });
            }
            let mut last = record.cut;
            self.check_batch(next, first, last)?;
            let continuing = (next..).zip(&batches).take_while(|(number, batch)| {
                let before = std::mem::replace(&mut last, batch.cuts.last().copied());
                self.check_batch(*number, batch, before).is_ok()
            });
            batches.truncate(continuing.count());
            return self
                .replay_batches(next, batches)
                .await
                .map(|()| Progress::Advanced);
        }
        if is_promoting || coordinator.host.now() >= self.list_at {
            self.list_at = coordinator.host.now() + 4 * coordinator.timing.batch;
            if !is_at_cut(&record)
                || source.until != 0
                || !archive.batch_numbers(record.batch).await?.is_empty()
            {
                let found = archive.batch(next).await.map_err(suggest_reload);
                return found.map(|_| Progress::Advanced);
            }
            self.check_last_batch(&archive).await?;
            self.check_fence().await?;
            // A base or a record that 0.1.4 wrote leaves the standby without a configuration.
            if !source.has_configuration
                && let Ok(Some(batch)) = archive.full_batch(record.batch).await
            {
                self.adopt_batch(&batch, &|_| {}).await?;
            }
            let has_left = archive.has_left(source.series).await?;
            coordinator
                .update(&|it| it.source.get_or_insert_default().has_primary_left = has_left)
                .await?;
        }
        if !is_promoting {
            return Ok(Progress::CaughtUp);
        }
        self.close(&archive).await.map(|()| Progress::Advanced)
    }

    /// Fails if a batch does not continue from the cut `last`, or from the standby's base (B12).
    fn check_batch(&self, number: u64, batch: &Batch, last: Option<Cut>) -> Result<(), Error> {
        let source = self.source();
        let base = BaseName::parse(&source.base).filter(|it| it.usable == number);
        let cuts = last.map(|it| it.timestamp).into_iter();
        let is_continued = cuts
            .chain(base.map(|it| it.timestamp))
            .all(|it| continues(batch, it));
        let problem = match (batch.closed_by, &batch.successor[..]) {
            (0, _) if batch.series != source.series => return Err(gap(&batch.gap_reason)),
            (0, _) if !is_continued => return Err(gap(ARCHIVE_HAS_GONE_BACK)),
            (0, _) => return self.check_version(batch.cluster_version),
            (_, "") => format!("{OTHER_WAS_PROMOTED}, and writes no archive"),
            (_, url) => format!("{OTHER_WAS_PROMOTED}: run `standby follow {url}`"),
        };
        Err(Error::Refused(problem))
    }

    /// Fails if the archive no longer ends with the batch that the standby has replayed.
    async fn check_last_batch(&self, archive: &Archive) -> Result<(), Error> {
        let record = self.coordinator.record();
        let is_current = match archive.find_batch(record.batch).await? {
            Some(batch) => {
                batch.cuts.last().map(|it| it.timestamp) == record.cut.map(|it| it.timestamp)
            }
            None => record.batch == 0 || archive.has_batch(record.batch).await?,
        };
        is_current.ok_or_else(|| gap(ARCHIVE_HAS_GONE_BACK))
    }

    /// Fails if another standby was promoted by force, which leaves a fence but no closing batch.
    async fn check_fence(&self) -> Result<(), Error> {
        let (coordinator, source) = (self.coordinator, self.source());
        if source.fence_secret.is_empty() {
            return Ok(());
        }
        let fence = coordinator.fence(&source.url, &source.fence_secret)?;
        if fence.is_raised_by_other(coordinator.cluster_id()).await? {
            return Err(Error::Refused(format!(
                "{OTHER_WAS_PROMOTED} by force: follow its archive with a new cluster"
            )));
        }
        Ok(())
    }

    fn check_version(&self, needed: u32) -> Result<(), Error> {
        if self.coordinator.cluster_version() < needed {
            return Err(Error::Refused(format!(
                "the archive needs cluster version {needed}: upgrade the standby, and run `config set cluster_version {needed}` there"
            )));
        }
        Ok(())
    }

    /// Fails if a region has lost replayed writes.
    async fn check_regions(&self) -> Result<(), Error> {
        self.send(Replay::default()).await
    }

    async fn load_base(&self, archive: &Archive, name: BaseName) -> Result<(), Error> {
        let base = archive.base(&name).await?;
        self.check_version(base.cluster_version)?;
        if self.source().prefixes.is_empty() && !base.borders.is_empty() {
            self.coordinator.host.split(base.borders).await?;
        }
        self.apply(&Vec::from_iter(numbered(0, base.segments)))
            .await?;
        self.coordinator
            .update(&|it| {
                (it.batch, it.source.get_or_insert_default().series) = (base.after, base.series)
            })
            .await
    }

    async fn replay_batches(&self, first: u64, batches: Vec<Batch>) -> Result<(), Error> {
        let (coordinator, until) = (self.coordinator, self.source().until);
        let (mut segments, mut whole, mut cut) = (Vec::new(), first - 1, None);
        let mut newest = Batch::default();
        for (number, mut batch) in (first..).zip(batches) {
            let cuts = batch
                .cuts
                .partition_point(|it| until == 0 || it.timestamp <= until);
            let all = numbered(number, take(&mut batch.segments));
            segments.extend(all.filter(|it| (it.cut as usize) < cuts));
            cut = batch.cuts[..cuts].last().copied().or(cut);
            let is_whole = cuts == batch.cuts.len();
            if cuts > 0 {
                batch.configuration = batch.configuration.or(newest.configuration);
                newest = batch;
            }
            if !is_whole {
                break;
            }
            whole = number;
        }
        let cut = cut.ok_or_else(|| {
            Error::Refused("the archive no longer has the requested cut".to_owned())
        })?;
        // Damage must stop the standby at a cut. The temporary one of a restore, which has prefixes, just fails.
        let is_checked = self.source().prefixes.is_empty();
        for part in self.requests(if is_checked { &segments } else { &[] }) {
            self.send(Replay {
                segments: part.to_vec(),
                only_checks: true,
                ..Replay::default()
            })
            .await?;
        }
        if !segments.is_empty()
            && self
                .source()
                .needed
                .is_none_or(|it| it.timestamp < cut.timestamp)
        {
            coordinator
                .update(&|it| it.source.get_or_insert_default().needed = Some(cut))
                .await?;
        }
        self.apply(&segments).await?;
        self.adopt_batch(&newest, &|it| (it.batch, it.cut) = (whole, Some(cut)))
            .await
    }

    /// Stores what a promotion needs from a batch, because the archive may be lost by then (B13). Makes a
    /// further change to the record in the same step.
    async fn adopt_batch(
        &self,
        batch: &Batch,
        change: &(dyn Fn(&mut Record) + Sync),
    ) -> Result<(), Error> {
        let coordinator = self.coordinator;
        if let Some(configuration) = &batch.configuration {
            coordinator
                .store_configuration(configuration.clone())
                .await?;
        }
        coordinator
            .update(&|it| {
                let source = it.source.get_or_insert_default();
                source.fence_secret = batch.fence_secret.clone();
                source.options.clone_from(&batch.options);
                source.has_configuration |= batch.configuration.is_some();
                change(it);
            })
            .await
    }

    async fn apply(&self, segments: &[Segment]) -> Result<(), Error> {
        let watermarks = self.coordinator.record().cut.and_then(|it| it.watermarks);
        for part in self.requests(segments) {
            self.send(Replay {
                segments: part.to_vec(),
                watermarks,
                ..Replay::default()
            })
            .await?;
            let bytes: u64 = part.iter().map(|it| u64::from(it.len)).sum();
            self.coordinator
                .update(&|it| it.source.get_or_insert_default().replayed_bytes += bytes)
                .await?;
        }
        Ok(())
    }

    /// Divides segments among requests.
    fn requests<'s>(&self, mut segments: &'s [Segment]) -> Vec<&'s [Segment]> {
        let bytes_max = STORE_BYTES_MAX * self.coordinator.stores().len() as u64;
        let mut parts = Vec::new();
        while !segments.is_empty() {
            let mut bytes = 0;
            let fitting = segments.iter().take(REQUEST_SEGMENTS_MAX).take_while(|it| {
                bytes += u64::from(it.len);
                bytes <= bytes_max
            });
            let (part, rest) = segments.split_at(fitting.count().max(1));
            parts.push(part);
            segments = rest;
        }
        parts
    }

    async fn send(&self, replay: Replay) -> Result<(), Error> {
        let Source {
            url,
            base,
            prefixes,
            ..
        } = self.source();
        let request = self.coordinator.request(
            &url,
            Step::Replay(Replay {
                base,
                prefixes,
                ..replay
            }),
        );
        self.coordinator
            .sweep(Activity::Batch, &request, &mut |_| {})
            .await
    }
}

fn gap(reason: &str) -> Error {
    let reason = match reason {
        "" => String::new(),
        reason => format!(", because {reason}"),
    };
    Error::Refused(format!(
        "the archive has a gap{reason}: `standby reload` loads its newest base"
    ))
}

/// Adds the remedy to the error for a missing batch.
fn suggest_reload(error: Error) -> Error {
    match error {
        Error::Refused(text) => Error::Refused(format!(
            "{text}; if it is older than the history, or does not return, run `standby reload`"
        )),
        other => other,
    }
}

fn numbered(batch: u64, segments: Vec<Segment>) -> impl Iterator<Item = Segment> {
    segments
        .into_iter()
        .zip(0..)
        .map(move |(it, index)| Segment { batch, index, ..it })
}
