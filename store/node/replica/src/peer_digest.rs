//! A hash of the peers on a store and their epochs.
//!
//! Two sides that agree on the hash agree on every peer and every epoch. An extra or missing peer
//! changes the hash, and so does a peer that has yet to apply a change of its region. Placement
//! compares each store's actual and expected hash before it releases tombstones. Processes of
//! different versions exchange the hash, so its computation must never change.

use tinykv_raft::{GroupId, PeerId};

use crate::region::RegionEpoch;

/// An order-independent sum of peer hashes; 0 for no peers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerDigest(pub u64);

impl PeerDigest {
    /// Adds a peer.
    pub fn add(&mut self, region: GroupId, peer: PeerId, epoch: RegionEpoch) {
        let parts = [region.0, peer.0, epoch.conf_ver, epoch.version];
        let mixed = parts.into_iter().fold(0, |sum, part| mix(sum ^ part));
        self.0 = self.0.wrapping_add(mixed);
    }

    /// Removes a peer that was added.
    pub fn remove(&mut self, region: GroupId, peer: PeerId, epoch: RegionEpoch) {
        let mut one = PeerDigest::default();
        one.add(region, peer, epoch);
        self.0 = self.0.wrapping_sub(one.0);
    }
}

/// One step of SplitMix64.
fn mix(number: u64) -> u64 {
    let mut z = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn presence(peers: &[(u64, u64, u64, u64)]) -> PeerDigest {
        let mut presence = PeerDigest::default();
        for (region, peer, conf_ver, version) in peers.iter().copied() {
            let epoch = RegionEpoch { conf_ver, version };
            presence.add(GroupId(region), PeerId(peer), epoch);
        }
        presence
    }

    #[test]
    fn the_digest_depends_on_every_field_but_not_on_order() {
        let here = presence(&[(1, 10, 3, 1), (2, 20, 5, 2)]);
        assert_eq!(here, presence(&[(2, 20, 5, 2), (1, 10, 3, 1)]));
        for other in [
            presence(&[(1, 10, 3, 1)]),
            presence(&[(1, 10, 3, 1), (2, 20, 5, 2), (3, 30, 1, 1)]),
            presence(&[(1, 11, 3, 1), (2, 20, 5, 2)]),
            presence(&[(1, 10, 4, 1), (2, 20, 5, 2)]),
            presence(&[(1, 10, 3, 2), (2, 20, 5, 2)]),
            presence(&[(1, 10, 1, 3), (2, 20, 5, 2)]),
        ] {
            assert_ne!(here, other);
        }
    }

    #[test]
    fn the_digest_is_stable_across_releases() {
        assert_eq!(presence(&[]), PeerDigest(0));
        let one = PeerDigest(0x20e0_9011_64b6_9f30);
        assert_eq!(presence(&[(1, 10, 3, 1)]), one);
    }
}
