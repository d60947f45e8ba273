//! The check of the resources that stores and placement members can run out of.

use tinykv_placement::problems::{Problem, ProblemKind, remedy};
use tinykv_process::resources::Resource;

use super::{Finding, ProcessHealth, USED_PERCENT_MAX, warning_findings};

/// Returns a warning for each of the `shortages` that does not concern a disk, and for each resource of
/// which little is left.
pub(super) fn findings(shortages: &[Problem], processes: &[ProcessHealth]) -> Vec<Finding> {
    let exhausted = shortages.iter().filter(|it| it.kind != ProblemKind::Full);
    let mut warnings = Vec::from_iter(exhausted.map(|it| it.text.clone()));
    warnings.extend(processes.iter().flat_map(early_warnings));
    let well = "no process lacks memory, threads or connections";
    warning_findings("resources", warnings, well)
}

/// Returns the warnings that a process's own report gives before placement has one.
fn early_warnings(process: &ProcessHealth) -> impl Iterator<Item = String> {
    process.vitals.resources.iter().filter_map(|usage| {
        let resource = Resource::from_name(&usage.name)?;
        let noun = match resource {
            Resource::Inodes => "inodes",
            Resource::Threads => "threads",
            Resource::PeerConnections => "connections for the cluster's processes",
            Resource::ClientConnections => "connections for gRPC and HTTP clients",
            Resource::RedisConnections => "connections for Redis clients",
            // Caches fill the memory by design, and the others have checks of their own.
            Resource::Memory | Resource::Disk | Resource::Writability | Resource::OpenFiles => {
                return None;
            }
        };
        let (name, used, limit) = (&process.name, usage.used, usage.limit);
        let is_high = u128::from(used) * 100 >= u128::from(limit) * u128::from(USED_PERCENT_MAX);
        (is_high && !usage.is_exhausted)
            .then(|| format!("{name} uses {used} of {limit} {noun}: {}", remedy(resource)))
    })
}

#[cfg(test)]
mod tests {
    use tinykv_proto::explain::ResourceUse;

    use super::*;

    #[test]
    fn a_nearly_used_up_resource_is_a_warning_unless_it_is_memory() {
        let is_ok = |resource: Resource, used| {
            let mut process = ProcessHealth::default();
            process.vitals.resources.push(ResourceUse {
                name: resource.name().to_owned(),
                used,
                limit: 100,
                is_exhausted: false,
            });
            findings(&[], &[process])[0].is_ok
        };
        assert!(is_ok(Resource::RedisConnections, 79));
        assert!(!is_ok(Resource::RedisConnections, 80));
        assert!(is_ok(Resource::Memory, 100));
    }
}
