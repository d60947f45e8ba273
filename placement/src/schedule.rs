//! The scheduler: computes decisions as a pure function of the view.
//!
//! [`plan`] reads the view and returns decisions. Each records the rule that fired, its inputs and
//! the rejected candidates, so that decisions can be explained and plans simulated. The leader loop
//! turns a decision into an [`Operator`], whose steps are driven by the heartbeats of its region. A
//! step's order is resent until a heartbeat shows its effect. Every order carries the epoch it was
//! made for, and every step is idempotent (M10).
//!
//! Safety does not depend on the plan alone. Whether a peer may be removed is checked again,
//! against the current view, when the order is sent ([`Step`]).

mod additions;
mod balance_leaders;
mod balance_regions;
mod cluster;
mod constraints;
mod damage;
mod drain;
mod evict;
mod forecast;
mod health;
mod heat;
mod hot_regions;
mod isolation;
mod locations;
mod losses;
mod low_space;
mod manual;
mod memory;
mod merge_small;
mod merging;
mod model;
mod notes;
mod operator;
mod order;
mod patrol;
mod pins;
mod prefer_leaders;
mod reason;
mod replicas;
mod rule_bounds;
mod running;
mod safety;
mod scatter;
mod scores;
mod sentence;
mod shortfall;
mod step;
mod store_bytes;
mod store_loads;
#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;

use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{RegionEpoch, StoreId};

use crate::state::Settings;
use crate::view::RegionView;
use store_loads::StoreLoad;

pub use drain::{DrainBacklog, backlog};
pub use evict::eviction_blockers;
pub(crate) use forecast::{MoveSpeed, Simulation};
pub(crate) use health::{Health, Outage};
pub(crate) use hot_regions::splits::{LoadSplit, LoadSplits};
pub(crate) use losses::Loss;
pub use losses::LossRefusal;
pub(crate) use manual::SPLIT_KEY_BYTES_MAX;
pub use manual::{ManualRefusal, ManualRequest, SPLIT_KEYS_MAX, check_available, decide};
pub use memory::NoMemory;
pub use merging::Merge;
pub use model::ClusterModel;
pub use operator::{EndedOperator, Operator, OperatorIds};
pub use order::{CancelCause, Change, OperatorOutcome, Order, Progress};
pub(crate) use patrol::WINDOW_REGIONS;
pub(crate) use pins::pin_difference;
pub use reason::{Fact, Neighbour, Reason, RejectedStore, Rejection, Rule};
pub(crate) use replicas::{blocked_repairs, repairs_blocked_by_rules};
pub use running::Operators;
pub use scatter::{SCATTERS_MAX, ScatterProgress, Scatters};
pub use scores::Scores;
pub use step::Step;

pub(crate) use cluster::Cluster;

/// Maximum number of concurrent operators for each 16 stores.
const OPERATORS_MAX: usize = 64;

/// Maximum number of decisions in one plan.
const DECISIONS_MAX: usize = 64;

/// A region is tiny below this size in bytes. Its operators mostly wait for messages.
const TINY_BYTES: u64 = 1 << 20;

/// An action on a region, with its reason.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Decision {
    /// The region to act on.
    pub region: GroupId,
    /// The region epoch that the decision was made for.
    pub epoch: RegionEpoch,
    /// The action to execute.
    pub action: Action,
    /// The reason for choosing this action over the alternatives.
    pub reason: Reason,
}

impl Decision {
    /// Creates the decision of a rule that chose a store by its count or load.
    fn new(
        region: &RegionView,
        action: Action,
        rule: Rule,
        facts: Vec<Fact>,
        chosen: StoreLoad,
        losers: Vec<RejectedStore>,
    ) -> Decision {
        Decision {
            region: region.region.id,
            epoch: region.region.epoch,
            action,
            reason: Reason {
                chosen: Some((chosen.store, i64::from(chosen.load))),
                rejected: losers,
                ..Reason::new(rule, facts)
            },
        }
    }
}

/// An action on a region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Adds a learner on a store, waits for it to catch up, and promotes it.
    AddReplica {
        /// The store for the new peer.
        to: StoreId,
    },
    /// Adds a replica like [`Action::AddReplica`], then removes the old peer.
    ReplaceReplica {
        /// The peer to remove.
        old: PeerId,
        /// The store of the old peer.
        from: StoreId,
        /// The store for the new peer.
        to: StoreId,
    },
    /// Waits for an existing learner to catch up, and promotes it.
    PromoteLearner {
        /// The learner to promote.
        peer: PeerId,
        /// The learner's store.
        store: StoreId,
    },
    /// Removes a peer. If it is the leader, leadership is transferred first.
    RemovePeer {
        /// The peer to remove.
        peer: PeerId,
        /// The peer's store.
        from: StoreId,
        /// The store to transfer leadership to, if `peer` is the leader.
        leader_to: Option<StoreId>,
    },
    /// Transfers leadership to another voter.
    TransferLeader {
        /// The store of the current leader.
        from: StoreId,
        /// The store of the new leader.
        to: StoreId,
    },
    /// Splits the region.
    Split {
        /// The split keys in ascending order. If empty, the leader splits in the middle.
        keys: Vec<Bytes>,
    },
    /// Merges the region into a neighbour. Its peers first move to the neighbour's stores.
    Merge {
        /// The neighbour to merge into.
        target: GroupId,
    },
}

/// A rule. Given the decisions made so far and a limit, it returns additional decisions.
type Planner = fn(Cluster<'_>, &[Decision], usize) -> Vec<Decision>;

/// Returns the next decisions, most important first. The result depends only on the arguments.
///
/// A region gets at most one decision. It gets none while it has a running operator, has no known
/// leader, is in a joint configuration, or is in the hands-off period after a manual operator. The
/// cost is linear in the number of stores, because a plan examines only a window of the regions.
pub fn plan(view: &ClusterModel, settings: &Settings, now: Duration) -> Vec<Decision> {
    let cluster = Cluster::new(view, settings, now);
    let room = cluster
        .scale(OPERATORS_MAX)
        .saturating_sub(view.operators.progressing(now).count())
        .min(DECISIONS_MAX);
    let mut decisions = replicas::check(cluster, room);
    let rules: [Planner; _] = [
        evict::plan,
        low_space::relieve,
        rule_bounds::split,
        prefer_leaders::transfer,
        pins::return_leaders,
        isolation::improve,
        prefer_leaders::place,
        scatter::scatter,
        hot_regions::spread,
        balance_regions::balance,
        balance_leaders::balance,
        merge_small::plan,
    ];
    for rule in rules {
        let left = room - decisions.len();
        if left == 0 {
            break;
        }
        let more = rule(cluster, &decisions, left);
        decisions.extend(more);
    }
    decisions
}
