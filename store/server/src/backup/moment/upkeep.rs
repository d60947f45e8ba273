//! Expires moments, and keeps the files that they pin from filling the disk (D8).
//!
//! As pinned files take more of the room above the reserve, the store first lifts the throttle of
//! exports, then slows writes, and at last drops the snapshots. The coordinator then starts again.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::mem::take;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tinykv_lsm::Snapshot;
use tinykv_raft::GroupId;

use super::BackupService;
use crate::context::StoreContext;

const CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// The number of regions that are named to the coordinator as the next ones to export.
const PINNING_REGIONS_MAX: usize = 16;

/// The shares of the room from which exports are not throttled, and from which writes are slowed.
const HURRY_SHARE: f64 = 0.25;
const PRESSURE_SHARE: f64 = 0.5;

/// Snapshots are dropped when the room is less than the reserve divided by this number, so that
/// they go before writes are refused.
const MARGIN_DIVISOR: u64 = 8;

/// Pinned files below the reserve divided by this number are not worth a backup, unless a job lacks
/// room. A full disk can therefore be backed up.
const NEGLIGIBLE_DIVISOR: u64 = 16;

/// A measurement of the disk, in bytes.
#[derive(Clone, Copy, Debug, Default)]
struct Usage {
    /// The replaced files that moments keep.
    pinned: u64,
    /// The space that is free or lent, including the reserve.
    free: u64,
    reserve: u64,
    /// Whether writes are refused.
    is_low: bool,
    /// Whether a flush or a compaction has no room.
    lacks_room: bool,
}

/// The store's response to a [`Usage`].
#[derive(Clone, Copy, Debug, PartialEq)]
enum Remedy {
    None,
    /// Exports are not throttled, and writes meet this pressure, from 0 to 1.
    Hurry {
        pressure: f64,
    },
    /// The snapshots that pin files are dropped.
    Drop,
}

/// The pinned files of one moment.
#[derive(Debug, Default)]
struct Pins {
    /// Sizes by file number.
    files: BTreeMap<u64, u64>,
    /// The regions that pin the most, largest first.
    regions: Vec<GroupId>,
}

/// Runs until the store stops.
pub(crate) async fn run(context: StoreContext, calls: BackupService) {
    let checks = async {
        loop {
            calls.moments.inserted.notified().await;
            let mut has_moments = true;
            while has_moments {
                context.platform.sleep(CHECK_INTERVAL).await;
                has_moments = calls.check_moments().await;
            }
        }
    };
    tokio::select! {
        biased;
        () = context.stop.requested() => {}
        () = checks => {}
    }
}

impl BackupService {
    /// Checks the moments once, and returns whether there were any.
    async fn check_moments(&self) -> bool {
        let platform = &self.shared.platform;
        let snapshots = self.unexpired_snapshots(platform.now());
        let (has_moments, lsm) = (!snapshots.is_empty(), platform.lsm().clone());
        let measure = move || {
            let pins = snapshots.into_iter().map(|(id, it)| (id, measure(&it)));
            let free = lsm.spare_bytes().saturating_add(lsm.borrowed_bytes());
            (BTreeMap::from_iter(pins), free)
        };
        let Ok((pins, free)) = platform.on_pool(measure).await else {
            return false;
        };
        let files = BTreeMap::from_iter(pins.values().flat_map(|it| &it.files));
        let disk = platform.disk();
        let remedy = remedy(Usage {
            pinned: files.into_values().sum(),
            free: free.saturating_add(disk.held_bytes),
            reserve: disk.reserve_bytes,
            is_low: platform.disk_is_low(),
            lacks_room: disk.lacks_room || platform.lsm().waits_for_space(),
        });
        self.apply_remedy(remedy, pins);
        has_moments
    }

    /// Drops the moments whose coordinators have presumably crashed, and returns the others.
    fn unexpired_snapshots(&self, now: Duration) -> BTreeMap<u64, Vec<(GroupId, Snapshot)>> {
        let mut all = self.moments.all.lock();
        all.retain(|_, moment| now < moment.expires_at);
        let mut snapshots = BTreeMap::new();
        for (id, moment) in all.iter() {
            // The regions of a clone share one snapshot.
            let count = if moment.is_for_clone { 1 } else { usize::MAX };
            let sources = moment.sources.iter().take(count);
            let regions = sources.map(|(region, it)| (*region, it.snapshot.clone()));
            snapshots.insert(*id, regions.collect());
        }
        snapshots
    }

    fn apply_remedy(&self, remedy: Remedy, mut pins: BTreeMap<u64, Pins>) {
        let pressure = match remedy {
            Remedy::Hurry { pressure } => pressure,
            Remedy::None | Remedy::Drop => 0.0,
        };
        self.shared.admission.set_pinned_pressure(pressure);
        let is_short = &self.moments.is_short_of_space;
        is_short.store(remedy != Remedy::None, Ordering::Relaxed);
        let mut dropped = Vec::new();
        for (id, moment) in self.moments.all.lock().iter_mut() {
            let pins = pins.remove(id).unwrap_or_default();
            moment.pinned_bytes = pins.files.values().sum();
            moment.pinning_regions = pins.regions;
            if remedy == Remedy::Drop && moment.pinned_bytes > 0 {
                moment.is_dropped = true;
                dropped.push(take(&mut moment.sources));
            }
        }
        if !dropped.is_empty() {
            tracing::warn!("the disk is nearly full, so the snapshot of a backup is dropped");
        }
    }
}

fn measure(regions: &[(GroupId, Snapshot)]) -> Pins {
    let (mut files, mut sizes) = (BTreeMap::new(), Vec::new());
    for (region, snapshot) in regions {
        let own = snapshot.pinned_files();
        if !own.is_empty() {
            sizes.push((Reverse(own.values().sum::<u64>()), *region));
        }
        files.extend(own);
    }
    sizes.sort();
    let largest = sizes.into_iter().take(PINNING_REGIONS_MAX);
    Pins {
        files,
        regions: largest.map(|(_, region)| region).collect(),
    }
}

fn remedy(usage: Usage) -> Remedy {
    if usage.pinned == 0 {
        return Remedy::None;
    }
    let room = usage.free.saturating_sub(usage.reserve);
    let is_at_reserve = usage.is_low || room < usage.reserve / MARGIN_DIVISOR;
    let is_negligible = usage.pinned < usage.reserve / NEGLIGIBLE_DIVISOR;
    if is_at_reserve && (usage.lacks_room || !is_negligible) {
        return Remedy::Drop;
    }
    let share = usage.pinned as f64 / (usage.pinned as f64 + room as f64);
    if share < HURRY_SHARE {
        return Remedy::None;
    }
    let pressure = (share - PRESSURE_SHARE) / (1.0 - PRESSURE_SHARE);
    Remedy::Hurry {
        pressure: pressure.max(0.0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const RESERVE: u64 = 800;

    fn usage(pinned: u64, room: u64) -> Usage {
        Usage {
            pinned,
            free: RESERVE + room,
            reserve: RESERVE,
            ..Usage::default()
        }
    }

    #[test]
    fn a_filling_disk_hurries_then_slows_writes_then_drops() {
        let at = |pinned| remedy(usage(pinned, 8_000 - pinned));
        let hurry = |pressure| Remedy::Hurry { pressure };
        assert_eq!([0, 1_999].map(at), [Remedy::None; 2]);
        assert_eq!([2_000, 4_000].map(at), [hurry(0.0); 2]);
        assert_eq!([6_000, 7_000].map(at), [hurry(0.5), hurry(0.75)]);
        assert_eq!([7_901, 8_000].map(at), [Remedy::Drop; 2]);
    }

    #[test]
    fn a_full_disk_keeps_a_snapshot_that_costs_it_little() {
        let full = |pinned, lacks_room| {
            remedy(Usage {
                is_low: true,
                lacks_room,
                ..usage(pinned, 0)
            })
        };
        assert_eq!(full(0, true), Remedy::None);
        assert_ne!(full(49, false), Remedy::Drop);
        assert_eq!([full(49, true), full(50, false)], [Remedy::Drop; 2]);
    }
}
