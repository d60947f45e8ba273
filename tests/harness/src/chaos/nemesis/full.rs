//! Fills disks, completely or to below the store's reserve, and then frees the space (D8).

use crate::chaos::fleet::{PLACEMENTS, STORES};

use super::FaultContext;

pub(super) async fn inject(scene: &mut FaultContext<'_>) -> Result<(), String> {
    let leave = if scene.random.chance(2) { 0 } else { 64 << 20 };
    let count = match scene.random.below(3) {
        0 => 1,
        1 => 3,
        _ => STORES,
    };
    let first = scene.random.below(STORES as u64) as usize;
    let places = (0..count).map(|number| PLACEMENTS + (first + number) % STORES);
    for place in places.clone() {
        scene.fleet.disks[place].fill(leave)?;
        scene.count("disks_filled", 1);
    }
    let before = scene.history.succeeded();
    scene.sleep_between(3_000, 8_000).await;
    scene.count("served_while_full", scene.history.succeeded() - before);
    for place in places {
        scene.fleet.disks[place].remove_ballast()?;
    }
    scene.sleep_between(500, 2_000).await;
    Ok(())
}
