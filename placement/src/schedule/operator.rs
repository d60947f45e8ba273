//! Operators: the steps of one decision, driven by the heartbeats of its region.
//!
//! An operator never assumes that an order was or was not executed; only a heartbeat shows that.
//! Any unexpected state, such as a missing peer or a different peer on a store, ends the operator.
//! The next plan then starts from the actual state. A concurrent split does not disturb other
//! operators, because the region keeps its id, its peers and the left part of its range.

use std::ops::Range;
use std::time::Duration;

use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{Peer, StoreId};

use super::ClusterModel;
use super::cluster::Cluster;
use super::merging::{self, Merge};
use super::order::{Cause, Ending, Order, Progress};
use super::reason::{Reason, Rule};
use super::step::Step;
use super::{Action, Decision, Scores, replicas};
use crate::state::{Settings, StoreLife};
use crate::view::RegionView;

/// Freshly allocated ids for one operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OperatorIds {
    /// The operator's id.
    pub operator: u64,
    /// The first of the consecutive ids for the peers that the operator adds.
    pub peer: PeerId,
}

/// Minimum delay before the same order is resent.
const SAME_AGAIN_AFTER: Duration = Duration::from_millis(200);

/// Maximum number of peers that manual requests can give a region.
pub(super) const PEERS_MAX: usize = 7;

impl OperatorIds {
    /// Number of ids allocated for each operator.
    pub const COUNT: u32 = 1 + PEERS_MAX as u32;

    /// Splits a range of [`OperatorIds::COUNT`] ids into the operator's id and the peer ids.
    pub fn of(run: &Range<u64>) -> OperatorIds {
        OperatorIds {
            operator: run.start,
            peer: PeerId(run.start + 1),
        }
    }
}

/// A decision that is being executed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Operator {
    /// The operator's id, unique in the cluster and never reused.
    pub id: u64,
    /// The region that the operator acts on.
    pub region: GroupId,
    /// The action being executed.
    pub action: Action,
    /// The reason for the action.
    pub reason: Reason,
    /// The steps of the action. Those before `position` are done.
    pub steps: Vec<Step>,
    /// The index of the current step.
    pub position: usize,
    /// The operator's start time.
    pub began_at: Duration,
    /// The current step's start time.
    pub step_began_at: Duration,
    /// The time at which the operator was last advanced.
    pub advanced_at: Duration,
    /// The last order sent, with its send time.
    pub sent: Option<(Order, Duration)>,
    /// Whether the region had all its configured voters at the operator's start.
    pub was_whole: bool,
    /// The stores' region or leader counts before and after the operator.
    pub scores: Scores,
    /// Number of bytes that the operator copies between stores.
    pub bytes: u64,
}

/// An operator that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ended {
    /// The operator in its final state.
    pub operator: Operator,
    /// The operator's outcome.
    pub ending: Ending,
    /// The operator's end time.
    pub ended_at: Duration,
}

impl Operator {
    /// Creates the operator for a decision. Returns `None` if the region has changed since the
    /// decision.
    pub fn new(
        ids: OperatorIds,
        decision: Decision,
        view: &ClusterModel,
        settings: &Settings,
        now: Duration,
    ) -> Option<Operator> {
        let cluster = Cluster::new(view, settings, now);
        let region = view.regions.get(&decision.region)?;
        if region.region.epoch != decision.epoch {
            return None;
        }
        let steps = steps(&decision.action, ids.peer, cluster, region)?;
        Some(Operator {
            id: ids.operator,
            region: decision.region,
            scores: Scores::new(view, decision.region, &steps),
            bytes: copies(&steps) * region.stats.size_bytes,
            steps,
            action: decision.action,
            reason: decision.reason,
            position: 0,
            began_at: now,
            step_began_at: now,
            advanced_at: now,
            sent: None,
            was_whole: true,
        })
    }

    /// Returns whether the operator acts on the region, as source or as target.
    pub fn is_on(&self, region: GroupId) -> bool {
        self.region == region || self.action.target() == Some(region)
    }

    /// Returns the steps that are not done yet.
    pub fn remaining(&self) -> &[Step] {
        self.steps.get(self.position..).unwrap_or_default()
    }

    /// Skips the steps that the view shows as done, and returns the next action.
    pub fn advance(&mut self, view: &ClusterModel, settings: &Settings, now: Duration) -> Progress {
        let cluster = Cluster::new(view, settings, now);
        self.advanced_at = now;
        let Some(region) = view.regions.get(&self.region) else {
            return self.without_region(view, now);
        };
        if let Some(Step::Merge(merge)) = self.steps.last()
            && let Some(cause) = merge.obstacle(cluster, region)
        {
            return Progress::Ended(Ending::Cancelled(cause));
        }
        while let Some(step) = self.steps.get(self.position) {
            if !step.is_done(view, region) {
                if now.saturating_sub(self.progressed_at(step, view, region))
                    > step.time_max(region)
                {
                    return Progress::Ended(Ending::Timeout);
                }
                if let Some(cause) = self.is_in_vain(step, cluster, region) {
                    return Progress::Ended(Ending::Cancelled(cause));
                }
                return step.order(cluster, region);
            }
            self.position += 1;
            self.step_began_at = now;
        }
        Progress::Ended(Ending::Success)
    }

    /// Returns the time from which a step's timeout runs. A learner may be waiting for its turn as long
    /// as its store or the leader's transfers any snapshot.
    fn progressed_at(&self, step: &Step, view: &ClusterModel, region: &RegionView) -> Duration {
        let ends = step.newcomer().zip(region.leader);
        let stores = ends.into_iter().flat_map(|(to, from)| [to, from.store]);
        let times = stores.filter_map(|store| Some(view.stores.get(&store)?.transferred_at));
        times.fold(self.step_began_at, Duration::max)
    }

    /// Returns the reason why an awaited learner will not catch up: its store is draining or
    /// unreachable. An unreachable store cancels only automatic operators, and only if another
    /// store could take the peer.
    fn is_in_vain(&self, step: &Step, cluster: Cluster<'_>, region: &RegionView) -> Option<Cause> {
        let store = step.newcomer()?;
        let life = cluster
            .view
            .stores
            .get(&store)
            .map(|known| known.record.life);
        if life != Some(StoreLife::Serving) {
            return Some(Cause::StoreLeaves { store });
        }
        let from = region.leader?.store;
        let is_stuck = self.reason.rule != Rule::Manual
            && cluster.view.reach.is_cut(from, store, cluster.now)
            && replicas::has_alternative(cluster, region, store);
        is_stuck.then_some(Cause::StoreUnreachable { store, from })
    }

    /// Returns the store that the current step waits for.
    pub fn awaited_store(&self) -> Option<StoreId> {
        let step = self.remaining().first()?;
        step.newcomer().or(match step {
            Step::TransferLeader { to, .. } => Some(*to),
            _ => None,
        })
    }

    /// Advances an operator whose region has no route. After a split, the right part may be
    /// reported first, which briefly leaves the left part without a route. That is the only case in
    /// which a region returns. A merge removes the region permanently.
    fn without_region(&mut self, view: &ClusterModel, now: Duration) -> Progress {
        let waited = now.saturating_sub(self.step_began_at);
        match self.steps.get(self.position) {
            Some(Step::Merge(merge)) if merge.is_done(view) => {
                self.position += 1;
                Progress::Ended(Ending::Success)
            }
            Some(step @ Step::Split { .. }) => {
                let unheard = RegionView::unheard(tinykv_replica::Region::default());
                if waited > step.time_max(&unheard) {
                    Progress::Ended(Ending::Timeout)
                } else {
                    Progress::Wait
                }
            }
            _ => Progress::Ended(Ending::Cancelled(Cause::RegionGone)),
        }
    }

    /// Returns whether an order should be sent now. A leader reports immediately after rejecting an
    /// order, so without this limit the two would exchange it in a tight loop.
    pub fn may_send(&mut self, order: &Order, now: Duration) -> bool {
        let sent = self.sent.as_ref().filter(|(sent, _)| sent == order);
        let is_due = sent.is_none_or(|(_, at)| now.saturating_sub(*at) >= SAME_AGAIN_AFTER);
        if is_due {
            self.sent = Some((order.clone(), now));
        }
        is_due
    }

    /// Returns the timeout of the current step.
    pub fn time_max(&self, region: &RegionView) -> Duration {
        self.remaining()
            .first()
            .map_or(Duration::ZERO, |step| step.time_max(region))
    }
}

impl Ended {
    /// Returns one sentence that explains a failure, or an empty string on success.
    pub fn outcome(&self) -> String {
        match (&self.ending, self.operator.remaining().first()) {
            (Ending::Success, _) => String::new(),
            (Ending::Cancelled(cause), _) => cause.to_string(),
            (Ending::Timeout, Some(Step::Split { keys, .. })) if keys.is_empty() => {
                "the leader of the region did not split it: it may be too small to have a middle"
                    .into()
            }
            (Ending::Timeout, Some(step)) => {
                let spent = self.ended_at.saturating_sub(self.operator.step_began_at);
                format!(
                    "the step `{step}` was not done within {} s",
                    spent.as_secs()
                )
            }
            (Ending::Timeout, None) => "it took too long".into(),
        }
    }
}

/// Returns the number of replicas that these steps copy to a store.
pub(super) fn copies(steps: &[Step]) -> u64 {
    steps
        .iter()
        .filter(|step| matches!(step, Step::AddLearner { .. }))
        .count() as u64
}

fn steps(
    action: &Action,
    new_peer: PeerId,
    cluster: Cluster<'_>,
    region: &RegionView,
) -> Option<Vec<Step>> {
    let transfer = |to| {
        let peer = region.region.peer_on(to)?.id;
        Some(Step::TransferLeader { to, peer })
    };
    Some(match action {
        Action::AddReplica { to } => add(Peer::voter(new_peer, *to)),
        Action::ReplaceReplica { old, from, to } => {
            let old = Peer::voter(*old, *from);
            replace(old, Peer::voter(new_peer, *to), region, cluster.settings)
        }
        Action::PromoteLearner { peer, store } => vec![Step::Promote {
            peer: *peer,
            store: *store,
        }],
        Action::RemovePeer {
            peer,
            from,
            leader_to,
        } => {
            let mut steps = Vec::new();
            if let Some(to) = leader_to {
                steps.push(transfer(*to)?);
            }
            steps.push(Step::Remove {
                peer: *peer,
                store: *from,
            });
            steps
        }
        Action::TransferLeader { to, .. } => vec![transfer(*to)?],
        Action::Split { keys } => vec![Step::Split {
            version: region.region.epoch.version,
            keys: keys.clone(),
        }],
        Action::Merge { target } => {
            let (source, target) = (&region.region, &cluster.view.regions.get(target)?.region);
            let moves = merging::moves(cluster, source, target);
            let ids = (new_peer.0..).map(PeerId);
            let moves = moves.into_iter().zip(ids);
            let steps = moves.flat_map(|((old, to), id)| {
                let new = Peer::voter(id, to);
                replace(old, new, region, cluster.settings)
            });
            let merge = Step::Merge(Merge::new(source, target));
            steps.chain([merge]).collect()
        }
    })
}

fn add(new: Peer) -> Vec<Step> {
    let (peer, store) = (new.id, new.store);
    vec![
        Step::AddLearner { peer, store },
        Step::Promote { peer, store },
    ]
}

/// Returns the steps that replace `old` with `new`.
fn replace(old: Peer, new: Peer, region: &RegionView, settings: &Settings) -> Vec<Step> {
    let (store, peer) = (new.store, new.id);
    let mut steps = match settings.joint_changes {
        true => vec![
            Step::AddLearner { peer, store },
            Step::Exchange { new, old },
        ],
        false => add(new),
    };
    let leads = region.leader.is_some_and(|leader| leader.id == old.id);
    if leads && !settings.joint_changes {
        steps.push(Step::TransferLeader { to: store, peer });
    }
    // After an exchange, this step has work to do only if the old peer was not a voter or the new
    // one already was.
    steps.push(Step::Remove {
        peer: old.id,
        store: old.store,
    });
    steps
}

impl Action {
    /// Returns the action's name for logs and status output.
    pub fn name(&self) -> &'static str {
        match self {
            Action::AddReplica { .. } => "add-replica",
            Action::ReplaceReplica { .. } => "replace-replica",
            Action::PromoteLearner { .. } => "promote-learner",
            Action::RemovePeer { .. } => "remove-peer",
            Action::TransferLeader { .. } => "transfer-leader",
            Action::Split { .. } => "split",
            Action::Merge { .. } => "merge",
        }
    }

    /// Returns the target region if the action is a merge.
    pub fn target(&self) -> Option<GroupId> {
        match self {
            Action::Merge { target } => Some(*target),
            _ => None,
        }
    }
}
