//! Reports tombstones to placement, one batch per heartbeat, and forgets those that it releases.
//!
//! Placement does not wait for stores that have left, although their peers could recreate a removed
//! one. A store therefore forgets a tombstone only once it refuses those stores durably (M7).

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tinykv_process::identity::Registrations;
use tinykv_proto::pdpb;
use tinykv_raft::{GroupId, PeerId};

use crate::context::StoreContext;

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

/// The newest registrations that placement has sent.
#[derive(Debug)]
pub(super) struct RegistrationKeeper {
    newest: Arc<Registrations>,
    /// Whether placement has sent any to this process.
    pub(super) has_received: bool,
    is_saving: Arc<AtomicBool>,
}

impl RegistrationKeeper {
    pub(super) fn new(context: &StoreContext) -> RegistrationKeeper {
        RegistrationKeeper {
            newest: context.cluster.persisted_metadata().registrations(),
            has_received: false,
            is_saving: Arc::default(),
        }
    }

    /// Enforces the registrations in a response. Forgets the released tombstones if they are durable,
    /// and otherwise saves them. Placement releases the tombstones again.
    pub(super) fn on_response(
        &mut self,
        context: &StoreContext,
        response: &pdpb::StoreHeartbeatResponse,
    ) {
        let (platform, record) = (&context.platform, context.cluster.persisted_metadata());
        if let Some(sent) = &response.registrations {
            self.has_received = true;
            Arc::make_mut(&mut self.newest).merge(&Registrations::from_proto(sent));
            platform.set_registrations(Arc::clone(&self.newest));
        }
        if record.registrations() == self.newest {
            for removed in &response.forgotten {
                platform.forget_tombstone(GroupId(removed.region_id), PeerId(removed.peer_id));
            }
        } else if !self.is_saving.swap(true, Ordering::Relaxed) {
            let (record, newest) = (Arc::clone(record), Arc::clone(&self.newest));
            let (pool, is_saving) = (Arc::clone(platform), Arc::clone(&self.is_saving));
            // Heartbeats must continue while the disk hangs.
            let save = async move {
                if let Ok(Err(error)) = pool
                    .on_pool(move || record.save_registrations(newest))
                    .await
                {
                    tracing::debug!("the registrations of stores are not saved yet: {error}");
                }
                is_saving.store(false, Ordering::Relaxed);
            };
            platform.spawn("registrations", Box::pin(save));
        }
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
