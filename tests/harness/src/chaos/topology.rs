//! Splits regions, moves peers and transfers leadership during a run, as an operator would.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tinykv_env::Prng;
use tokio::sync::oneshot;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::Placements;
use crate::health::overview;
use crate::operator::{move_peer, region_of, split, transfer_leader};

use super::load::{History, PARTS, current_split_key, probe_key};

/// Timeout of one request. Requests that the nemesis blocks for longer are abandoned.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of splits. More regions would enlarge the cluster without improving the test.
const SPLITS_MAX: u64 = 30;

/// Counts of the requested topology changes, by result.
#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Changes {
    pub(super) splits: u64,
    pub(super) transfers: u64,
    pub(super) moves: u64,
    /// Number of requests that did not complete in time.
    given_up: u64,
}

/// The task that requests topology changes. Dropping it aborts the task.
#[derive(Debug)]
pub(super) struct Topology {
    stop: oneshot::Sender<()>,
    task: JoinSet<Changes>,
}

impl Topology {
    pub(super) fn start(
        placements: &Placements,
        history: &Arc<History>,
        mut random: Prng,
    ) -> Topology {
        let (stop, mut stopped) = oneshot::channel();
        let (placements, history) = (placements.clone(), Arc::clone(history));
        let mut task = JoinSet::new();
        task.spawn(async move {
            let mut changes = Changes::default();
            // The pauses only pace the requests. The stop signal interrupts them.
            let pause = |random: &mut Prng| Duration::from_millis(random.between(1_000, 4_000));
            while timeout(pause(&mut random), &mut stopped).await.is_err() {
                change(&placements, &history, &mut random, &mut changes).await;
            }
            changes
        });
        Topology { stop, task }
    }

    /// Stops the task after its current request, or immediately if it is between requests.
    pub(super) async fn stop(mut self) -> Result<Changes, String> {
        let asked = self.stop.send(());
        asked.map_err(|()| "whoever requests has ended by itself")?;
        let changes = self.task.join_next().await.ok_or("nobody requests")?;
        changes.map_err(|error| error.to_string())
    }
}

async fn change(
    placements: &Placements,
    history: &History,
    random: &mut Prng,
    changes: &mut Changes,
) {
    let part = random.below(PARTS);
    let kind = random.below(3);
    if kind == 0 && changes.splits < SPLITS_MAX {
        let at = current_split_key(history, part);
        match split(placements, &[&at], REQUEST_TIMEOUT).await {
            Ok(()) => changes.splits += 1,
            Err(_) => changes.given_up += 1,
        }
        return;
    }
    let key = probe_key(part);
    let Some(whole) = overview(placements).await else {
        return;
    };
    let Some((leader, on)) = region_of(&whole, &key).and_then(|status| {
        let peers = status.region.iter().flat_map(|region| &region.peers);
        let on: Vec<u64> = peers.map(|peer| peer.store_id).collect();
        Some((status.leader.as_ref()?.store_id, on))
    }) else {
        return;
    };
    let others: Vec<u64> = on
        .iter()
        .copied()
        .filter(|store| *store != leader)
        .collect();
    let stores = whole
        .stores
        .iter()
        .filter(|status| status.state != "tombstone")
        .filter_map(|status| status.store.as_ref());
    let free: Vec<u64> = stores
        .map(|store| store.id)
        .filter(|id| !on.contains(id))
        .collect();
    let (Some(follower), Some(from), Some(to)) =
        (random.pick(&others), random.pick(&on), random.pick(&free))
    else {
        return;
    };
    let done = match kind {
        1 => transfer_leader(placements, &key, *follower, REQUEST_TIMEOUT).await,
        _ => move_peer(placements, &key, *from, *to, REQUEST_TIMEOUT).await,
    };
    match (kind, done) {
        (_, Err(_)) => changes.given_up += 1,
        (1, Ok(())) => changes.transfers += 1,
        _ => changes.moves += 1,
    }
}
