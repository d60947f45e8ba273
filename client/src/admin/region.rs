//! Regions and stores, as placement lists them.

use bytes::Bytes;
use tinykv_keys::{Bounds, KeySet, OwnedBounds, escaped};
use tinykv_proto::metapb::PeerRole;
use tinykv_proto::placement::{OverviewRequest, OverviewResponse, RegionStatus};

use super::{Admin, AdminError, KeyKind};
use crate::routing::{RegionId, StoreId};

/// A region at the time of a call.
#[derive(Clone, Debug)]
pub struct Region {
    status: RegionStatus,
    kind: KeyKind,
}

/// A store at the time of a call.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Store {
    /// The store's ID.
    pub id: StoreId,
    /// Its advertised `host:port`.
    pub address: String,
    /// Whether it runs and is not being drained.
    pub is_up: bool,
}

/// The regions of a range, in key order, with the rest of placement's overview.
#[derive(Debug)]
pub(super) struct Listing {
    pub(super) regions: Vec<Region>,
    pub(super) overview: OverviewResponse,
}

impl Region {
    /// Returns the region's ID.
    pub fn id(&self) -> RegionId {
        RegionId(self.status.region.as_ref().map_or(0, |it| it.id))
    }

    /// Returns the kind of the key by which the region was found. It is `Any` if the region holds both, or
    /// if it was listed for a range.
    pub fn kind(&self) -> KeyKind {
        self.kind
    }

    /// Returns the stored bound at which the region begins. It is encoded if it was made for transactional
    /// keys or in a keyspace.
    pub fn start(&self) -> &[u8] {
        self.bounds().start
    }

    /// Returns the start of the next region, or an empty slice if this is the last.
    pub fn end(&self) -> &[u8] {
        self.bounds().end
    }

    /// Returns the stores of the voting replicas, in order.
    pub fn stores(&self) -> Vec<StoreId> {
        let peers = self.status.region.iter().flat_map(|it| &it.peers);
        let voters = peers.filter(|it| it.role() != PeerRole::Learner);
        let mut stores = Vec::from_iter(voters.map(|it| StoreId(it.store_id)));
        stores.sort_unstable();
        stores
    }

    /// Returns the store of the leader, unless there is an election.
    pub fn leader(&self) -> Option<StoreId> {
        self.status.leader.as_ref().map(|it| StoreId(it.store_id))
    }

    /// Returns the estimated size of one replica, in bytes.
    pub fn size_bytes(&self) -> u64 {
        self.status.approximate_size
    }

    /// Returns all that placement has reported.
    #[doc(hidden)]
    pub fn status(&self) -> &RegionStatus {
        &self.status
    }

    pub(super) fn bounds(&self) -> Bounds<'_> {
        let region = self.status.region.as_ref();
        region.map_or(Bounds::ALL, |it| Bounds::new(&it.start_key, &it.end_key))
    }

    pub(super) fn owned_bounds(&self) -> [Bytes; 2] {
        [self.start(), self.end()].map(Bytes::copy_from_slice)
    }

    pub(super) fn found_as(&self, kind: KeyKind) -> Region {
        let status = self.status.clone();
        Region { status, kind }
    }
}

impl Listing {
    pub(super) fn new(mut overview: OverviewResponse) -> Listing {
        let statuses = std::mem::take(&mut overview.regions).into_iter();
        let kind = KeyKind::Any;
        let regions = statuses.map(|status| Region { status, kind }).collect();
        Listing { regions, overview }
    }

    /// Returns the region that holds a key.
    pub(super) fn region_of(&self, set: KeySet, key: &[u8]) -> Result<&Region, AdminError> {
        let begins_before = |it: &Region| set.contains(&Bounds::new(it.start(), &[]), key);
        let last = self.regions[..self.regions.partition_point(begins_before)].last();
        let missing = || format!("no region holds the key `{}` at present", escaped(key));
        last.filter(|it| set.contains(&it.bounds(), key))
            .ok_or_else(|| AdminError::refused(missing()))
    }

    /// Returns the region that contains a routing key.
    pub(super) fn region_at(&self, point: &[u8]) -> Option<&Region> {
        let before = &self.regions[..self.regions.partition_point(|it| it.start() <= point)];
        before.last().filter(|it| it.bounds().contains(point))
    }
}

impl Admin {
    /// Returns all stores, by ID.
    pub async fn stores(&self) -> Result<Vec<Store>, AdminError> {
        let statuses = self.overview().await?.stores.into_iter();
        let stores = statuses.filter_map(|status| {
            let store = status.store?;
            Some(Store {
                id: StoreId(store.id),
                address: store.address,
                is_up: status.state == "up",
            })
        });
        Ok(stores.collect())
    }

    /// Lists the regions that overlap a range of routing keys.
    pub(super) async fn list(&self, span: &OwnedBounds) -> Result<Listing, AdminError> {
        let overview = self.link.read_regions(span.as_bounds(), u32::MAX).await?;
        Ok(Listing::new(overview))
    }

    /// Returns placement's overview without the regions.
    pub(super) async fn overview(&self) -> Result<OverviewResponse, AdminError> {
        let request = OverviewRequest::default();
        Ok(self.link.call_until_answered(request).await?)
    }
}
