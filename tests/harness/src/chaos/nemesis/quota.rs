//! Exhausts the quota of a store's data on btrfs (D8). That file system needs space even for
//! overwrites, and its reported free space ignores quotas.

use crate::chaos::fleet::{PLACEMENTS, STORES};

use super::FaultContext;

pub(super) async fn inject(scene: &mut FaultContext<'_>) -> Result<(), String> {
    let count = match scene.random.below(3) {
        0 => 1,
        1 => 3,
        _ => STORES,
    };
    let first = scene.random.below(STORES as u64) as usize;
    let places = (0..count).map(|number| PLACEMENTS + (first + number) % STORES);
    for place in places.clone() {
        let more = *scene.random.pick(&[0, 64 << 10, 4 << 20]).unwrap_or(&0);
        scene.fleet.disks[place].set_quota(Some(more))?;
        scene.count("quotas_set", 1);
    }
    let before = scene.history.succeeded();
    scene.sleep_between(3_000, 8_000).await;
    scene.count("served_while_full", scene.history.succeeded() - before);
    for place in places {
        scene.fleet.disks[place].set_quota(None)?;
    }
    scene.sleep_between(500, 2_000).await;
    Ok(())
}
