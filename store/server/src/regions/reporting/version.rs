//! Follows the cluster version that placement reports, persisting it before it is used.

use std::sync::Arc;

use tinykv_keys::cluster_version::VALUE_FILES_FROM;
use tinykv_process::version::CLUSTER_VERSION_MAX;
use tinykv_proto::pdpb;

use crate::regions::RegionsContext;

/// Length from which a value is stored beside the engine's tree, in bytes.
const LARGE_VALUE_BYTES: usize = 4 << 10;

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
        put_in_force(context, in_force);
        return false;
    }
    let record = Arc::clone(context.cluster.persisted_metadata());
    let written = context.platform.on_pool(move || {
        record.require_version(wanted)?;
        record.adopt_version(in_force)
    });
    match written.await {
        Ok(Ok(())) => {
            put_in_force(context, in_force);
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

fn put_in_force(context: &RegionsContext, version: u32) {
    context.cluster.set_cluster_version(version);
    if version >= VALUE_FILES_FROM {
        context.platform.lsm().separate_values(LARGE_VALUE_BYTES);
    }
}
