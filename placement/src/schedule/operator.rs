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
use super::locations::Locations;
use super::merging::{self, Merge};
use super::order::{CancelCause, OperatorOutcome, Order, Progress};
use super::reason::{Reason, Rule};
use super::step::Step;
use super::{Action, Decision, Scores, replicas};
use crate::state::{Settings, StoreLifecycle};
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
const RESEND_DELAY_MIN: Duration = Duration::from_millis(200);

/// The time without progress after which an operator gives way to others.
const STUCK_AFTER: Duration = Duration::from_secs(15);

/// Maximum number of peers that manual requests can give a region.
pub(super) const PEERS_MAX: usize = 7;

impl OperatorIds {
    /// Number of ids allocated for each operator.
    pub const COUNT: u32 = 1 + PEERS_MAX as u32;

    /// Splits a range of [`OperatorIds::COUNT`] ids into the operator's id and the peer ids.
    pub fn from_range(run: &Range<u64>) -> OperatorIds {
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
    /// The latest time at which the current step began or was seen to progress.
    pub progressed_at: Duration,
    /// The time at which the operator was last advanced.
    pub advanced_at: Duration,
    /// The last order sent, with its send time.
    pub sent: Option<(Order, Duration)>,
    /// Whether the region had all its configured voters at the operator's start.
    pub had_all_voters: bool,
    /// The stores' region or leader counts before and after the operator.
    pub scores: Scores,
    /// Number of bytes that the operator copies between stores.
    pub bytes: u64,
}

/// An operator that has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EndedOperator {
    /// The operator in its final state.
    pub operator: Operator,
    /// The operator's outcome.
    pub ending: OperatorOutcome,
    /// The operator's end time.
    pub ended_at: Duration,
}

impl Operator {
    /// Creates the operator for a decision. Returns `None` if the region has changed since the
    /// decision.
    pub fn new(
        ids: OperatorIds,
        mut decision: Decision,
        view: &ClusterModel,
        settings: &Settings,
        now: Duration,
    ) -> Option<Operator> {
        let cluster = Cluster::new(view, settings, now);
        let region = view.regions.get(&decision.region)?;
        if region.region.epoch != decision.epoch {
            return None;
        }
        let mut steps = plan_steps(&decision.action, ids.peer, cluster, region)?;
        // A leader's load moves only with its leadership, which an exchange passes to a third peer.
        if let Action::ReplaceReplica { old, to, .. } = decision.action
            && decision.reason.rule == Rule::HotRegion
            && settings.joint_changes
            && region.leader.is_some_and(|leader| leader.id == old)
        {
            steps.push(Step::TransferLeader { to, peer: ids.peer });
        }
        let scores = Scores::new(view, decision.region, &steps);
        let rejected = &mut decision.reason.rejected;
        rejected.retain(|it| {
            scores
                .stores
                .binary_search_by_key(&it.store, |row| row.0)
                .is_ok()
        });
        rejected.shrink_to_fit();
        Some(Operator {
            id: ids.operator,
            region: decision.region,
            scores,
            bytes: replicas_copied(&steps) * region.stats.size_bytes,
            steps,
            action: decision.action,
            reason: decision.reason,
            position: 0,
            began_at: now,
            step_began_at: now,
            progressed_at: now,
            advanced_at: now,
            sent: None,
            had_all_voters: true,
        })
    }

    /// Returns whether the operator acts on the region, as source or as target.
    pub fn involves(&self, region: GroupId) -> bool {
        self.region == region || self.action.target() == Some(region)
    }

    /// Returns the steps that are not done yet.
    pub fn remaining_steps(&self) -> &[Step] {
        self.steps.get(self.position..).unwrap_or_default()
    }

    /// Skips the steps that the view shows as done, and returns the next action.
    pub fn advance(&mut self, view: &ClusterModel, settings: &Settings, now: Duration) -> Progress {
        let cluster = Cluster::new(view, settings, now);
        self.advanced_at = now;
        let Some(region) = view.regions.get(&self.region) else {
            return self.advance_without_region(view, now);
        };
        if let Some(Step::Merge(merge)) = self.steps.last()
            && let Some(cause) = merge.cancel_cause(cluster, region)
        {
            return Progress::Ended(OperatorOutcome::Cancelled(cause));
        }
        while let Some(step) = self.steps.get(self.position) {
            if !step.is_done(view, region) {
                self.progressed_at = self.latest_progress(step, view, region);
                if now.saturating_sub(self.progressed_at) > step.timeout(region) {
                    return Progress::Ended(OperatorOutcome::Timeout);
                }
                if let Some(cause) = self.why_learner_stuck(step, cluster, region) {
                    return Progress::Ended(OperatorOutcome::Cancelled(cause));
                }
                return step.order(cluster, region);
            }
            self.position += 1;
            self.step_began_at = now;
            self.progressed_at = now;
        }
        Progress::Ended(OperatorOutcome::Success)
    }

    /// Returns the time from which a step's timeout runs. A learner that has not caught up may be waiting
    /// for its turn as long as its store or the leader's transfers any snapshot.
    fn latest_progress(&self, step: &Step, view: &ClusterModel, region: &RegionView) -> Duration {
        let is_caught_up = |store: &StoreId| {
            let peer = region.region.peer_on(*store);
            peer.is_some_and(|it| region.is_caught_up(it.id))
        };
        let waiting = step.learner_store().filter(|it| !is_caught_up(it));
        let ends = waiting.zip(region.leader);
        let stores = ends.into_iter().flat_map(|(to, from)| [to, from.store]);
        let times = stores.filter_map(|store| Some(view.stores.get(&store)?.transferred_at));
        times.fold(self.progressed_at, Duration::max)
    }

    /// Returns the time without progress, if that is long enough for the operator to count as stuck. A stuck
    /// operator keeps running until its timeout, but counts toward no limit on operators.
    pub fn stuck_for(&self, now: Duration) -> Option<Duration> {
        Some(now.saturating_sub(self.progressed_at)).filter(|it| *it >= STUCK_AFTER)
    }

    /// Returns the reason why an awaited learner will not catch up: its store is draining, full or
    /// unreachable. The last two cancel only automatic operators: a full store if the region does not
    /// need the peer, and an unreachable one if another store could take it.
    fn why_learner_stuck(
        &self,
        step: &Step,
        cluster: Cluster<'_>,
        region: &RegionView,
    ) -> Option<CancelCause> {
        let store = step.learner_store()?;
        let known = cluster.view.stores.get(&store);
        let Some(known) = known.filter(|it| it.record.life == StoreLifecycle::Serving) else {
            return Some(CancelCause::StoreDraining { store });
        };
        if self.reason.rule == Rule::Manual {
            return None;
        }

        // A disk may be full for a moment, while a compaction runs.
        let has_waited = cluster.now.saturating_sub(self.step_began_at) >= STUCK_AFTER;
        if known.stats.is_busy && has_waited && self.had_all_voters {
            return Some(CancelCause::StoreFull { store });
        }
        let from = region.leader?.store;
        let is_stuck = cluster
            .view
            .reachability
            .is_link_down(from, store, cluster.now)
            && replicas::has_alternative(cluster, region, store);
        is_stuck.then_some(CancelCause::StoreUnreachable { store, from })
    }

    /// Returns the store that the current step waits for.
    pub fn awaited_store(&self) -> Option<StoreId> {
        let step = self.remaining_steps().first()?;
        step.learner_store().or(match step {
            Step::TransferLeader { to, .. } => Some(*to),
            _ => None,
        })
    }

    /// Advances an operator whose region has no route. After a split, the right part may be
    /// reported first, which briefly leaves the left part without a route. That is the only case in
    /// which a region returns. A merge removes the region permanently.
    fn advance_without_region(&mut self, view: &ClusterModel, now: Duration) -> Progress {
        let waited = now.saturating_sub(self.step_began_at);
        match self.steps.get(self.position) {
            Some(Step::Merge(merge)) if merge.is_done(view) => {
                self.position += 1;
                Progress::Ended(OperatorOutcome::Success)
            }
            Some(step @ Step::Split { .. }) => {
                let unheard = RegionView::from_route(tinykv_replica::Region::default());
                if waited > step.timeout(&unheard) {
                    Progress::Ended(OperatorOutcome::Timeout)
                } else {
                    Progress::Wait
                }
            }
            _ => Progress::Ended(OperatorOutcome::Cancelled(CancelCause::RegionGone)),
        }
    }

    /// Returns whether an order should be sent now. A leader reports immediately after rejecting an
    /// order, so without this limit the two would exchange it in a tight loop.
    pub fn may_send(&mut self, order: &Order, now: Duration) -> bool {
        let sent = self.sent.as_ref().filter(|(sent, _)| sent == order);
        let is_due = sent.is_none_or(|(_, at)| now.saturating_sub(*at) >= RESEND_DELAY_MIN);
        if is_due {
            self.sent = Some((order.clone(), now));
        }
        is_due
    }

    /// Returns the timeout of the current step.
    pub fn step_timeout(&self, region: &RegionView) -> Duration {
        self.remaining_steps()
            .first()
            .map_or(Duration::ZERO, |step| step.timeout(region))
    }
}

impl EndedOperator {
    /// Returns one sentence that explains a failure, or an empty string on success.
    pub fn failure_message(&self) -> String {
        match (&self.ending, self.operator.remaining_steps().first()) {
            (OperatorOutcome::Success, _) => String::new(),
            (OperatorOutcome::Cancelled(cause), _) => cause.to_string(),
            (OperatorOutcome::Timeout, Some(Step::Split { keys, .. })) if keys.is_empty() => {
                "the leader of the region did not split it: it may be too small to have a middle"
                    .into()
            }
            (OperatorOutcome::Timeout, Some(step)) => {
                let spent = self.ended_at.saturating_sub(self.operator.step_began_at);
                format!(
                    "the step `{step}` was not done within {} s",
                    spent.as_secs()
                )
            }
            (OperatorOutcome::Timeout, None) => "it took too long".into(),
        }
    }
}

/// Returns the number of replicas that these steps copy to a store.
pub(super) fn replicas_copied(steps: &[Step]) -> u64 {
    steps
        .iter()
        .filter(|step| matches!(step, Step::AddLearner { .. }))
        .count() as u64
}

fn plan_steps(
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
        Action::AddReplica { to } => add_steps(Peer::voter(new_peer, *to)),
        Action::ReplaceReplica { old, from, to } => {
            let old = Peer::voter(*old, *from);
            replace_steps(old, Peer::voter(new_peer, *to), region, cluster.settings)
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
            let moves = merging::required_moves(&Locations::new(cluster), source, target);
            let ids = (new_peer.0..).map(PeerId);
            let moves = moves.into_iter().zip(ids);
            let steps = moves.flat_map(|((old, to), id)| {
                let new = Peer::voter(id, to);
                replace_steps(old, new, region, cluster.settings)
            });
            let merge = Step::Merge(Merge::new(source, target));
            steps.chain([merge]).collect()
        }
    })
}

fn add_steps(new: Peer) -> Vec<Step> {
    let (peer, store) = (new.id, new.store);
    vec![
        Step::AddLearner { peer, store },
        Step::Promote { peer, store },
    ]
}

/// Returns the steps that replace `old` with `new`.
fn replace_steps(old: Peer, new: Peer, region: &RegionView, settings: &Settings) -> Vec<Step> {
    let (store, peer) = (new.store, new.id);
    let mut steps = if settings.joint_changes {
        vec![
            Step::AddLearner { peer, store },
            Step::Exchange { new, old },
        ]
    } else {
        add_steps(new)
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
