//! A leader's part in backups, which `tinykv-backup` coordinates.
//!
//! `source` takes the snapshot of a region, or `moment` those of all. `export` writes its `pairs` into files.
//! `restore` is the way back: it reads `batches`, to `compare` them or to `ingest` them, and where a region refuses a
//! table, to `overwrite` key by key.

mod add;
mod batches;
mod compare;
mod export;
mod ingest;
mod moment;
mod overwrite;
mod pairs;
mod restore;
mod source;

pub(super) use moment::Moments;

use super::{Calls, Failed};
use crate::checks::RegionError;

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
        Failed::Refused(error.into())
    }
}
