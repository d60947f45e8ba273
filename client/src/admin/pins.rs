//! Pins, which keep the scheduler from undoing manual work.
//!
//! A pin belongs to the bound at which a region begins. Placement sets it when it admits a change.

use std::collections::BTreeSet;

use bytes::Bytes;
use tinykv_keys::cluster_version::PINS_FROM;
use tinykv_keys::{KeySet, OwnedBounds, memcomparable};
use tinykv_proto::placement::{PinStatus, PinsRequest};
use tracing::warn;

use super::keys::{begins_within, checked_range, span, span_of_keys};
use super::{Admin, AdminError, KeyKind, Region, Selection};
use crate::placement::CallError;
use crate::routing::{RegionId, StoreId};

/// Maximum number of bounds in one request, and of pins in one response.
const PAGE_KEYS_MAX: usize = 1_000;

/// Maximum size of the bounds in one request.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// A bound that no automatic merge removes, and the stores that were chosen for the region that begins there.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pin {
    /// The bound, as [`Region::start`] returns it.
    pub bound: Bytes,
    /// The region that begins there; `None` if its split has not happened.
    pub region: Option<RegionId>,
    /// The stores whose replicas stay.
    pub stores: Vec<StoreId>,
    /// The store that leads whenever it can.
    pub leader: Option<StoreId>,
    /// The way in which the region differs from the pin; `None` if the pin is met.
    pub difference: Option<String>,
}

impl Pin {
    fn from_proto(status: PinStatus) -> Pin {
        Pin {
            bound: status.key,
            region: (status.region_id != 0).then_some(RegionId(status.region_id)),
            stores: status.store_ids.into_iter().map(StoreId).collect(),
            leader: (status.leader_store_id != 0).then_some(StoreId(status.leader_store_id)),
            difference: Some(status.difference).filter(|it| !it.is_empty()),
        }
    }
}

impl Admin {
    /// Returns all pins of the cluster, in key order.
    pub async fn pins(&self) -> Result<Vec<Pin>, AdminError> {
        let (start, end) = (Vec::new(), Vec::new());
        self.pins_in(OwnedBounds { start, end }).await
    }

    /// Releases pins, and returns them. The scheduler may then merge and move those regions.
    ///
    /// A range releases the pins of the regions that begin in it. A single key releases only a pin at that key,
    /// and never that of the region around it, which may belong to other keys.
    pub async fn unpin(&self, kind: KeyKind, selection: Selection) -> Result<Vec<Pin>, AdminError> {
        let pins = match selection {
            Selection::Range { from, to } => {
                let (sets, range) = (self.key_sets(kind), checked_range(&from, &to)?);
                let mut around = span(&sets, &from, &to);
                // An equivalent bound may be shorter than the cut.
                around.start.clear();
                let mut pins = self.pins_in(around).await?;
                pins.retain(|it| begins_within(&sets, &it.bound, &range));
                pins
            }
            Selection::Keys(keys) => self.pins_of_keys(kind, &keys).await?,
        };
        self.release(&pins).await?;
        Ok(pins)
    }

    async fn pins_of_keys(&self, kind: KeyKind, keys: &[Bytes]) -> Result<Vec<Pin>, AdminError> {
        let sets = self.key_sets(kind);
        let mut bounds = BTreeSet::new();
        for set in &sets {
            for key in keys {
                bounds.insert(set.cut_before(key).into_bytes());
                // An automatic split cuts at the whole encoding.
                if *set != KeySet::RAW {
                    bounds.insert(memcomparable::encode(&set.prefixed(key)));
                }
            }
        }
        let mut pins = self.pins_in(span_of_keys(&sets, keys)).await?;
        pins.retain(|it| bounds.contains(&it.bound[..]));
        Ok(pins)
    }

    /// Releases pins that [`Admin::pins`] has returned.
    #[doc(hidden)]
    pub async fn release(&self, pins: &[Pin]) -> Result<(), AdminError> {
        for release in pages(pins.iter().map(|it| it.bound.clone()).collect()) {
            let request = PinsRequest {
                release,
                ..PinsRequest::default()
            };
            self.link.call_until_answered(request).await?;
        }
        Ok(())
    }

    /// Pins the end of a region that was split in the middle. Returns false if the cluster has no pins.
    #[doc(hidden)]
    pub async fn pin_end(&self, region: &Region) -> Result<bool, AdminError> {
        let has_pins = self.has_pins().await?;
        if has_pins && !region.end().is_empty() {
            self.pin_bounds(vec![Bytes::copy_from_slice(region.end())])
                .await?;
        }
        Ok(has_pins)
    }

    /// Pins bounds that exist already. The cluster must have pins.
    pub(super) async fn pin_bounds(&self, bounds: Vec<Bytes>) -> Result<(), CallError> {
        for pin in pages(bounds) {
            let request = PinsRequest {
                pin,
                ..PinsRequest::default()
            };
            self.link.call_until_answered(request).await?;
        }
        Ok(())
    }

    /// Returns whether the cluster's version has pins. Release 0.1.5 does not know their call.
    async fn has_pins(&self) -> Result<bool, AdminError> {
        Ok(self.overview().await?.cluster_version >= PINS_FROM)
    }

    async fn pins_in(&self, span: OwnedBounds) -> Result<Vec<Pin>, AdminError> {
        let mut pins: Vec<Pin> = Vec::new();
        let (mut start_key, end_key) = (Bytes::from(span.start), Bytes::from(span.end));
        let mut has_more = self.has_pins().await?;
        while has_more {
            let request = PinsRequest {
                start_key: start_key.clone(),
                end_key: end_key.clone(),
                limit: PAGE_KEYS_MAX as u32,
                ..PinsRequest::default()
            };
            let page = self.link.call_until_answered(request).await?;
            has_more = page.has_more && !page.pins.is_empty();
            pins.extend(page.pins.into_iter().map(Pin::from_proto));
            if let Some(last) = pins.last() {
                start_key = [&last.bound[..], &[0]].concat().into();
            }
        }
        Ok(pins)
    }
}

pub(super) fn warn_unpinned() {
    warn!("the change is not pinned and may be undone: pins need cluster version {PINS_FROM}");
}

/// Divides bounds among requests.
fn pages(bounds: Vec<Bytes>) -> Vec<Vec<Bytes>> {
    let longest = bounds.iter().map(Bytes::len).fold(1, usize::max);
    let keys_max = (PAGE_BYTES_MAX / longest).clamp(1, PAGE_KEYS_MAX);
    bounds.chunks(keys_max).map(<[Bytes]>::to_vec).collect()
}
