//! Divides a benchmark's keys into regions of about equal size, and spreads them evenly over the
//! stores.
//!
//! The keys are first split into one range for each store, and each range is moved into place.
//! Regions that are split from a range inherit its peers and its leader. This takes far fewer
//! operators than balancing would, and gives the same layout in every run.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tinykv_proto::placement::OverviewResponse;
use tokio::task::JoinSet;

use crate::health::wait_until_replicated;
use crate::operator::{move_peer, region_of, split_in_batches, transfer_leader};
use crate::{Cluster, Placements};

/// The store arguments that keep regions from splitting under load.
pub const NO_LOAD_SPLITS: [&str; 4] = ["--region-split-qps", "0", "--region-split-flow", "0"];

/// Number of equal cells into which the keys are divided. Regions consist of whole cells, so that
/// a coarse layout can be refined into an even one.
const CELLS: u64 = 1_000;
/// Timeout of one step.
const LIMIT: Duration = Duration::from_mins(2);

/// The regions that hold a benchmark's keys.
#[derive(Debug)]
pub struct Layout {
    placements: Placements,
    /// The ids of the stores, in the order of the ranges that they lead.
    stores: Vec<u64>,
    /// The first key of each cell.
    cell_keys: Vec<String>,
    /// The first cell of each region, in ascending order.
    starts: Vec<u64>,
}

impl Layout {
    /// Stops balancing and merging in a new cluster, in which one region holds the keys `key(0)` to
    /// `key(keys - 1)`. Their order must be that of their numbers.
    ///
    /// # Errors
    /// There are fewer than 1,000 keys, or the cluster does not become fully replicated.
    pub async fn new(
        cluster: &Cluster,
        keys: u64,
        key: fn(u64) -> String,
    ) -> Result<Layout, String> {
        if keys < CELLS {
            return Err(format!("a layout needs at least {CELLS} keys"));
        }
        let placements = cluster.placements();
        let whole = wait_until_replicated(&placements, cluster.stores().len(), LIMIT).await?;
        // No balancing rule considers a store before it has been connected for this long.
        cluster.ctl_ok(&["config", "set", "leader_settle_ms", "86400000"]);
        cluster.ctl_ok(&["config", "set", "merge_limit", "0"]);
        let stores = whole.stores.iter().filter_map(|it| it.store.as_ref());
        let mut stores: Vec<_> = stores.collect();
        let addresses = cluster.stores();
        stores.sort_by_key(|store| addresses.iter().position(|it| *it == store.address));
        let layout = Layout {
            placements,
            stores: stores.iter().map(|store| store.id).collect(),
            cell_keys: (0..CELLS).map(|cell| key(cell * keys / CELLS)).collect(),
            starts: vec![0],
        };
        layout.move_ranges().await?;
        layout.restore_leaders().await?;
        Ok(layout)
    }

    /// Splits the regions until there are `regions`. The first store leads a single region; with
    /// more, each store leads an equal share.
    ///
    /// # Errors
    /// A split, move or transfer does not complete in time.
    ///
    /// # Panics
    /// There are already more regions, or `regions` is above 1,000, or between 1 and the number of
    /// stores.
    pub async fn split_into(&mut self, regions: u64) -> Result<(), String> {
        if regions == self.starts.len() as u64 {
            return Ok(());
        }
        if self.starts.len() == 1 {
            self.split(self.stores.len() as u64).await?;
            self.move_ranges().await?;
            self.restore_leaders().await?;
        }
        self.split(regions).await?;
        self.restore_leaders().await
    }

    /// Transfers each region's leadership to the store that should have it.
    ///
    /// # Errors
    /// The cluster does not become fully replicated, or a transfer does not complete in time.
    pub async fn restore_leaders(&self) -> Result<(), String> {
        let whole = self.replicated_overview().await?;
        let leaders = whole.regions.iter().filter_map(|status| {
            let start = &status.region.as_ref()?.start_key[..];
            Some((start, status.leader.as_ref()?.store_id))
        });
        let leaders: BTreeMap<&[u8], u64> = leaders.collect();
        let ranges = refine(&[0], self.stores.len() as u64);
        for &cell in &self.starts {
            let key = &self.cell_keys[cell as usize];
            let store = self.stores[ranges.partition_point(|start| *start <= cell) - 1];
            let leader = leaders.range(..=key.as_bytes()).next_back();
            if leader.is_none_or(|(_, leader)| *leader != store) {
                transfer_leader(&self.placements, key, store, LIMIT).await?;
            }
        }
        Ok(())
    }

    async fn split(&mut self, regions: u64) -> Result<(), String> {
        let refined = refine(&self.starts, regions);
        let is_new = |cell: &u64| self.starts.binary_search(cell).is_err();
        let mut splits = JoinSet::new();
        // The new starts between two old ones are in one region.
        for cells in refined.split(|cell| !is_new(cell)) {
            let keys = cells.iter().map(|cell| &self.cell_keys[*cell as usize]);
            let keys: Vec<Bytes> = keys.cloned().map(Bytes::from).collect();
            let placements = self.placements.clone();
            splits.spawn(async move { split_in_batches(&placements, &keys, LIMIT).await });
        }
        self.starts = refined;
        splits.join_all().await.into_iter().collect()
    }

    /// Moves the peers of each store's range to that store and the ones that follow it.
    async fn move_ranges(&self) -> Result<(), String> {
        let whole = self.replicated_overview().await?;
        let mut moves = JoinSet::new();
        for (number, cell) in self.starts.iter().enumerate() {
            let key = self.cell_keys[*cell as usize].clone();
            let region = region_of(&whole, &key).and_then(|status| status.region.as_ref());
            let peers = &region.ok_or(format!("no region holds {key}"))?.peers;
            let current: Vec<u64> = peers.iter().map(|peer| peer.store_id).collect();
            let wanted = self.stores.iter().cycle().skip(number).take(current.len());
            let wanted: Vec<u64> = wanted.copied().collect();
            let sources = current.iter().filter(|store| !wanted.contains(store));
            let targets = wanted.iter().filter(|store| !current.contains(store));
            let pairs: Vec<(u64, u64)> = sources.copied().zip(targets.copied()).collect();
            let placements = self.placements.clone();
            moves.spawn(async move {
                for (from, to) in pairs {
                    move_peer(&placements, &key, from, to, LIMIT).await?;
                }
                Ok(())
            });
        }
        moves.join_all().await.into_iter().collect()
    }

    async fn replicated_overview(&self) -> Result<OverviewResponse, String> {
        wait_until_replicated(&self.placements, self.stores.len(), LIMIT).await
    }
}

/// Returns the first cells of `regions` regions of equal size, except that each of `starts`
/// replaces the nearest one.
fn refine(starts: &[u64], regions: u64) -> Vec<u64> {
    assert!(
        (starts.len() as u64..=CELLS).contains(&regions),
        "{} regions cannot be split into {regions}",
        starts.len()
    );
    let mut refined: Vec<u64> = (0..regions).map(|at| at * CELLS / regions).collect();
    for &start in starts {
        let nearest = (start * regions + CELLS / 2) / CELLS;
        refined[nearest as usize] = start;
    }
    refined
}

#[cfg(test)]
mod tests {
    use super::{CELLS, refine};

    #[test]
    fn a_finer_layout_keeps_the_earlier_boundaries() {
        assert_eq!(refine(&[0], 3), [0, 333, 666]);
        for steps in [&[3, 64, 1_000][..], &[3, 60], &[9, 180], &[3, 3, 1_000]] {
            let mut starts = vec![0];
            for &regions in steps {
                let refined = refine(&starts, regions);
                assert_eq!(refined.len() as u64, regions);
                assert!(refined.is_sorted_by(|one, next| one < next), "{refined:?}");
                assert!(starts.iter().all(|start| refined.contains(start)));
                assert!(refined.iter().all(|start| *start < CELLS));
                starts = refined;
            }
        }
    }
}
