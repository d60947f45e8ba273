//! The problems of stores that have no memory for further replicas.

use tinykv_proto::placement::OverviewResponse;

use super::{Problem, ProblemKind, is_silent};
use crate::network::id_of;
use crate::view::{REGION_MEMORY_REMEDY, RegionMemory};

/// Returns a problem for each store whose regions have used up their share of its memory.
pub fn region_memory_problems(overview: &OverviewResponse) -> Vec<Problem> {
    let running = overview.stores.iter().filter(|it| !is_silent(it));
    let problems = running.filter_map(|status| {
        let (id, memory) = (id_of(status), RegionMemory::of(status));
        let text = format!(
            "the {} regions of store {id} take {} MiB of memory, and their share is {} MiB, so splits and new replicas are refused: {REGION_MEMORY_REMEDY}",
            status.regions,
            memory.bytes.div_ceil(1 << 20),
            memory.bytes_max >> 20,
        );
        let problem = || Problem::about(ProblemKind::Crowded, id, text, "store list");
        memory.is_used_up().then(problem)
    });
    problems.collect()
}

/// Returns the problem of missing replicas for which no store has space or memory.
pub(super) fn repair_problem(overview: &OverviewResponse) -> Option<Problem> {
    let obstacle = &overview.repair_obstacle;
    (!obstacle.is_empty()).then(|| {
        let text = format!("regions cannot be repaired: {obstacle}; add a store, or enlarge one");
        Problem::new(ProblemKind::Repair, text, "region list --incomplete")
    })
}
