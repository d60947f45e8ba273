//! Reports the progress of a store's drain and the obstacles to it.

use std::time::Duration;

use tinykv_replica::StoreId;

use super::ClusterModel;
use super::cluster::Cluster;
use super::reason::{Reason, Rejection};
use super::{Action, replicas};
use crate::state::Settings;
use crate::view::{RegionView, StoreState};

/// Maximum number of messages about obstacles to a drain.
const BLOCKED_MAX: usize = 5;

/// The peers and leaders left on a store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DrainBacklog {
    /// Number of peers on the store.
    pub regions: u32,
    /// Number of leaders on the store.
    pub leaders: u32,
    /// Number of peers that are being moved off the store.
    pub moving: u32,
    /// The first few reasons why other peers cannot move, one sentence each.
    pub blocked_by: Vec<String>,
}

/// Returns the peers and leaders left on a store. The result depends only on the arguments.
pub fn backlog(
    view: &ClusterModel,
    settings: &Settings,
    store: StoreId,
    now: Duration,
) -> DrainBacklog {
    let cluster = Cluster::new(view, settings, now);
    let counts = view.store_counts().get(&store).copied().unwrap_or_default();
    let leaves = |action: &Action| match action {
        Action::ReplaceReplica { from, .. } | Action::RemovePeer { from, .. } => *from == store,
        _ => false,
    };
    let operators = view.operators.values();
    let moving = operators
        .filter(|operator| leaves(&operator.action))
        .count();
    let idle = view
        .regions
        .on_store(store)
        .filter(|known| !view.operators.contains_key(&known.region.id));
    DrainBacklog {
        regions: counts.regions,
        leaders: counts.leaders,
        moving: u32::try_from(moving).unwrap_or(u32::MAX),
        blocked_by: heartbeat_blocker(cluster, store)
            .into_iter()
            .chain(
                cluster
                    .limit_searches(idle)
                    .filter_map(|known| region_blocker(cluster, known)),
            )
            .take(BLOCKED_MAX)
            .collect(),
    }
}

/// Returns a message if the drain is waiting for the store's first heartbeat.
fn heartbeat_blocker(cluster: Cluster<'_>, store: StoreId) -> Option<String> {
    let state = cluster.state(store);
    (state == StoreState::Joined).then(|| {
        format!("store {store} has sent no heartbeat yet: its peers stay for a few seconds")
    })
}

/// Returns the reason why no move is planned for a region with a peer on a draining store, if it is
/// blocked.
fn region_blocker(cluster: Cluster<'_>, known: &RegionView) -> Option<String> {
    let region = known.region.id;
    if known.leader.is_none() {
        return Some(format!("region {region} has no known leader"));
    }
    // A new leader has not reported yet which peers are caught up.
    if cluster.now.saturating_sub(known.leader_since) < cluster.settings.leader_settle() {
        return None;
    }
    let Reason {
        facts,
        rejected: losers,
        ..
    } = replicas::why_stuck(cluster, known)?;
    let is_full = |why| matches!(why, Rejection::AdditionLimit | Rejection::Slow(_));
    if losers.iter().any(|loser| is_full(loser.why)) {
        return None;
    }
    let losers: Vec<String> = losers
        .iter()
        .map(|loser| format!("store {} ({})", loser.store, loser.why))
        .collect();
    let facts: Vec<String> = facts
        .iter()
        .map(|fact| format!("{} {}", fact.name, fact.value))
        .collect();
    if losers.is_empty() {
        let facts = facts.join(", ");
        return Some(format!("no peer of region {region} can go yet: {facts}"));
    }
    Some(format!(
        "no store can take the peer of region {region} ({}): {}",
        facts.join(", "),
        losers.join(", ")
    ))
}
