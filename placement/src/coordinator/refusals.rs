//! A log of changes that could not start: rejected administrator commands, and repairs that no
//! store can accept.

use std::time::Duration;

use tinykv_raft::GroupId;
use tinykv_replica::StoreId;

use super::Coordinator;
use crate::schedule::{Cluster, Reason, Rule, Scores, blocked_repairs};
use crate::state::Settings;

/// Maximum number of refusals kept. The oldest is evicted at the limit.
const REFUSALS_MAX: usize = 256;

/// Maximum number of blocked repairs recorded per check. `explain region` computes the others on
/// demand.
const BLOCKED_MAX: usize = 32;

#[derive(Clone, Debug)]
pub(crate) struct RefusalRecord {
    pub(crate) at: Duration,
    pub(crate) region: Option<GroupId>,
    pub(crate) stores: Vec<StoreId>,
    pub(crate) kind: &'static str,
    pub(crate) sentence: String,
    pub(crate) reason: Reason,
    pub(crate) scores: Scores,
}

impl Coordinator {
    /// Returns the recorded refusals, oldest first.
    pub(crate) fn refusals(&self) -> impl Iterator<Item = &RefusalRecord> {
        self.refusals.iter()
    }

    /// Records that an administrator's command for a region or for stores was rejected.
    pub(crate) fn record_refusal(
        &mut self,
        kind: &'static str,
        region: Option<GroupId>,
        stores: Vec<StoreId>,
        sentence: String,
        at: Duration,
    ) {
        let (reason, scores) = (
            Reason::new(Rule::Manual, Vec::new()),
            Scores::new(&self.view, GroupId(0), &[]),
        );
        self.push_refusal(RefusalRecord {
            at,
            region,
            stores,
            kind,
            sentence,
            reason,
            scores,
        });
    }

    /// Records the blocked repairs. A repair is recorded again only when its reasons change.
    pub(crate) fn record_blocked_repairs(&mut self, settings: &Settings, at: Duration) {
        let found: Vec<_> =
            blocked_repairs(Cluster::new(&self.view, settings, at), self.view.window())
                .take(BLOCKED_MAX)
                .collect();
        for (id, reason) in found {
            if self
                .refusals
                .iter()
                .rfind(|it| it.region == Some(id))
                .is_none_or(|last| last.reason != reason)
            {
                self.push_refusal(RefusalRecord {
                    at,
                    region: Some(id),
                    stores: reason.rejected.iter().map(|it| it.store).collect(),
                    kind: "add-replica",
                    sentence: "no store can take the peer".to_owned(),
                    reason,
                    scores: Scores::new(&self.view, id, &[]),
                });
            }
        }
    }

    fn push_refusal(&mut self, refused: RefusalRecord) {
        if self.refusals.len() == REFUSALS_MAX {
            self.refusals.pop_front();
        }
        self.refusals.push_back(refused);
    }
}
