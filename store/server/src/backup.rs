//! A leader's part in backups, which `tinykv-backup` coordinates.
//!
//! `source` takes a snapshot of one region, and `moment` takes one of all regions. `export` writes
//! a snapshot's `pairs` to files. `restore` reads `batches` from one of the `open_files`, and either `compare`s them
//! with the region or `ingest`s them. If a region refuses a table, `overwrite` writes the keys with
//! ordinary writes. Redis's `collections` are compared and written by units.
//! An exact restore removes all `others`. Clients' `locks` stay as they are.
//! `reading` streams the raw keys of a moment to a caller.

mod add;
mod batches;
pub(crate) mod cloning;
mod collections;
mod compare;
mod export;
pub(crate) mod grpc;
mod ingest;
mod locks;
pub(crate) mod moment;
mod open_files;
mod others;
mod overwrite;
mod pairs;
pub(crate) mod reading;
mod restore;
mod source;

use std::ops::Deref;
use std::sync::Arc;

use tinykv_process::security::Session;

use crate::mvcc::MvccService;
use crate::raw::RawService;
use crate::serve::call::Service;
use crate::serve::{Calls, ServeError};
use crate::units::UnitService;

use moment::MomentSnapshots;
use open_files::OpenFiles;

/// Executes the calls of backups and restores.
#[derive(Clone)]
pub struct BackupService {
    raw: RawService,
    mvcc: MvccService,
    units: UnitService,
    moments: Arc<MomentSnapshots>,
    files: Arc<OpenFiles>,
}

impl BackupService {
    pub(crate) fn new(raw: RawService, mvcc: MvccService, units: UnitService) -> BackupService {
        BackupService {
            raw,
            mvcc,
            units,
            moments: Arc::default(),
            files: Arc::default(),
        }
    }
}

impl Service for BackupService {
    fn calls(&self) -> &Calls {
        &self.raw
    }

    fn on_behalf_of(&self, session: Option<Session>) -> BackupService {
        BackupService {
            raw: self.raw.on_behalf_of(session.clone()),
            units: self.units.on_behalf_of(session.clone()),
            mvcc: self.mvcc.on_behalf_of(session),
            moments: Arc::clone(&self.moments),
            files: Arc::clone(&self.files),
        }
    }
}

impl Deref for BackupService {
    type Target = Calls;

    fn deref(&self) -> &Calls {
        &self.raw
    }
}

impl From<tinykv_backup::Error> for ServeError {
    fn from(error: tinykv_backup::Error) -> ServeError {
        ServeError::Backup(error)
    }
}
