//! Makes log writes fail, with a full log disk or a pipe that has no reader. The processes must be
//! otherwise unaffected.

use crate::Output;

use super::FaultContext;

pub(super) async fn inject(scene: &mut FaultContext<'_>) -> Result<(), String> {
    let failed = |error: std::io::Error| error.to_string();
    for log in &scene.fleet.logs {
        log.fill()?;
    }
    scene.count("log_disks_filled", scene.fleet.logs.len() as u64);
    // Restart processes, because they log a lot at startup.
    let full = scene.fleet.pick_target(scene.random).await;
    let piped = scene.fleet.pick_target(scene.random).await;
    for node in [full, piped] {
        scene.fleet.cluster.kill(node).map_err(failed)?;
    }
    let usual = std::mem::replace(
        &mut scene.fleet.cluster.site(piped).output,
        Output::ClosedPipe,
    );
    for node in [full, piped] {
        scene.fleet.cluster.start(node).map_err(failed)?;
    }
    scene.count("log_pipes_closed", 1);
    scene.sleep_between(3_000, 8_000).await;
    for log in &scene.fleet.logs {
        log.remove_ballast()?;
    }
    scene.fleet.cluster.kill(piped).map_err(failed)?;
    scene.fleet.cluster.site(piped).output = usual;
    scene.fleet.cluster.start(piped).map_err(failed)?;
    scene.sleep_between(500, 3_000).await;
    Ok(())
}
