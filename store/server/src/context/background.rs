//! Reads and writes of local regions for the store's own tasks, which serve no client.

use std::sync::Arc;
use std::time::Duration;

use tinykv_command::value::PlacementTime;
use tinykv_command::{Command, Operation};
use tinykv_lsm::{Lsm, LsmError};
use tinykv_machine::apply::MachineState;
use tinykv_node::handle::RequestTarget;
use tinykv_node::regions::directory::RegionEntry;
use tinykv_replica::{Outcome, Region};

use super::StoreContext;
use super::platform::Platform;

/// Time limit for one command.
const TIME_MAX: Duration = Duration::from_secs(10);

/// Returns a region's machine state as published by its shard, which publishes it after writing the
/// data and before sending any reply.
pub(crate) fn published_state(entry: &RegionEntry) -> MachineState {
    entry
        .with_machine_state(MachineState::decode)
        .expect("a replica with a malformed state is not published")
}

/// Returns whether this store leads the first region, which singles out one store in the cluster.
pub(crate) fn leads_first_region(platform: &dyn Platform) -> bool {
    let first = platform.directory().find(b"");
    first.is_some_and(|entry| entry.view().leads)
}

/// Reads a region's data on a thread that may block on disk I/O. Returns `None` if the read fails.
pub(crate) async fn read_region<T: Send + 'static>(
    platform: &Arc<dyn Platform>,
    region: &Region,
    look: impl FnOnce(&Lsm, &Region) -> Result<T, LsmError> + Send + 'static,
) -> Option<T> {
    let (lsm, region) = (platform.lsm().clone(), region.clone());
    let found = platform.on_pool(move || look(&lsm, &region)).await;
    found.ok()?.ok()
}

/// Proposes one of the store's own commands, and returns whether it was applied.
pub(crate) async fn propose(context: &StoreContext, region: &Region, operation: Operation) -> bool {
    let command = Command {
        now: PlacementTime(0),
        operation,
    };
    let Ok(envelope) = context.cluster.encode_entry(region.epoch, &command) else {
        return false;
    };
    let platform = &context.platform;
    let deadline = platform.env().now() + TIME_MAX;
    let target = RequestTarget {
        group: region.id,
        peer: None,
        term: None,
        deadline,
        answer_by: deadline,
    };
    matches!(platform.propose(target, envelope).await, Outcome::Ok(_))
}
