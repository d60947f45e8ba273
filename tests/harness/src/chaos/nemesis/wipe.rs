//! Deletes the directory of every process in turn (D9). Only the new process's readiness paces this.

use super::FaultContext;
use crate::chaos::REPLICATION_TIMEOUT;
use crate::health::wait_until_healthy;

pub(super) async fn inject(scene: &mut FaultContext<'_>) -> Result<(), String> {
    let failed = |error: std::io::Error| error.to_string();
    for node in scene.victims(scene.fleet.cluster.nodes()) {
        scene.fleet.cluster.kill(node).map_err(failed)?;
        scene.sleep_between(0, 1_000).await;
        let cluster = &mut scene.fleet.cluster;
        std::fs::remove_dir_all(cluster.data_dir(node)).map_err(failed)?;
        cluster.start(node).map_err(failed)?;
        wait_until_healthy(cluster.address(node), REPLICATION_TIMEOUT).await?;
        scene.count("volumes_wiped", 1);
    }
    Ok(())
}
