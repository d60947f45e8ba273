//! Tight limits, with which the few clients of a seed overload a store.

use std::sync::Arc;
use std::time::Duration;

use tinykv_process::memory::{COMMAND_BYTES_WHILE_LOW, MemoryMonitor};
use tinykv_store::context::platform::Runtime;
use tinykv_store::serve::admission::BacklogRule;

use super::platform::SimPlatform;

/// One other call is a backlog.
pub(super) const TIGHT_BACKLOG: BacklogRule = BacklogRule(1);

/// Number of shortages in the life of a process.
const SHORTAGES: usize = 3;

/// Makes memory low for a while, several times. A large command holds its pool in the first part of each
/// shortage, sometimes for longer than others wait.
pub(super) async fn exhaust_memory(platform: Arc<SimPlatform>, memory: MemoryMonitor) {
    let pause =
        |ms_max| platform.sleep(Duration::from_millis(platform.env().random_u64() % ms_max));
    for _ in 0..SHORTAGES {
        pause(3_000).await;
        memory.record_resident(memory.pressure_threshold());
        let large = memory.commands().charge(COMMAND_BYTES_WHILE_LOW);
        pause(1_200).await;
        drop(large);
        pause(500).await;
        memory.record_resident(0);
    }
}
