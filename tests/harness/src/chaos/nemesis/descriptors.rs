//! Lowers the file descriptor limit of running processes to their current usage or slightly above.
//! Idle connections then use up the remaining descriptors.

use std::io;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::chaos::fleet::{Fleet, PLACEMENTS, STORES};
use crate::open_files::set_soft_limit;

use super::FaultContext;

/// Number of idle connections opened to each process in excess of its free descriptors.
const EXCESS_CONNECTIONS: u64 = 8;
/// Timeout for opening an idle connection. The kernel completes it at once unless the accept queue
/// is full.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

pub(super) async fn inject(scene: &mut FaultContext<'_>) -> Result<(), String> {
    let places: Vec<usize> = match scene.random.below(3) {
        0 => vec![Fleet::node_index(
            scene.fleet.pick_target(scene.random).await,
        )],
        1 => (PLACEMENTS..PLACEMENTS + STORES).collect(),
        _ => (0..PLACEMENTS + STORES).collect(),
    };
    let failed = |error: io::Error| format!("descriptors: {error}");
    let mut limits = Vec::new();
    let mut idle = Vec::new();
    for place in places {
        let node = Fleet::node(place);
        let process = scene.fleet.cluster.process_id(node);
        let process = process.ok_or_else(|| format!("{node:?} does not run"))?;
        let left = *scene.random.pick(&[0, 1, 4, 16]).unwrap_or(&0);
        let most = count_open(process).map_err(failed)? + left;
        limits.push((
            process,
            most,
            set_soft_limit(process, most).map_err(failed)?,
        ));
        let address = scene.fleet.cluster.address(node).to_owned();
        for _ in 0..left + EXCESS_CONNECTIONS {
            let connection = timeout(CONNECT_TIMEOUT, TcpStream::connect(&address)).await;
            // A refused connection uses no descriptor.
            idle.extend(connection.ok().and_then(Result::ok));
        }
    }
    let before = scene.history.succeeded();
    scene.sleep_between(2_000, 8_000).await;
    scene.count(
        "served_without_descriptors",
        scene.history.succeeded() - before,
    );
    for (process, most, _) in &limits {
        if count_open(*process).is_ok_and(|open| open >= *most) {
            scene.count("descriptors_used_up", 1);
        }
    }
    drop(idle);
    for (process, _, before) in limits {
        // The caller detects a process that has exited.
        let _ = set_soft_limit(process, before);
    }
    scene.sleep_between(500, 2_000).await;
    Ok(())
}

/// Returns the number of descriptors that a process has open.
fn count_open(process: u32) -> io::Result<u64> {
    Ok(std::fs::read_dir(format!("/proc/{process}/fd"))?.count() as u64)
}
