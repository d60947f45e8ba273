//! Splits regions, transfers their leadership and moves their replicas, in turn.

use std::time::Duration;

use tinykv_env::Prng;
use tinykv_harness::Placements;
use tinykv_harness::health::overview;
use tinykv_harness::operator::{move_peer, region_of, split, transfer_leader};
use tokio::time::{Instant, sleep};

use super::load::{KEYS, key};
use super::{Episode, Outcome};

/// The regions at the start, and so while the peak rate is measured.
const REGIONS: u64 = 8;
const PAUSE: Duration = Duration::from_secs(10);
const TIMEOUT: Duration = Duration::from_mins(2);

/// Splits the keys into their first regions.
pub(super) async fn prepare(placements: &Placements) -> Outcome<()> {
    for number in 1..REGIONS {
        split(placements, &[&key(KEYS / REGIONS * number)], TIMEOUT).await?;
    }
    Ok(())
}

/// Changes random regions until a change fails, and records the changes in `episodes`.
pub(super) async fn run(placements: &Placements, episodes: &mut Vec<Episode>) -> Outcome<()> {
    let mut random = Prng::new(1);
    for what in ["split", "transfer", "move"].into_iter().cycle() {
        sleep(PAUSE).await;
        let key = key(random.below(KEYS));
        let cluster = overview(placements)
            .await
            .ok_or("placement does not respond")?;
        let status = region_of(&cluster, &key).ok_or("a key has no region")?;
        let leader = status.leader.as_ref().map_or(0, |it| it.store_id);
        let peers = status.region.iter().flat_map(|it| &it.peers);
        let used = Vec::from_iter(peers.map(|it| it.store_id));
        let mut stores = cluster
            .stores
            .iter()
            .flat_map(|it| &it.store)
            .map(|it| it.id);
        let follower = used.iter().find(|it| **it != leader);
        let begun = Instant::now();
        match (what, follower, stores.find(|it| !used.contains(it))) {
            ("split", ..) => split(placements, &[&key], TIMEOUT).await?,
            ("transfer", Some(to), _) => transfer_leader(placements, &key, *to, TIMEOUT).await?,
            ("move", _, Some(to)) => move_peer(placements, &key, leader, to, TIMEOUT).await?,
            // Placement is moving this region itself.
            _ => continue,
        }
        let ended = Instant::now();
        episodes.push(Episode { what, begun, ended });
    }
    Ok(())
}
