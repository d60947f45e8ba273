//! Which tombstones placement is told of, a few with each heartbeat.

use tinykv_proto::pdpb;
use tinykv_raft::{GroupId, PeerId};

/// Tombstones that one heartbeat tells of.
pub(super) const TOLD_MAX: usize = 256;

/// The part of the tombstones whose turn it is.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Turn {
    /// Told of up to this group.
    told: GroupId,
}

impl Turn {
    /// The next part begins above this group.
    pub(super) fn above(self) -> GroupId {
        self.told
    }

    /// A part was told: what follows is the next one, or the first again.
    pub(super) fn pass(&mut self, part: &[(GroupId, PeerId)]) {
        let last = part.last().filter(|_| part.len() == TOLD_MAX);
        self.told = last.map_or(GroupId::default(), |(group, _)| *group);
    }
}

/// Tombstones as placement is told of them.
pub(super) fn to_proto(part: &[(GroupId, PeerId)]) -> Vec<pdpb::RemovedPeer> {
    let told = part.iter().map(|(group, peer)| pdpb::RemovedPeer {
        region_id: group.0,
        peer_id: peer.0,
    });
    told.collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_tombstone_has_its_turn() {
        let all: Vec<(GroupId, PeerId)> = (1..=600).map(|id| (GroupId(id), PeerId(id))).collect();
        let mut turn = Turn::default();
        let mut next = || {
            let above = all.iter().filter(|(group, _)| *group > turn.above());
            let part: Vec<_> = above.take(TOLD_MAX).copied().collect();
            turn.pass(&part);
            (part[0].0.0, part.len())
        };
        assert_eq!(
            [next(), next(), next(), next()],
            [(1, 256), (257, 256), (513, 88), (1, 256)]
        );
    }
}
