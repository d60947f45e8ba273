//! Writes one batch.

use std::collections::BTreeSet;
use std::mem::take;

use bytes::Bytes;
use prost::Message;
use tinykv_backup::Error;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::archive::archive_request::Step;
use tinykv_proto::archive::{
    ArchiveRequest, Batch, Cut, ExportChanges, KeyUse, Period, Segment, Span, Target,
};
use tinykv_proto::placement::ArchiveRecordRequest;

use super::batches::to_list;
use super::{PendingCut, Primary};
use crate::catalog::LOGICAL_BITS;
use crate::coordinator::Activity;
use crate::ranges::{Positions, subtract};
use crate::{Archive, periods};

/// A batch lists the periods of this many times the archive's history, which pruning may exceed.
const PERIOD_KEEPS: u64 = 3;

/// The number of keys that a batch lists: those that were used last.
const KEY_USES_MAX: usize = 64;

/// The end of the archive. All but the number is empty if the newest batch is of another series.
pub(super) struct Tail {
    /// The number of the newest batch.
    pub(super) number: u64,
    pub(super) positions: Positions,
    /// The last cut.
    cut: Cut,
    pub(super) periods: Vec<Period>,
    key_uses: Vec<KeyUse>,
    configuration: Option<Bytes>,
    pub(super) total_bytes: u64,
}

/// A batch that is being written. The next try after an error keeps the files that exist.
pub(super) struct Draft {
    cuts: Vec<PendingCut>,
    /// The keys whose records are in files, and the segments of those.
    done: Vec<Span>,
    segments: Vec<Segment>,
}

impl Draft {
    pub(super) fn new(cuts: Vec<PendingCut>) -> Draft {
        Draft {
            cuts,
            done: Vec::new(),
            segments: Vec::new(),
        }
    }
}

impl Tail {
    /// `newest` has all positions.
    pub(super) fn new(number: u64, newest: Option<Batch>) -> Tail {
        let mut newest = newest.unwrap_or_default();
        if newest.periods.is_empty() {
            newest.periods = Vec::from_iter(newest.cuts.last().map(periods::all_until));
        }
        Tail {
            number,
            positions: newest.positions.into_iter().collect(),
            cut: newest.cuts.pop().unwrap_or_default(),
            periods: newest.periods,
            key_uses: newest.key_uses,
            configuration: newest.configuration,
            total_bytes: newest.total_bytes,
        }
    }
}

impl Primary<'_> {
    /// Writes the next batch, and returns whether it continues the archive.
    pub(super) async fn append(&self, tail: &mut Tail, draft: &mut Draft) -> Result<bool, Error> {
        let (coordinator, number) = (self.coordinator, tail.number + 1);
        let archive = coordinator.open_target(&self.target.url).await?;
        archive.place.check_encryption().await?;
        let mut positions = tail.positions.clone();
        draft
            .cuts
            .iter()
            .for_each(|it| positions.advance(&it.changes));
        let changes = positions.changes_since(&tail.positions);

        // The files exist before any batch names them.
        self.export_changes(tail, draft, &positions).await?;
        if let Err(error) = super::bases::check_keys(&archive, &draft.segments) {
            *draft = Draft::new(take(&mut draft.cuts));
            return Err(error);
        }
        if planted(Mutant::TrimBeforeBatch) {
            self.trim(&changes).await;
        }
        let mut batch = self.next_batch(tail, &draft.cuts, draft.segments.clone());
        add_key_uses(&mut batch, archive.place.keys().first_id());

        // The stores note the cut before any batch says that they have (B12).
        let cut = batch.cuts[batch.cuts.len() - 1];
        let stores = self.answered.lock().clone();
        batch.witnesses = coordinator.gather_witnesses(&stores, cut.timestamp).await;

        // Placement's answer follows the cuts, so the batch has every user that their writes could have.
        let request = ArchiveRecordRequest {
            wants_configuration: true,
            ..ArchiveRecordRequest::default()
        };
        let cluster = coordinator.host.placement(request).await?;
        let configuration = cluster.configuration.map(|it| it.encode_to_vec().into());
        batch.cluster_version = cluster.cluster_version;
        batch.positions = to_list(if batch.is_full { &positions } else { &changes }).positions;
        if batch.is_full || configuration != tail.configuration {
            batch.configuration.clone_from(&configuration);
        }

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
            periods: batch.periods,
            key_uses: batch.key_uses,
            configuration,
            total_bytes: batch.total_bytes,
        };
        Ok(true)
    }

    /// Makes the leaders write their records up to `positions`. Leaves the segments in the order of replay.
    async fn export_changes(
        &self,
        tail: &Tail,
        Draft {
            cuts,
            done,
            segments,
        }: &mut Draft,
        positions: &Positions,
    ) -> Result<(), Error> {
        let coordinator = self.coordinator;
        let export = ExportChanges {
            batch: tail.number + 1,
            from: to_list(&tail.positions.changes_since(positions)).positions,
            cuts: cuts.iter().map(|it| to_list(&it.changes)).collect(),
        };
        let request = ArchiveRequest {
            spans: subtract(
                &positions.changes_since(&tail.positions).spans(),
                done.clone(),
            ),
            ..coordinator.request(&self.target.url, Step::ExportChanges(export))
        };
        coordinator
            .sweep(Activity::Batch, &request, &mut |it| {
                done.extend(it.done);
                segments.extend(it.segments);
            })
            .await?;
        // The sort is stable, and regions with one version have no key in common.
        let ignores_version = planted(Mutant::ReplayIgnoresVersion);
        segments.sort_by_key(|it| (it.cut, if ignores_version { 0 } else { it.version }));
        Ok(())
    }

    /// Returns the next batch, without its positions and the parts that other processes supply.
    fn next_batch(&self, tail: &Tail, cuts: &[PendingCut], segments: Vec<Segment>) -> Batch {
        let (record, number) = (self.coordinator.record(), tail.number + 1);
        let is_first = tail.positions.iter().len() == 0;
        // A restore from a base then needs no earlier batch, whose key may be retired.
        let began = cuts[cuts.len() - 1].began;
        let ends_base = self.wanted_after.lock().is_some_and(|it| it < began);
        let origin = record.origin.filter(|it| is_first && it.is_continued);
        let bytes: u64 = segments.iter().map(|it| u64::from(it.len)).sum();
        let mut batch = Batch {
            series: record.series,
            number,
            previous: tail.cut.timestamp,
            is_first,
            is_full: is_first || ends_base || number.is_multiple_of(Archive::FULL_BATCH_INTERVAL),
            continues: origin.and_then(|it| it.cut).map_or(0, |it| it.timestamp),
            cuts: cuts.iter().map(|it| it.cut).collect(),
            total_bytes: tail.total_bytes + bytes,
            segments,
            fence_secret: record.fence_secret,
            periods: tail.periods.clone(),
            key_uses: tail.key_uses.clone(),
            options: Some(Target {
                url: String::new(),
                ..self.target.clone()
            }),
            ..Batch::default()
        };
        if is_first && number > 1 {
            batch.gap_reason = record.gap_reason;
        }
        periods::extend(&mut batch, self.coordinator.timing.batch);
        let age_max = self
            .target
            .keep_ms
            .saturating_mul(PERIOD_KEEPS << LOGICAL_BITS);
        periods::shorten(
            &mut batch.periods,
            tail.cut.timestamp.saturating_sub(age_max),
        );
        batch
    }
}

/// Records that a batch needs the keys of its files, and `own`.
fn add_key_uses(batch: &mut Batch, own: u64) {
    let mut ids = BTreeSet::from_iter(batch.segments.iter().map(|it| it.key_id).chain([own]));
    ids.remove(&0);
    batch.key_uses.retain(|it| !ids.contains(&it.key_id));
    batch.key_uses.extend(ids.into_iter().map(|key_id| KeyUse {
        key_id,
        batch: batch.number,
    }));
    let excess = batch.key_uses.len().saturating_sub(KEY_USES_MAX);
    batch.key_uses.drain(..excess);
}
