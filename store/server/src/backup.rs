//! A leader's part in backups, which `tinykv-backup` coordinates.
//!
//! `source` takes a snapshot of one region, and `moment` takes one of all regions. `export` writes
//! a snapshot's `pairs` to files. `restore` reads `batches` from a file, and either `compare`s them
//! with the region or `ingest`s them. If a region refuses a table, `overwrite` writes the keys with
//! ordinary writes.

mod add;
mod batches;
pub(crate) mod cloning;
mod compare;
mod export;
pub(crate) mod grpc;
mod ingest;
mod moment;
mod overwrite;
mod pairs;
mod restore;
mod source;

pub(super) use moment::Moments;

use crate::serve::routing::RegionError;
use crate::serve::{Calls, Failed};

impl Calls {
    async fn on_pool<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> Result<T, Failed> + Send + 'static,
    ) -> Result<T, Failed> {
        self.shared
            .platform
            .on_pool(work)
            .await
            .map_err(|_closed| RegionError::StaleCommand)?
    }
}

impl From<tinykv_backup::Error> for Failed {
    fn from(error: tinykv_backup::Error) -> Failed {
        Failed::Backup(error)
    }
}
