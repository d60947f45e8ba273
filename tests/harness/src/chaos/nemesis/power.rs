//! Simulates power loss: blocks all writes to a disk, kills its process, and restarts the process
//! on the data that was persisted.

use crate::chaos::fleet::{Fleet, PLACEMENTS, STORES};

use super::FaultContext;

pub(super) async fn inject(scene: &mut FaultContext<'_>) -> Result<(), String> {
    let places: Vec<usize> = match scene.random.below(3) {
        0 => vec![Fleet::node_index(
            scene.fleet.pick_target(scene.random).await,
        )],
        1 => (PLACEMENTS..PLACEMENTS + STORES).collect(),
        _ => (0..PLACEMENTS + STORES).collect(),
    };
    let failed = |error: std::io::Error| error.to_string();
    for place in &places {
        scene.fleet.disks[*place].cut_power()?;
    }
    for place in &places {
        scene
            .fleet
            .cluster
            .kill(Fleet::node(*place))
            .map_err(failed)?;
        scene.count("power_lost", 1);
    }
    for place in &places {
        scene.fleet.disks[*place].unmount()?;
        scene.fleet.disks[*place].mount()?;
    }
    scene.sleep_between(0, 2_000).await;
    for place in places {
        scene
            .fleet
            .cluster
            .start(Fleet::node(place))
            .map_err(failed)?;
    }
    // Let the restarted processes write data that the next power cut could lose.
    scene.sleep_between(3_000, 5_000).await;
    Ok(())
}
