//! The route of a region, and the points in the key space by which routes are looked up.

use std::fmt;

use bytes::Bytes;
use tinykv_keys::Bounds;

/// A region ID. Never 0, never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RegionId(pub u64);

/// The ID of a region's replica. Never 0, never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct PeerId(pub u64);

/// A store ID. Never 0, never reused.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StoreId(pub u64);

macro_rules! display_number {
    ($($name:ident),*) => {$(
        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }
    )*};
}

display_number!(RegionId, PeerId, StoreId);

/// The version of a region's metadata, used to detect stale routes. Neither counter ever decreases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Epoch {
    /// Incremented by membership changes.
    pub conf_ver: u64,
    /// Incremented by splits and merges.
    pub version: u64,
}

impl Epoch {
    /// Returns whether either counter is lower than that of `other`.
    pub fn is_behind(self, other: Epoch) -> bool {
        self.conf_ver < other.conf_ver || self.version < other.version
    }
}

/// A replica of a region.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Peer {
    /// The peer's ID.
    pub id: PeerId,
    /// The store that holds the peer.
    pub store: StoreId,
    /// Whether the peer is a voter. Learners cannot lead.
    pub votes: bool,
}

/// A region and its peers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The region.
    pub region: RegionId,
    /// The version of this route.
    pub epoch: Epoch,
    /// First key.
    pub start: Bytes,
    /// First key after the region; empty means unbounded.
    pub end: Bytes,
    /// The replicas, in the order in which they were reported.
    pub peers: Vec<Peer>,
    /// The leader, if it is known; always one of `peers`.
    pub leader: Option<PeerId>,
}

impl Route {
    /// Returns the region's bounds.
    #[doc(hidden)]
    pub fn bounds(&self) -> Bounds<'_> {
        Bounds::new(&self.start, &self.end)
    }

    /// Returns whether the region contains the point.
    #[doc(hidden)]
    pub fn contains(&self, point: &Point) -> bool {
        match point {
            Point::At(key) => self.bounds().contains(key),
            Point::Below(limit) if limit.is_empty() => self.end.is_empty(),
            Point::Below(limit) => {
                self.start < *limit && (self.end.is_empty() || *limit <= self.end)
            }
        }
    }

    /// Returns the replica with this ID.
    pub fn peer(&self, id: PeerId) -> Option<Peer> {
        self.peers.iter().copied().find(|peer| peer.id == id)
    }
}

/// Formats the route as `region 5 (epoch 1/3)`, where the epoch is `conf_ver/version`.
impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Epoch { conf_ver, version } = self.epoch;
        write!(f, "region {} (epoch {conf_ver}/{version})", self.region)
    }
}

/// A position in the key space that selects a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Point {
    /// The region that contains this key.
    At(Bytes),
    /// The region that contains the keys just below this one. An empty key selects the last region.
    Below(Bytes),
}
