//! Measures the regions that this store leads, and splits those that have grown too large.
//!
//! A region's live data in tables is measured again only after a flush of its writes, after a compaction
//! or new garbage in its range, or when its heartbeat finds no current measurement. Its size also includes
//! memtables. Those are not compressed yet, so only tables cause a split.
//!
//! Scattered writes put every region into every flush, so a large region keeps its measurement until
//! it has received a sixteenth of its size.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_keys::engine::Kind;
use tinykv_lsm::{Contents, Lsm, OriginId};
use tinykv_machine::space;
use tinykv_node::regions::directory::RegionEntry;
use tinykv_node::storage::flushed::FlushedIndexes;
use tinykv_raft::GroupId;
use tinykv_replica::{KeyRange, Region, RegionEpoch};

use super::{SplitError, SplitPoints, SplitReason};
use crate::context::background::regions_between;
use crate::context::platform::Platform;
use crate::regions::{RegionsContext, boundaries};

/// Interval between scans for regions that have grown.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of splits started in one scan.
const SPLITS_MAX: usize = 4;
/// Multiple of the split size from which a region is split even if Redis units cross its middle.
const CROSSED_FACTOR_MAX: u64 = 4;

/// Maximum number of regions that one scan measures for compactions and garbage.
const RESIZED_MAX: usize = 256;

/// From `LARGE_BYTES` on, a region is measured again after growing by `1 / GROWTH_DIVISOR`.
const LARGE_BYTES: u64 = 16 << 20;
const GROWTH_DIVISOR: u64 = 16;

/// The live contents in tables of the regions led here, as last measured.
#[derive(Debug, Default)]
pub struct Sizes {
    known: Mutex<BTreeMap<GroupId, Measurement>>,
    /// The regions that the next scan must measure.
    wanted: Mutex<BTreeSet<GroupId>>,
}

/// A region's last measurement, with its flushed index and version at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Measurement {
    flushed: u64,
    version: u64,
    /// The region's bytes in memtables.
    unflushed_bytes: u64,
    /// The value of [`bytes_written`].
    written: u64,
    contents: Contents,
}

impl Sizes {
    /// Returns a region's live contents, including memtables. May read index blocks, and the data of a
    /// small region.
    pub(crate) fn contents(&self, lsm: &Lsm, region: &Region, written: u64) -> Contents {
        let origin = OriginId(region.id.0);
        let flushed = lsm.flushed_of(origin);
        let unflushed = (lsm.applied(origin) > flushed).then(|| space::sized_ranges(region));
        let in_memory = unflushed
            .iter()
            .flatten()
            .map(|range| {
                let Contents { bytes, entries } = lsm.live_in_memory(&range.start, &range.end);
                let entries = if holds_keys(range) { entries } else { 0 };
                Contents { bytes, entries }
            })
            .sum();
        let known = self.known.lock().get(&region.id).copied();
        let current = known.filter(|it| {
            it.version == region.epoch.version
                && (it.flushed == lsm.flushed_of(origin) || it.is_close(written))
        });
        let in_tables = current.unwrap_or_else(|| {
            self.wanted.lock().insert(region.id);
            Measurement::take(lsm, region, written)
        });
        [in_memory, in_tables.contents].into_iter().sum()
    }

    /// Returns the regions that any flush may enlarge. After a split or a merge, a region's keys in
    /// memtables were written by another group, so their flush need not advance its flushed index.
    fn awaiting_flush(&self) -> Vec<GroupId> {
        let known = self.known.lock();
        let waiting = known.iter().filter(|(_, it)| it.unflushed_bytes > 0);
        waiting.map(|(group, _)| *group).collect()
    }

    /// Drops the measurement of a region that is no longer led here.
    pub(crate) fn forget(&self, group: GroupId) {
        self.known.lock().remove(&group);
    }
}

impl Measurement {
    /// Returns whether the writes since the measurement are too few to matter.
    fn is_close(&self, written: u64) -> bool {
        let (bytes, added) = (
            self.contents.bytes,
            written.abs_diff(self.written) + self.unflushed_bytes,
        );
        bytes >= LARGE_BYTES && added < bytes / GROWTH_DIVISOR
    }

    fn take(lsm: &Lsm, region: &Region, written: u64) -> Measurement {
        let (ranges, flushed) = (
            space::sized_ranges(region),
            lsm.flushed_of(OriginId(region.id.0)),
        );
        let sum = |measure: fn(&Lsm, &Bytes, &Bytes) -> u64| -> u64 {
            ranges
                .iter()
                .map(|it| measure(lsm, &it.start, &it.end))
                .sum()
        };
        let unflushed_bytes = sum(|lsm, start, end| lsm.live_in_memory(start, end).bytes);
        let bytes = match sum(Lsm::live_in_tables) {
            // The estimate counts whole blocks, and a region with a few keys must not look empty.
            0 => sum(Lsm::live_within_blocks),
            estimate => estimate,
        };
        let of_keys = ranges.into_iter().filter(holds_keys);
        let entries = lsm.keys_in_tables(&Vec::from_iter(of_keys.map(|it| [it.start, it.end])));
        let contents = Contents { bytes, entries };
        Measurement {
            flushed,
            version: region.epoch.version,
            written,
            unflushed_bytes,
            contents,
        }
    }
}

/// Returns whether an engine range has one entry for each user key. The other ranges hold old versions,
/// locks and the parts of large values.
fn holds_keys(range: &KeyRange) -> bool {
    matches!(
        Kind::of(&range.start),
        Some(Kind::Raw | Kind::KeyspaceRaw | Kind::Newest)
    )
}

/// Splits regions of at least `split_size` bytes until the store stops. If `split_size` is 0, only
/// measures them.
pub async fn run(context: RegionsContext, split_size: u64) {
    let platform = context.platform.as_ref();
    boundaries::align_tables(&context.platform);
    let (mut flushes, mut resized, mut backlog) =
        (FlushedIndexes::default(), BTreeSet::new(), Vec::new());
    while !context.stop.is_requested() {
        resized.extend(resized_regions(platform).iter().map(|it| it.group()));
        if backlog.is_empty() {
            backlog.extend(std::mem::take(&mut resized));
        }
        let mut outdated = std::mem::take(&mut *context.sizes.wanted.lock());
        let flushed = flushes.take_advanced(platform.lsm());
        if !flushed.is_empty() {
            let has_grown = |group: &GroupId| {
                let known = context.sizes.known.lock().get(group).copied();
                !known.is_some_and(|it| it.is_close(bytes_written(platform, *group)))
            };
            outdated.extend(
                flushed
                    .into_keys()
                    .chain(context.sizes.awaiting_flush())
                    .filter(has_grown),
            );
        }
        outdated.extend(backlog.drain(backlog.len().saturating_sub(RESIZED_MAX)..));
        check_sizes(&context, outdated, split_size).await;
        tokio::select! {
        biased;
        () = context.stop.requested() => return,
        () = platform.sleep(CHECK_INTERVAL) => {}
        }
    }
}

/// Returns the size of all commands that this store has written as a region's leader.
pub(crate) fn bytes_written(platform: &dyn Platform, group: GroupId) -> u64 {
    platform
        .directory()
        .group(group)
        .map_or(0, |it| it.traffic().flow().bytes_written)
}

/// Returns the regions that compactions or garbage may have changed since the last call.
fn resized_regions(platform: &dyn Platform) -> Vec<Arc<RegionEntry>> {
    let mut regions = Vec::new();
    for bounds in platform.lsm().take_resized() {
        if bounds[0].first() != bounds[1].first() {
            return platform.directory().all();
        }
        if let Some(kind) = Kind::of(&bounds[0]).filter(|it| *it != Kind::Meta) {
            regions.extend(regions_between(platform, kind, &bounds));
        }
    }
    regions
}

async fn check_sizes(context: &RegionsContext, outdated: BTreeSet<GroupId>, split_size: u64) {
    let (platform, sizes) = (context.platform.as_ref(), &context.sizes);
    let state_if_led = |group| {
        let view = platform.directory().group(group)?.view();
        view.state.clone().filter(|_| view.leads)
    };
    let led = Vec::from_iter(outdated.into_iter().filter_map(state_if_led));
    if led.is_empty() {
        return;
    }
    let shared = Arc::clone(&context.platform);
    let measure = move || {
        Vec::from_iter(led.into_iter().map(|it| {
            (
                Measurement::take(
                    shared.lsm(),
                    &it.region,
                    bytes_written(shared.as_ref(), it.region.id),
                ),
                it,
            )
        }))
    };
    let mut begun = 0;
    for (measurement, state) in platform.on_pool(measure).await.unwrap_or_default() {
        let (region, bytes) = (&state.region, measurement.contents.bytes);
        if state_if_led(region.id).is_none() {
            continue;
        }
        sizes.known.lock().insert(region.id, measurement);
        match bytes.checked_div(split_size) {
            None | Some(0) => {}
            Some(_) if begun == SPLITS_MAX => drop(sizes.wanted.lock().insert(region.id)),
            Some(factor) => {
                begun += 1;
                let places = if factor < CROSSED_FACTOR_MAX {
                    SplitPoints::UncrossedMiddle
                } else {
                    SplitPoints::Middle
                };
                start_split(context, region.id, region.epoch, places, bytes);
            }
        }
    }
}

fn start_split(
    context: &RegionsContext,
    group: GroupId,
    epoch: RegionEpoch,
    places: SplitPoints,
    bytes: u64,
) {
    let (splitter, sizes) = (Arc::clone(&context.splitter), Arc::clone(&context.sizes));
    let split = async move {
        tracing::debug!(%group, bytes, "the region is large");
        let split = splitter.split(group, Some(epoch), places, SplitReason::Size);
        match split.await {
            Ok(_) => {}
            // The next attempt waits for more data.
            Err(problem @ (SplitError::NoMiddle | SplitError::Crossed)) => {
                splitter.log_failure(group, &problem)
            }
            Err(problem) => {
                splitter.log_failure(group, &problem);
                sizes.wanted.lock().insert(group);
            }
        }
    };
    context.platform.spawn("split by size", Box::pin(split));
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tinykv_env::SimEnv;
    use tinykv_lsm::{LsmOptions, WriteBatch};

    use super::*;

    #[test]
    fn a_large_region_keeps_its_measurement_until_it_has_grown_by_a_sixteenth() {
        let contents = Contents {
            bytes: 64 << 20,
            entries: 1,
        };
        let known = Measurement {
            flushed: 1,
            version: 1,
            unflushed_bytes: 1 << 20,
            written: 10 << 20,
            contents,
        };
        assert!(known.is_close(12 << 20) && !known.is_close(13 << 20));
    }

    #[test]
    fn only_changed_regions_are_measured_again() {
        let lsm = Lsm::open(
            SimEnv::new(1).shared(),
            Path::new("tree"),
            LsmOptions::default(),
        )
        .expect("open");
        let (sizes, mut region) = (Sizes::default(), Region::default());
        // Returns the number of keys, and whether the tables were measured.
        let report = |region: &Region| {
            let keys = sizes.contents(&lsm, region, 0).entries;
            sizes
                .known
                .lock()
                .insert(region.id, Measurement::take(&lsm, region, 0));
            (keys, sizes.wanted.lock().remove(&region.id))
        };
        assert_eq!(report(&region), (0, true), "new here");
        lsm.write(
            WriteBatch::new()
                .put("rkey", "value")
                .applied(OriginId(region.id.0), 1),
        )
        .expect("write");
        assert_eq!(report(&region), (1, false), "in a memtable");
        assert_eq!(sizes.awaiting_flush(), [region.id]);
        lsm.flush().expect("flush");
        assert_eq!([report(&region), report(&region)], [(1, true), (1, false)]);
        assert!(sizes.awaiting_flush().is_empty());
        region.epoch.version += 1;
        assert_eq!(report(&region), (1, true), "split");
        sizes.forget(region.id);
        assert_eq!(report(&region), (1, true), "led here again");
    }
}
