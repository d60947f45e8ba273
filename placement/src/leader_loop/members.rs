//! Moves the group's Raft membership toward the members in the state.

use tinykv_raft::PeerId;

use super::{Activity, LeaderLoop};
use crate::leadership::Leadership;
use crate::membership::{Step, next_step};

/// The next action for the group's membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum NextStep {
    /// The membership is already as desired.
    None,
    /// A member must catch up first, or a change must complete.
    Wait,
    /// This step can be executed immediately.
    Now(Step),
}

impl LeaderLoop {
    /// Moves the group's membership one step toward the desired one.
    pub(super) async fn reconcile_members(&self, leadership: &Leadership) -> Activity {
        let step = match self.next_member_step().await {
            NextStep::None => return Activity::Idle,
            NextStep::Wait => return Activity::InProgress,
            NextStep::Now(step) => step,
        };
        match self.group.change_members(step, leadership.term).await {
            Ok(()) => tracing::info!("the placement group has changed: {step:?}"),
            Err(why) => tracing::debug!("the placement group does not change yet: {why}"),
        }
        Activity::InProgress
    }

    async fn next_member_step(&self) -> NextStep {
        let Some(region) = self.group.region() else {
            return NextStep::None;
        };
        let own = self.member.id;
        let step = |is_caught_up: &dyn Fn(PeerId) -> bool| {
            next_step(&self.group.state().read(), &region, own, is_caught_up)
        };
        // Usually no step is needed regardless of the peers' progress. Query the shard only
        // otherwise.
        if region.is_joint() {
            return NextStep::Wait;
        }
        if step(&|_| true).is_none() {
            return NextStep::None;
        }
        let status = self.group.platform().status().await;
        let step = status.and_then(|status| step(&|id| !status.pending_peers.contains(&id)));
        step.map_or(NextStep::Wait, NextStep::Now)
    }
}
