//! Follows the cluster version that placement reports, persisting it before it is used.

use std::sync::Arc;

use tinykv_process::version::CLUSTER_VERSION_MAX;
use tinykv_proto::pdpb;

use crate::regions::RegionsContext;

/// Adopts the version in force and prepares the data directory for the requested one. Returns true
/// if placement is waiting for confirmation of that.
pub(super) async fn adopt(context: &RegionsContext, answer: &pdpb::StoreHeartbeatResponse) -> bool {
    let (in_force, wanted) = (answer.version, answer.version_wanted);
    // Placement rejects processes that do not support the version in force.
    if in_force.max(wanted) > CLUSTER_VERSION_MAX {
        return false;
    }
    let known = context.cluster.persisted_metadata().versions();
    if in_force <= known.in_force && wanted <= known.required {
        context.cluster.set_cluster_version(in_force);
        return false;
    }
    let record = Arc::clone(context.cluster.persisted_metadata());
    let written = context.platform.on_pool(move || {
        record.require_version(wanted)?;
        record.adopt_version(in_force)
    });
    match written.await {
        Ok(Ok(())) => {
            context.cluster.set_cluster_version(in_force);
            tracing::info!(in_force, wanted, "adopted the cluster version");
            wanted > known.required
        }
        Ok(Err(error)) => {
            tracing::warn!("cannot persist the cluster version: {error}");
            false
        }
        Err(_closed) => false,
    }
}
