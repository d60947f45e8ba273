//! Renews a moment while it is read, releases it region by region, and notices its loss.
//!
//! A region is released only once its reader has all of it, because a response can be lost. A store
//! whose regions are all read may restart without harm.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::time::Duration;

use futures::future::{join_all, select_all};
use parking_lot::Mutex;
use tinykv_proto::backup::{MomentRequest, Step};
use tokio::sync::Notify;

use super::{ClusterSnapshot, send};
use crate::{Error, Host, Region};

const KEEP_INTERVAL: Duration = Duration::from_secs(1);

/// A moment is lost if a store is silent for this long. By then its regions have other leaders,
/// which a new moment can use.
const SILENCE_MAX: Duration = Duration::from_secs(20);

/// The reader's progress on one store.
#[derive(Debug, Default)]
pub(super) struct StoreState {
    regions: Mutex<Regions>,
    /// Signals that a region was read.
    finished: Notify,
}

/// Sets of region ids, and the store's last report on them.
#[derive(Debug, Default)]
struct Regions {
    unread: BTreeSet<u64>,
    /// Read, but the store has not confirmed their release.
    unreleased: BTreeSet<u64>,
    /// Those that pin the most disk space, largest first.
    pinning: Vec<u64>,
    pinned_bytes_max: u64,
}

impl StoreState {
    /// Returns the states of the stores before any of `regions` is read.
    pub(super) fn of(regions: &[Region]) -> BTreeMap<u64, StoreState> {
        let mut states = BTreeMap::<u64, StoreState>::new();
        for region in regions {
            let state = states.entry(region.leader.store_id).or_default();
            state.regions.get_mut().unread.insert(region.meta.id);
        }
        states
    }

    fn is_needed(&self) -> bool {
        !self.regions.lock().unread.is_empty()
    }
}

impl ClusterSnapshot {
    /// Records that a region has been read. [`ClusterSnapshot::keep_alive`] then releases it.
    pub fn finish_region(&self, region: &Region) {
        if let Some(state) = self.states.get(&region.leader.store_id) {
            let mut regions = state.regions.lock();
            regions.unread.remove(&region.meta.id);
            regions.unreleased.insert(region.meta.id);
            state.finished.notify_one();
        }
    }

    /// Renews the snapshots of unread regions, and releases the others. Returns only if the moment
    /// is lost, with the reason.
    pub async fn keep_alive(&self, host: &dyn Host) -> String {
        let stores = self.states.keys();
        let loops = Vec::from_iter(stores.map(|it| Box::pin(self.keep_store_alive(host, *it))));
        if loops.is_empty() {
            return pending().await;
        }
        select_all(loops).await.0
    }

    /// Asks the stores whether the moment is lost, which may explain a failed read. Returns the
    /// reason.
    pub async fn loss(&self, host: &dyn Host) -> Option<String> {
        let needed = self.states.iter().filter(|(_, it)| it.is_needed());
        let calls = Vec::from_iter(needed.map(|(store, _)| self.keep(host, *store)));
        join_all(calls).await.into_iter().find_map(|it| match it {
            Err(Error::Refused(reason)) => Some(reason),
            _ => None,
        })
    }

    /// Returns the ids of a store's regions that pin the most disk space, largest first.
    pub(crate) fn pinning_regions(&self, store: u64) -> Vec<u64> {
        let state = self.states.get(&store);
        state.map_or_default(|it| it.regions.lock().pinning.clone())
    }

    /// Returns the most disk space that the moment has pinned on any store.
    pub(crate) fn pinned_bytes_max(&self) -> u64 {
        let states = self.states.values();
        let sizes = states.map(|it| it.regions.lock().pinned_bytes_max);
        sizes.max().unwrap_or(0)
    }

    async fn keep_store_alive(&self, host: &dyn Host, store: u64) -> String {
        let (state, mut answered_at) = (&self.states[&store], host.now());
        loop {
            tokio::select! {
                biased;
                () = state.finished.notified() => {}
                () = host.sleep(KEEP_INTERVAL) => {}
            }
            let kept = self.keep(host, store).await;
            if !state.is_needed() && state.regions.lock().unreleased.is_empty() {
                return pending().await;
            }
            match kept {
                Ok(()) => answered_at = host.now(),
                // The store's remaining snapshots expire by themselves.
                Err(_) if !state.is_needed() => return pending().await,
                Err(Error::Refused(reason)) => return reason,
                Err(error) if host.now() >= answered_at + SILENCE_MAX => {
                    let seconds = SILENCE_MAX.as_secs();
                    return format!("no answer for {seconds} s ({error})");
                }
                Err(_) => {}
            }
        }
    }

    /// Renews a store's snapshots, and releases those of the regions that have been read.
    async fn keep(&self, host: &dyn Host, store: u64) -> Result<(), Error> {
        let state = &self.states[&store];
        let released = state.regions.lock().unreleased.clone();
        let request = MomentRequest {
            finished_regions: released.iter().copied().collect(),
            ..self.request(Step::Keep)
        };
        let response = send(host, store, request).await?;
        let mut regions = state.regions.lock();
        regions.unreleased.retain(|it| !released.contains(it));
        regions.pinning = response.pinning_regions;
        regions.pinned_bytes_max = regions.pinned_bytes_max.max(response.pinned_bytes);
        Ok(())
    }
}
