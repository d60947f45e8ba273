//! Checks that placement fills no store, relieves a low one and comes to rest (M17).

use std::time::Duration;

use tinykv_placement::state::StoreLifecycle;
use tinykv_replica::{Region, StoreId};

use super::{World, index_of};

/// Time without a change of any region after which placement counts as settled. It exceeds
/// `leader_settle_ms` and the interval of heartbeats.
const STILL_TIME: Duration = Duration::from_secs(4);

impl World {
    /// Fails if a store holds more than its disk allows.
    pub(super) fn check_capacities(&self) -> Result<(), String> {
        self.store_ids()
            .try_for_each(|store| match self.space_of(store) {
                Some((used, capacity)) if used > capacity => Err(format!(
                    "M17: store {store} holds {used} bytes, and has room for {capacity}"
                )),
                _ => Ok(()),
            })
    }

    /// Leaves a running store a twentieth of free space, as other files on its disk would.
    pub(super) fn crowd(&self, store: StoreId) -> Option<()> {
        let (used, _) = self.space_of(store)?;
        self.context
            .capacities
            .as_ref()?
            .resize(store, used + used / 20);
        Some(())
    }

    /// Returns whether the regions have stopped changing. Fails if a low or draining store then keeps a
    /// replica for which another store has ample room.
    pub(super) fn has_settled(&mut self) -> Result<bool, String> {
        let (regions, now) = (
            Vec::from_iter(self.newest_regions().into_values()),
            self.context.now(),
        );
        let leader = self.serving_member().and_then(|it| self.member_index(it));
        let idle = leader.filter(|it| self.members[*it].is_idle());
        self.script
            .unchanged
            .take_if(|(before, _)| *before != regions || idle.is_none());
        let (_, since) = self.script.unchanged.get_or_insert((regions.clone(), now));
        let Some(leader) = idle.filter(|_| now >= *since + STILL_TIME) else {
            return Ok(false);
        };
        self.script.unchanged = None;
        let is_serving = |store| {
            self.members[leader].state.read().stores()[&store].life == StoreLifecycle::Serving
        };
        let is_low = |store| {
            self.space_of(store)
                .is_some_and(|(used, capacity)| used > capacity * 91 / 100)
        };
        for region in &regions {
            if let Some(peer) = region
                .peers
                .iter()
                .find(|it| is_low(it.store) || !is_serving(it.store))
                && let Some(to) = self
                    .store_ids()
                    .find(|it| is_serving(*it) && self.has_ample_room(*it, region))
            {
                return Err(format!(
                    "M17: store {} keeps {region:?}, for which store {to} has room",
                    peer.store
                ));
            }
        }
        self.context.report.probe("settled_on_unequal_disks");
        Ok(true)
    }

    fn has_ample_room(&self, store: StoreId, region: &Region) -> bool {
        let bytes = self
            .context
            .capacities
            .as_ref()
            .map_or(0, |it| it.bytes_between(&region.start, &region.end));
        let fits =
            |(used, capacity): (u64, u64)| used + bytes + (capacity / 5).max(128 << 20) <= capacity;
        bytes > 0 && region.peer_on(store).is_none() && self.space_of(store).is_some_and(fits)
    }

    /// Returns the used bytes and the capacity of a running store.
    fn space_of(&self, store: StoreId) -> Option<(u64, u64)> {
        let (capacities, running) = (
            self.context.capacities.as_ref()?,
            self.stores[index_of(store)].host.running.as_ref()?,
        );
        Some((
            capacities.used_bytes(&running.directory),
            capacities.of_store(store),
        ))
    }
}
