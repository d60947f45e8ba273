//! Writes the files of batches and bases.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::{FutureExt, TryStreamExt, stream};
use tinykv_archive::ranges::{self, Positions};
use tinykv_archive::{Archive, SegmentWriter};
use tinykv_command::archive::EngineWrite;
use tinykv_lsm::{Snapshot, TableImage};
use tinykv_machine::apply::MachineState;
use tinykv_machine::{archive, space};
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::archive::{ArchiveRequest, ArchiveResponse, ExportBase, ExportChanges, Segment};
use tinykv_replica::{KeyRange, RegionState};

use super::{ArchiveService, LedRegion, REGIONS_AT_ONCE, TIME_MAX, busy, malformed};
use crate::context::throttle::Throttle;
use crate::serve::ServeError;

/// The export of a base takes no further region after this time, so that its progress can be saved.
const CALL_TIME: Duration = Duration::from_secs(5);

/// The export of a batch takes no further region beyond this estimated size.
const CALL_BYTES: u64 = 256 << 20;

/// Maximum number of a batch's cuts that have changes. The coordinator sends far fewer.
const CHANGED_CUTS_MAX: usize = 4_096;

/// The number of files that an export uploads at once.
const UPLOADS_AT_ONCE: usize = 8;

/// A standby is split before each region of at least this size.
const BORDER_BYTES_MIN: u64 = 16 << 20;

/// A range that remains to be read.
struct Scan {
    snapshot: Snapshot,
    range: KeyRange,
    /// For a range of a journal, the index of its cut.
    cut: Option<u32>,
}

/// The owner of the files that are written.
enum Purpose<'a, 'b> {
    /// The batch with this number.
    Batch(u64),
    Base(ExportBase, &'a mut Throttle<'b>),
}

impl ArchiveService {
    pub(super) async fn export_changes(
        &self,
        request: &ArchiveRequest,
        export: ExportChanges,
    ) -> Result<ArchiveResponse, ServeError> {
        let (mut response, mut sources, mut bytes) = (ArchiveResponse::default(), Vec::new(), 0);
        for regions in self.led_regions(&request.spans).chunks(REGIONS_AT_ONCE) {
            let snapshots = join_all(
                regions
                    .iter()
                    .map(|led| self.snapshot_in_series(led, request.series)),
            );
            for (led, snapshot) in regions.iter().zip(snapshots.await) {
                if bytes < CALL_BYTES {
                    let journal = archive::range(&space::bounds(&led.region));
                    let added = snapshot.map(|it| sources.push((it, led.clone())));
                    bytes += added.as_ref().map_or(0, |()| {
                        self.shared
                            .platform
                            .lsm()
                            .raw_bytes(&journal.start, &journal.end)
                    });
                    led.report(added, &mut response);
                }
            }
        }
        let batch = export.batch;
        let scans = self
            .on_pool(move || journal_scans(&sources, export))
            .await?;
        if !scans.is_empty() {
            let archive = self.open_for_writing(&request.url).await?;
            response.segments = self
                .write_files(&archive, Purpose::Batch(batch), scans)
                .await?;
        }
        Ok(response)
    }

    pub(super) async fn export_base(
        &self,
        request: &ArchiveRequest,
        export: ExportBase,
    ) -> Result<ArchiveResponse, ServeError> {
        let (mut response, regions) =
            (ArchiveResponse::default(), self.led_regions(&request.spans));
        if regions.is_empty() {
            return Ok(response);
        }
        let (archive, platform) = (
            self.open_for_writing(&request.url).await?,
            self.shared.platform.as_ref(),
        );
        let (until, mut throttle) = (
            self.deadline(CALL_TIME),
            Throttle::new(platform, &self.shared.cluster),
        );
        for led in regions {
            let snapshot = self.snapshot_in_series(&led, request.series).await;
            if let Ok(snapshot) = &snapshot {
                let ranges = led
                    .spans
                    .iter()
                    .flat_map(|it| archive::archived_ranges(&ranges::bounds(it)));
                let scans = ranges
                    .map(|range| Scan {
                        snapshot: snapshot.clone(),
                        range,
                        cut: None,
                    })
                    .collect();
                let purpose = Purpose::Base(export, &mut throttle);
                let segments = self.write_files(&archive, purpose, scans).await?;
                if segments.iter().map(|it| u64::from(it.len)).sum::<u64>() >= BORDER_BYTES_MIN {
                    response.borders.push(led.region.start.clone());
                }
                response.segments.extend(segments);
            }
            led.report(snapshot.map(drop), &mut response);
            if platform.now() >= until && !response.done.is_empty() {
                break;
            }
        }
        Ok(response)
    }

    async fn open_for_writing(&self, url: &str) -> Result<Archive, ServeError> {
        let archive = self.open(url).await?;
        archive.place.check_encryption().await?;
        Ok(archive)
    }

    /// Returns a snapshot with all records of the series that any cut so far includes and no batch has.
    async fn snapshot_in_series(
        &self,
        led: &LedRegion,
        series: u64,
    ) -> Result<Snapshot, ServeError> {
        let snapshot = self
            .snapshot_as_leader(&led.target, self.deadline(TIME_MAX))
            .await?;
        let region = led.region.id;
        self.on_pool(move || {
            let stored = snapshot.get(&space::region_state_key(region))?;
            let state = stored
                .and_then(|it| MachineState::decode(&RegionState::decode(&it).ok()?.machine).ok());
            let has_records = state
                .is_some_and(|it| it.archive.series.0 == series && it.archive.mode.has_records());
            has_records
                .then_some(snapshot)
                .ok_or_else(|| busy("it does not record the series"))
        })
        .await
    }

    /// Builds one file after the other, while the earlier ones are uploaded.
    async fn write_files(
        &self,
        archive: &Archive,
        purpose: Purpose<'_, '_>,
        scans: VecDeque<Scan>,
    ) -> Result<Vec<Segment>, ServeError> {
        let (batch, rewrite_before_ms, throttle) = match purpose {
            Purpose::Batch(number) => (number, 0, None),
            Purpose::Base(export, throttle) => (0, export.rewrite_before_ms, Some(throttle)),
        };
        let files = stream::try_unfold((scans, throttle), |(mut scans, mut throttle)| async move {
            if scans.is_empty() {
                return Ok::<_, ServeError>(None);
            }
            let keys = archive.place.keys().clone();
            let fill = move || Ok((fill_file(&mut scans)?.finish(&keys), scans));
            let (file, scans) = match &mut throttle {
                None => self.on_pool(fill).await?,
                Some(throttle) => {
                    let (filled, worked) = self.on_pool(throttle.timed(fill)).await?;
                    throttle.maybe_sleep(worked).await;
                    filled
                }
            };
            Ok(Some((file, (scans, throttle))))
        });
        let uploads = files.map_ok(|file| async move {
            let Some((segments, contents)) = file else {
                return Ok(Vec::new());
            };
            archive
                .write_file(batch, &segments[0], contents, rewrite_before_ms)
                .await?;
            Ok(segments)
        });
        uploads
            .try_buffered(UPLOADS_AT_ONCE)
            .try_concat()
            .boxed()
            .await
    }
}

/// Returns the records of each cut, in about the order in which a standby reads them.
fn journal_scans(
    sources: &[(Snapshot, LedRegion)],
    export: ExportChanges,
) -> Result<VecDeque<Scan>, ServeError> {
    let changed = export.cuts.iter().filter(|it| !it.positions.is_empty());
    if changed.count() > CHANGED_CUTS_MAX {
        return Err(malformed());
    }
    let from = Positions::from_iter(export.from);
    let cuts = Vec::from_iter(
        export
            .cuts
            .into_iter()
            .map(|it| Positions::from_iter(it.positions)),
    );
    let mut scans = Vec::new();
    for (snapshot, led) in sources {
        for span in &led.spans {
            for (anchor, _) in archive::anchors(snapshot, &ranges::bounds(span))? {
                if anchor != led.region.start && planted(Mutant::RetiredJournalSkipped) {
                    continue;
                }
                let mut after = from.at(&anchor).unwrap_or_default();
                for (cut, last) in (0..)
                    .zip(&cuts)
                    .filter_map(|(cut, it)| Some((cut, it.at(&anchor)?)))
                {
                    if after < last {
                        let range =
                            archive::between(&anchor, std::mem::replace(&mut after, last), last);
                        scans.push((
                            last.version,
                            Scan {
                                snapshot: snapshot.clone(),
                                range,
                                cut: Some(cut),
                            },
                        ));
                    }
                }
            }
        }
    }
    scans.sort_by_key(|(version, scan)| (scan.cut, *version));
    Ok(scans.into_iter().map(|(_, scan)| scan).collect())
}

/// Reads from the first scans until a file is full.
fn fill_file(scans: &mut VecDeque<Scan>) -> Result<SegmentWriter, ServeError> {
    let mut writer = SegmentWriter::default();
    while let Some(scan) = scans.front_mut() {
        let mut iter = scan
            .snapshot
            .iter_once(&scan.range.start, &scan.range.end)?;
        while iter.next()? {
            if writer.is_full() {
                scan.range.start = Bytes::copy_from_slice(iter.key());
                return Ok(writer);
            }
            match scan.cut {
                Some(cut) => add_record(
                    &mut writer,
                    cut,
                    archive::position_of(iter.key()).version,
                    iter.value(),
                )?,
                None => writer.add(
                    0,
                    0,
                    &EngineWrite::Put(Bytes::copy_from_slice(iter.key()), iter.value()),
                ),
            }
        }
        writer.end_segment();
        scans.pop_front();
    }
    Ok(writer)
}

fn add_record(
    writer: &mut SegmentWriter,
    cut: u32,
    version: u64,
    record: Bytes,
) -> Result<(), ServeError> {
    let malformed =
        |error| ServeError::Storage(format!("a record for the archive is malformed: {error}"));
    for write in EngineWrite::decode_all(record).map_err(malformed)? {
        let EngineWrite::Table(table) = write else {
            writer.add(cut, version, &write);
            continue;
        };
        for (key, value) in TableImage::parse(table)?.pairs()? {
            writer.add(cut, version, &EngineWrite::Put(key, value));
        }
    }
    Ok(())
}
