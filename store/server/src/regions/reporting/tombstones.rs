//! Reports tombstones to placement, one batch per heartbeat.

use tinykv_proto::pdpb;
use tinykv_raft::{GroupId, PeerId};

/// Maximum number of tombstones in one heartbeat.
pub(super) const REPORTED_MAX: usize = 256;

/// A cursor that cycles through the tombstones.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct TombstoneCursor {
    /// The last group reported.
    last_reported: GroupId,
}

impl TombstoneCursor {
    /// Returns the group after which the next batch begins.
    pub(super) fn last_reported(self) -> GroupId {
        self.last_reported
    }

    /// Advances past a reported batch, wrapping around after the last one.
    pub(super) fn advance(&mut self, part: &[(GroupId, PeerId)]) {
        let last = part.last().filter(|_| part.len() == REPORTED_MAX);
        self.last_reported = last.map_or(GroupId::default(), |(group, _)| *group);
    }
}

/// Converts tombstones for a heartbeat.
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
    fn tombstones_are_reported_round_robin() {
        let all: Vec<(GroupId, PeerId)> = (1..=600).map(|id| (GroupId(id), PeerId(id))).collect();
        let mut turn = TombstoneCursor::default();
        let mut next = || {
            let above = all
                .iter()
                .filter(|(group, _)| *group > turn.last_reported());
            let part: Vec<_> = above.take(REPORTED_MAX).copied().collect();
            turn.advance(&part);
            (part[0].0.0, part.len())
        };
        assert_eq!(
            [next(), next(), next(), next()],
            [(1, 256), (257, 256), (513, 88), (1, 256)]
        );
    }
}
