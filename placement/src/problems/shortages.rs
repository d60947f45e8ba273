//! The problems of stores and members that have run out of a resource.

use tinykv_process::resources::Resource;
use tinykv_proto::explain::ResourceUse;
use tinykv_proto::placement::OverviewResponse;

use super::{Problem, ProblemKind};
use crate::view::StoreState;

/// Returns a problem for each exhausted resource. The bytes of a store's disk are left out, because its
/// heartbeats report them sooner, and show whether it can still flush.
pub fn shortage_problems(overview: &OverviewResponse) -> Vec<Problem> {
    let mut problems = Vec::new();
    for member in &overview.members {
        let name = format!("placement member {}", member.name);
        let addresses = member.client_urls.iter();
        let exhausted = addresses.flat_map(|address| exhausted_at(overview, address));
        problems.extend(exhausted.map(|(resource, usage)| problem(&name, resource, usage)));
    }
    // A silent store may have left its address to another one.
    let stores = overview.stores.iter();
    let running = stores.filter(|it| StoreState::from_name(&it.state).is_running());
    for store in running.flat_map(|it| &it.store) {
        let name = format!("store {} ({})", store.id, store.address);
        let exhausted = exhausted_at(overview, &store.address).filter(|it| it.0 != Resource::Disk);
        problems.extend(exhausted.map(|(resource, usage)| problem(&name, resource, usage)));
    }
    problems
}

/// Returns whether a store's writes fail for another reason than its disk's size or health. It then also
/// reports a full disk or failing jobs, whose remedies would not help.
pub fn explains_disk_errors(overview: &OverviewResponse, address: &str) -> bool {
    let exhausted = || exhausted_at(overview, address).map(|it| it.0);
    exhausted().any(Resource::blocks_files) && exhausted().all(|it| it != Resource::Disk)
}

/// Returns whether placement's leader may be unable to write its log, and so to answer heartbeats.
pub(super) fn may_block_leader(overview: &OverviewResponse) -> bool {
    let members = overview.members.iter();
    let leader = members.filter(|it| it.member_id == overview.leader_member_id);
    let addresses = leader.flat_map(|it| &it.client_urls);
    let mut exhausted = addresses.flat_map(|address| exhausted_at(overview, address));
    exhausted.any(|(resource, _)| resource == Resource::Disk || resource.blocks_files())
}

/// Returns the action that gives a process more of a resource.
pub fn remedy(resource: Resource) -> &'static str {
    match resource {
        Resource::Disk => "remove other files from its disk, or enlarge the disk or its quota",
        Resource::Inodes => "remove other files from its disk, however small they are",
        Resource::Writability => {
            "look for disk errors in the kernel's log, and mount it writable or replace the disk"
        }
        Resource::Memory => {
            "reduce its load, or restart it with more --memory and a container that allows that"
        }
        Resource::OpenFiles | Resource::PeerConnections => {
            "restart it with a higher limit of open files"
        }
        Resource::Threads => "raise TasksMax= of its unit, or the pids limit of its container",
        Resource::ClientConnections => {
            "close idle clients, or restart it with a higher limit of open files"
        }
        Resource::RedisConnections => {
            "close idle clients or use more stores; below 10,000, a higher limit of open files helps"
        }
    }
}

fn exhausted_at<'a>(
    overview: &'a OverviewResponse,
    address: &'a str,
) -> impl Iterator<Item = (Resource, &'a ResourceUse)> {
    let shortages = overview.shortages.iter();
    let own = shortages.filter(move |it| it.address == address);
    own.flat_map(|it| &it.resource)
        .filter_map(|it| Some((Resource::from_name(&it.name)?, it)))
}

fn problem(process: &str, resource: Resource, usage: &ResourceUse) -> Problem {
    let limit = usage.limit;
    let (kind, state) = match resource {
        Resource::Disk => (ProblemKind::Full, "has no space on its disk".to_owned()),
        Resource::Inodes => (ProblemKind::Full, "has no inodes on its disk".to_owned()),
        Resource::Writability => (ProblemKind::Full, "has a read-only disk".to_owned()),
        Resource::Memory => {
            let (used, limit) = (usage.used >> 20, limit >> 20);
            let state = format!("lacks memory: it uses {used} MiB, and should stay below {limit}");
            (ProblemKind::Exhausted, state)
        }
        Resource::OpenFiles => all_used(limit, "file descriptors"),
        Resource::Threads => all_used(limit, "threads"),
        Resource::PeerConnections => all_used(limit, "connections for the cluster's processes"),
        Resource::ClientConnections => all_used(limit, "connections for gRPC and HTTP clients"),
        Resource::RedisConnections => all_used(limit, "connections for Redis clients"),
    };
    let text = format!("{process} {state}; {}", remedy(resource));
    let subject = format!("{} of {process}", resource.name());
    Problem::about(kind, subject, text, "doctor")
}

fn all_used(limit: u64, noun: &str) -> (ProblemKind, String) {
    let state = format!("has used all its {limit} {noun}");
    (ProblemKind::Exhausted, state)
}

#[cfg(test)]
mod tests;
