//! The changes for which the page shows a command. Each has passed the checks of a manual request.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use tinykv_keys::Bounds;
use tinykv_replica::StoreId;

use super::search::KeyKind;
use crate::schedule::{Cluster, ClusterModel, Health, ManualRequest, decide};
use crate::state::State;
use crate::view::RegionView;

/// Maximum number of regions that are tried for a move to a store.
const CANDIDATES_MAX: usize = 8;

/// The cluster for which the offers hold.
#[derive(Clone, Copy)]
pub(super) struct Offers<'a> {
    pub(super) state: &'a State,
    pub(super) view: &'a ClusterModel,
    pub(super) now: Duration,
}

/// The changes that a region would accept now.
#[derive(Debug, Serialize)]
pub(super) struct RegionOffers {
    /// The kinds of keys for which it can be split at the typed key.
    splits: Vec<KeyKind>,
    can_halve: bool,
    can_move: bool,
}

impl Offers<'_> {
    /// Checks the changes of a region. It holds the typed `key` for these `kinds`.
    pub(super) fn of_region(
        self,
        known: &RegionView,
        key: &[u8],
        kinds: &[KeyKind],
    ) -> RegionOffers {
        let (region, kept) = (&known.region, self.state.kept_prefixes());
        let can_split = |kind: &KeyKind| {
            let cut = Bytes::from(kind.keys().cut_before(key).into_bytes());
            !kind.keys().begins_at(&region.start, key)
                && kept.prefix_divided_at(&cut).is_none()
                && self.accepts(known, &ManualRequest::Split { keys: vec![cut] })
        };
        // Only the region's store knows whether the middle lies in a kept prefix.
        let bounds = Bounds::new(&region.start, &region.end);
        let has_kept_prefix = kept.iter().any(|it| bounds.contains(it));
        let anywhere = ManualRequest::MovePeer {
            from: None,
            to: None,
        };
        RegionOffers {
            splits: Vec::from_iter(kinds.iter().copied().filter(can_split)),
            can_halve: known.stats.keys > 2
                && !has_kept_prefix
                && self.accepts(known, &ManualRequest::Split { keys: Vec::new() }),
            can_move: self.accepts(known, &anywhere),
        }
    }

    /// Returns the id of one of the `regions` that could move a replica to `store`.
    pub(super) fn region_for(self, store: StoreId, regions: &[&RegionView]) -> Option<u64> {
        let request = ManualRequest::MovePeer {
            from: None,
            to: Some(store),
        };
        let absent = regions
            .iter()
            .filter(|it| it.region.peer_on(store).is_none());
        let movable = absent
            .take(CANDIDATES_MAX)
            .find(|it| self.accepts(it, &request));
        movable.map(|it| it.region.id.0)
    }

    fn accepts(self, known: &RegionView, request: &ManualRequest) -> bool {
        let settings = self.state.settings();
        let health = Cluster::new(self.view, settings, self.now).health(known);
        !matches!(health, Health::Unavailable(_))
            && decide(self.view, settings, known.region.id, request, self.now).is_ok()
    }
}
