//! Detects and splits regions that have grown too large.
//!
//! A region's size on disk grows when its data is flushed, and only its leader's store splits it.
//! Only regions led here are therefore measured, and only when their flushed index or their range
//! has changed since the last measurement. Compaction only shrinks a region, which need not be
//! noticed promptly.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_lsm::{Contents, Lsm, OriginId};
use tinykv_machine::space;
use tinykv_raft::GroupId;
use tinykv_replica::{Region, RegionEpoch, RegionState};

use super::{SplitError, SplitPoints, SplitReason};
use crate::regions::RegionsContext;

/// Interval between scans for regions that have grown.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum number of splits started in one scan.
const SPLITS_MAX: usize = 4;
/// Multiple of the split size from which a region is split even if Redis units cross its middle.
const CROSSED_FACTOR_MAX: u64 = 4;

/// The approximate on-disk contents of the regions led here, as last measured.
#[derive(Debug, Default)]
pub struct Sizes {
    known: Mutex<BTreeMap<GroupId, Measurement>>,
}

/// A region's last measurement, with its flushed index and version at that time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Measurement {
    flushed: u64,
    version: u64,
    contents: Contents,
}

impl Sizes {
    /// Returns a region's contents, if it was measured since its range last changed.
    pub fn get_current(&self, region: &Region) -> Option<Contents> {
        let known = self.known.lock();
        let looked = known.get(&region.id)?;
        (looked.version == region.epoch.version).then_some(looked.contents)
    }

    /// Returns the regions in `led` that need measuring, and drops the measurements of regions no
    /// longer led.
    fn outdated(
        &self,
        led: Vec<Arc<RegionState>>,
        flushed: impl Fn(OriginId) -> u64,
    ) -> Vec<(Arc<RegionState>, u64)> {
        let mut known = self.known.lock();
        let before = std::mem::take(&mut *known);
        let mut outdated = Vec::new();
        for state in led {
            let region = &state.region;
            let flushed = flushed(OriginId(region.id.0));
            match before.get(&region.id) {
                Some(looked)
                    if looked.flushed == flushed && looked.version == region.epoch.version =>
                {
                    known.insert(region.id, *looked);
                }
                _ => outdated.push((state, flushed)),
            }
        }
        outdated
    }

    fn record(&self, region: &Region, flushed: u64, contents: Contents) {
        let looked = Measurement {
            flushed,
            version: region.epoch.version,
            contents,
        };
        self.known.lock().insert(region.id, looked);
    }

    /// Drops a region's measurement, so that it is measured again.
    fn forget(&self, group: GroupId) {
        self.known.lock().remove(&group);
    }
}

/// Estimates a region's contents in the tables. May read index blocks.
pub fn measure(lsm: &Lsm, region: &Region) -> Contents {
    let mut sum = Contents::default();
    for range in space::sized_ranges(region) {
        let contents = lsm.approximate_contents(&range.start, &range.end);
        sum.bytes += contents.bytes;
        sum.entries += contents.entries;
    }
    sum
}

/// Splits regions of at least `split_size` bytes until the store stops. If `split_size` is 0, only
/// measures them.
pub async fn run(context: RegionsContext, split_size: u64) {
    while !context.stop.is_requested() {
        check_sizes(&context, split_size).await;
        tokio::select! {
            biased;
            () = context.stop.requested() => return,
            () = context.platform.sleep(CHECK_INTERVAL) => {}
        }
    }
}

async fn check_sizes(context: &RegionsContext, split_size: u64) {
    let platform = context.platform.as_ref();
    let led = platform.directory().all().into_iter().filter_map(|entry| {
        let view = entry.view();
        view.state.clone().filter(|_| view.leads)
    });
    let outdated = context
        .sizes
        .outdated(led.collect(), |origin| platform.lsm().flushed_of(origin));
    if outdated.is_empty() {
        return;
    }
    let lsm = platform.lsm().clone();
    let measured = platform.on_pool(move || {
        let measured = outdated.into_iter().map(|(state, flushed)| {
            let contents = measure(&lsm, &state.region);
            (state, flushed, contents)
        });
        measured.collect::<Vec<_>>()
    });
    let Ok(measured) = measured.await else {
        return;
    };
    let mut begun = 0;
    for (state, flushed, contents) in measured {
        let region = &state.region;
        let bytes = contents.bytes;
        let is_large = split_size > 0 && bytes >= split_size;
        if is_large && begun == SPLITS_MAX {
            // Leave the measurement unrecorded, so that the next scan retries the region.
            continue;
        }
        context.sizes.record(region, flushed, contents);
        if is_large {
            begun += 1;
            let places = if bytes / split_size < CROSSED_FACTOR_MAX {
                SplitPoints::UncrossedMiddle
            } else {
                SplitPoints::Middle
            };
            start_split(context, region.id, region.epoch, places, bytes);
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
            // Keep the measurement, so that the next attempt waits for more data.
            Err(problem @ (SplitError::NoMiddle | SplitError::Crossed)) => {
                splitter.log_failure(group, &problem)
            }
            Err(problem) => {
                splitter.log_failure(group, &problem);
                sizes.forget(group);
            }
        }
    };
    context.platform.spawn("split by size", Box::pin(split));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn region(id: u64, version: u64) -> Arc<RegionState> {
        let mut state = RegionState::default();
        state.region.id = GroupId(id);
        state.region.epoch.version = version;
        Arc::new(state)
    }

    fn holding(bytes: u64) -> Contents {
        Contents { bytes, entries: 1 }
    }

    fn outdated(sizes: &Sizes, led: &[Arc<RegionState>], flushed: &[(u64, u64)]) -> Vec<u64> {
        let flushed = |origin: OriginId| {
            let mut known = flushed.iter().filter(|(id, _)| *id == origin.0);
            known.next().map_or(0, |(_, index)| *index)
        };
        let outdated = sizes.outdated(led.to_vec(), flushed);
        outdated
            .into_iter()
            .map(|(state, _)| state.region.id.0)
            .collect()
    }

    #[test]
    fn only_changed_regions_are_measured_again() {
        let sizes = Sizes::default();
        let both = [region(1, 1), region(2, 1)];
        assert_eq!(outdated(&sizes, &both, &[]), [1, 2], "new here");
        sizes.record(&both[0].region, 0, holding(10));
        sizes.record(&both[1].region, 5, holding(20));
        assert_eq!(outdated(&sizes, &both, &[(2, 5)]), [0; 0]);
        assert_eq!(sizes.get_current(&both[1].region), Some(holding(20)));
        assert_eq!(outdated(&sizes, &both, &[(2, 6)]), [2], "flushed");
        sizes.record(&both[1].region, 6, holding(30));
        let split = [region(1, 2), region(2, 1)];
        assert_eq!(
            sizes.get_current(&split[0].region),
            None,
            "of another range"
        );
        assert_eq!(outdated(&sizes, &split, &[(2, 6)]), [1], "split");
        sizes.record(&split[0].region, 0, holding(5));
        assert_eq!(outdated(&sizes, &split[..1], &[(2, 6)]), [0; 0]);
        assert_eq!(outdated(&sizes, &split, &[(2, 6)]), [2], "led here again");
        sizes.record(&split[1].region, 6, holding(30));
        sizes.forget(GroupId(2));
        assert_eq!(outdated(&sizes, &split, &[(2, 6)]), [2], "asked for");
    }
}
