//! Hands placement's leadership to a member that the cluster's rule prefers for leaders.
//!
//! Elections ignore the preference. A leader elsewhere hands over only to a voter that was responsive
//! and caught up at two checks in a row.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use tinykv_raft::PeerId;
use tinykv_replica::{AdminAction, Outcome, PeerRole};

use super::LeaderLoop;
use crate::convert::rules::labels_from_proto;
use crate::state::Selector;

/// The time between two checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The time after a failed transfer until the next check. Each attempt interrupts the service.
const RETRY_DELAY: Duration = Duration::from_secs(30);

/// The longest silence of a responsive member, and the timeout of a transfer.
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(1);

/// One leadership's search for a preferred member.
#[derive(Debug, Default)]
pub(super) struct PreferenceCheck {
    due_at: Duration,
    /// The members that could have led at the last check.
    candidates: BTreeSet<PeerId>,
}

impl PreferenceCheck {
    /// Records the result of a check, and returns the member that should lead.
    fn record(&mut self, candidates: BTreeSet<PeerId>, now: Duration) -> Option<PeerId> {
        let chosen = self.candidates.intersection(&candidates).next().copied();
        (self.due_at, self.candidates) = match chosen {
            Some(_) => (now + RETRY_DELAY, BTreeSet::new()),
            None => (now + CHECK_INTERVAL, candidates),
        };
        chosen
    }
}

impl LeaderLoop {
    pub(super) async fn maybe_hand_over(&self) {
        if self.group.now() < self.preference.lock().due_at {
            return;
        }
        let rule = self
            .group
            .state()
            .read()
            .placement_rules()
            .of_cluster()
            .cloned();
        let Some(rule) = rule.filter(|it| !it.leaders.matches(&self.labels)) else {
            return;
        };
        let candidates = self
            .preferred_members(&rule.leaders)
            .await
            .unwrap_or_default();
        let Some(member) = self.preference.lock().record(candidates, self.group.now()) else {
            return;
        };
        tracing::info!(%member, "the leadership moves to a member with {}", rule.leaders);
        let transfer = AdminAction::TransferLeader { to: Some(member) };
        let deadline = self.group.now() + RESPONSE_TIME_MAX;
        if let Outcome::DefinitelyNot(refusal) = self
            .group
            .platform()
            .propose_admin(transfer, deadline)
            .await
        {
            tracing::debug!(%member, "the leadership stays here: {refusal:?}");
        }
    }

    /// Returns the other members that match and could lead now.
    async fn preferred_members(&self, selector: &Selector) -> Option<BTreeSet<PeerId>> {
        let (region, status) = (self.group.region()?, self.group.platform().status().await?);
        let voters = region
            .peers
            .iter()
            .filter(|it| it.role == PeerRole::Voter)
            .map(|it| it.id);
        let able = voters.filter(|id| {
            *id != self.member.id
                && !self.group.state().read().has_removed_member(*id)
                && !status.pending_peers.contains(id)
                && !status
                    .silent
                    .iter()
                    .any(|(peer, time)| peer == id && *time > RESPONSE_TIME_MAX)
        });
        let greetings = Vec::from_iter(able).into_iter().map(|id| async move {
            let answer = self.member_clients.greet(id).await.ok()?;
            selector
                .matches(&labels_from_proto(answer.labels))
                .then_some(id)
        });
        Some(join_all(greetings).await.into_iter().flatten().collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_member_that_passes_two_checks_in_a_row_is_chosen() {
        let mut check = PreferenceCheck::default();
        let chosen = [Some(2), None, Some(2), Some(3), Some(3)]
            .map(|id| check.record(id.map(PeerId).into_iter().collect(), Duration::ZERO));
        assert_eq!(chosen, [None, None, None, None, Some(PeerId(3))]);
        assert_eq!(check.due_at, RETRY_DELAY);
    }
}
