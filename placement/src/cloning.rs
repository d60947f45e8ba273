//! Seeds the data directory of a cloned cluster's only placement member. Its group is created on
//! top of the seeded rows.

use std::path::Path;

use tinykv_env::OsEnv;
use tinykv_process::failure::Failure;
use tinykv_process::identity::{DataDir, Role};

use crate::config::{InitialCluster, NAME};
use crate::machine::{SharedState, seed_rows};

pub(crate) fn seed_data_dir(
    state: &SharedState,
    cluster_id: u64,
    path: &Path,
    address: &str,
) -> Result<(), Failure> {
    let rows = state.read().rows_of_clone(cluster_id);
    let version = state.read().cluster_version();
    let mut dir = DataDir::open(OsEnv::shared(), path, Role::Placement)?;
    let group = InitialCluster::parse(NAME, address, &[])?;
    dir.establish(group.fingerprint(), group.own_member().id.0)?;
    dir.record()
        .adopt_version(version)
        .map_err(Failure::storage)?;
    seed_rows(OsEnv::shared(), &dir.engine_dir(), rows)
}
