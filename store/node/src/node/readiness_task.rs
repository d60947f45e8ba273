//! The task that keeps a node's [`Readiness`] current.

use std::time::Duration;

use tinykv_replica::{CatchUpCounts, Shard, StateMachine, StoreId};

use crate::handle::NodeHandle;
use crate::readiness::{Readiness, is_cut_off};

/// Interval between checks of a ready node.
const READY_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between other checks. It is longer than that of Raft's heartbeats.
const UNREADY_INTERVAL: Duration = Duration::from_millis(150);

/// Runs until it is dropped.
pub(super) async fn run<S: StateMachine>(node: NodeHandle<S>) {
    loop {
        let last = node.readiness();
        let next = match (&last, cut_off_from(&node)) {
            (Readiness::Ready, None) => Readiness::Ready,
            (Readiness::Starting(_), _) | (_, None) => {
                last.next_state(query_catch_up_counts(&node).await)
            }
            (_, Some(stores)) => Readiness::CutOff(stores),
        };
        if std::mem::discriminant(&last) != std::mem::discriminant(&next) {
            tracing::info!("the replicas' state has changed: {next}");
        }
        let interval = if next == Readiness::Ready {
            READY_INTERVAL
        } else {
            UNREADY_INTERVAL
        };
        *node.inner.readiness.lock() = next;
        tokio::time::sleep(interval).await;
    }
}

/// Returns the unreachable stores if they cut the node off.
fn cut_off_from<S: StateMachine>(node: &NodeHandle<S>) -> Option<Vec<StoreId>> {
    let unreachable: Vec<StoreId> = node
        .unreachable_stores()
        .iter()
        .map(|it| it.store)
        .collect();
    if unreachable.is_empty() {
        return None;
    }
    let entries = node.directory().all();
    let states: Vec<_> = entries
        .iter()
        .filter_map(|it| it.view().state.clone())
        .collect();
    is_cut_off(states.iter().map(|it| &it.region), &unreachable).then_some(unreachable)
}

async fn query_catch_up_counts<S: StateMachine>(node: &NodeHandle<S>) -> CatchUpCounts {
    let mut all = CatchUpCounts::default();
    for answer in node.inner.shards.query_all(Shard::catch_up_counts) {
        let counts = answer.await.unwrap_or_default();
        all.behind += counts.behind;
        all.leaderless += counts.leaderless;
    }
    all
}
