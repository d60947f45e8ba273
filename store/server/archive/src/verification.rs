//! Reads every file of an archive, and checks that its batches form one history.

use std::collections::BTreeSet;

use futures::{StreamExt, TryStreamExt, stream};
use tinykv_backup::Error;
use tinykv_proto::archive::{Base, Batch, Cut, Segment};

use crate::files::batch_name;
use crate::history::{continues, goes_back};
use crate::ranges::Positions;
use crate::{Archive, BaseName, Catalog};

const REQUESTS_AT_ONCE: usize = 8;

/// The result of a verification.
#[derive(Debug, Default)]
pub struct Findings {
    /// The files that are damaged or missing, and the batches and bases of another history.
    pub damage: Vec<Error>,
    /// The first cut of each series after a gap, with the reason for the gap if the primary gave one.
    pub new_series: Vec<(Cut, String)>,
}

/// A verification in progress.
struct Verification<'a> {
    archive: &'a Archive,
    catalog: Catalog,
    advanced: &'a (dyn Fn(u64) + Sync),
}

impl Archive {
    /// Reads every file. Marks the damage as gaps, and unmarks what is whole again. Calls `advanced` with
    /// the stored size of each file.
    pub async fn verify(&self, advanced: &(dyn Fn(u64) + Sync)) -> Result<Findings, Error> {
        let verification = Verification {
            archive: self,
            catalog: self.catalog().await?,
            advanced,
        };
        let (mut findings, mut whole) = (Findings::default(), BTreeSet::new());
        for name in &verification.catalog.bases {
            let damage = verification.verify_base(name, &mut whole).await?;
            findings.damage.extend(damage);
        }
        verification.verify_batches(&mut findings).await?;
        Ok(findings)
    }
}

impl Verification<'_> {
    /// `whole` has the files that earlier bases have verified.
    async fn verify_base(
        &self,
        name: &BaseName,
        whole: &mut BTreeSet<String>,
    ) -> Result<Vec<Error>, Error> {
        let archive = self.archive;
        let Some(Base { mut segments, .. }) = archive.read(&name.path()).await? else {
            return Ok(Vec::from_iter(archive.base(name).await.err()));
        };
        let usable = archive.find_batch(name.usable).await?;
        if usable.is_some_and(|it| it.cuts.iter().all(|cut| cut.timestamp != name.timestamp)) {
            let error = archive.mark_foreign(&name.to_string(), &name.path()).await;
            return Ok(vec![error]);
        }
        segments.retain(|it| !whole.contains(&it.file));
        let damage = self.verify_files(0, name.to_string(), &segments).await?;
        if damage.is_empty() {
            whole.extend(segments.into_iter().map(|it| it.file));
            self.unmark(name.to_string()).await?;
        }
        Ok(damage)
    }

    async fn verify_batches(&self, findings: &mut Findings) -> Result<(), Error> {
        let Some((base, last)) = self.catalog.bases.first().zip(self.catalog.batches.last()) else {
            return Ok(());
        };
        let reads = Vec::from_iter((base.after + 1..=*last).map(|it| self.verify_batch(it)));
        let mut reads = stream::iter(reads).buffered(REQUESTS_AT_ONCE);

        // Compare each batch with its predecessor, unless that is unreadable.
        let (mut previous, mut positions) = (None::<Batch>, Positions::default());
        while let Some((number, batch, damage)) = reads.try_next().await? {
            let is_whole = damage.is_empty();
            findings.damage.extend(damage);
            let earlier = std::mem::replace(&mut previous, batch);
            let Some(batch) = &previous else {
                continue;
            };
            let changes = Positions::from_iter(batch.positions.iter().cloned());
            let is_foreign = earlier.is_some_and(|earlier| {
                earlier.series != batch.series
                    || !continues(batch, earlier.cuts[earlier.cuts.len() - 1].timestamp)
                    || goes_back(&positions, &changes)
            });
            if batch.is_first {
                let reason = batch.gap_reason.clone();
                findings.new_series.push((batch.cuts[0], reason));
            } else if is_foreign {
                let (name, path) = (batch_name(number), format!("batch {number}"));
                findings
                    .damage
                    .push(self.archive.mark_foreign(&name, &path).await);
            } else if is_whole {
                self.unmark(batch_name(number)).await?;
            }
            if batch.is_first || is_foreign {
                positions = Positions::default();
            }
            positions.advance(&changes);
        }
        Ok(())
    }

    /// Returns the number, the batch if it is readable, and the damage.
    async fn verify_batch(&self, number: u64) -> Result<(u64, Option<Batch>, Vec<Error>), Error> {
        let Some(batch) = self.archive.find_batch(number).await? else {
            let damage = Vec::from_iter(self.archive.batch(number).await.err());
            return Ok((number, None, damage));
        };
        let damage = self.verify_files(number, String::new(), &batch.segments);
        let damage = damage.await?;
        Ok((number, Some(batch), damage))
    }

    async fn verify_files(
        &self,
        batch: u64,
        base: String,
        segments: &[Segment],
    ) -> Result<Vec<Error>, Error> {
        let (archive, base, mut seen) = (self.archive, &base, BTreeSet::new());
        let files = segments.iter().filter(|it| seen.insert(&it.file));
        let checks = Vec::from_iter(files.map(|segment| async move {
            let stored = archive.read_file(batch, segment).await?;
            (self.advanced)(stored.len() as u64);
            Ok::<_, Error>(match archive.unpack(segment.file.as_bytes(), stored)? {
                Some(_) => Vec::new(),
                None => vec![archive.mark_damaged(batch, base, segment).await],
            })
        }));
        let checks = stream::iter(checks).buffered(REQUESTS_AT_ONCE);
        checks.try_concat().await
    }

    async fn unmark(&self, name: String) -> Result<(), Error> {
        if self.catalog.gaps.contains(&name) {
            self.archive.place.delete(&format!("gaps/{name}")).await?;
        }
        Ok(())
    }
}
