//! Opens a process's data directory, with the checks of a real start (D9).
//!
//! The small files lie on a disk without faults. Only the engine's disk fails.

use std::path::Path;

use tinykv_process::identity::{DataDir, Role, create_durably};
use tinykv_replica::StateMachine;

use super::super::envelope::CLUSTER;
use super::{Host, HostError};

/// The data directory's path on the disk of the small files.
pub(super) const DIRECTORY: &str = "process";

impl<S: StateMachine> Host<S> {
    /// Locks the directory until the process stops, and records the start if it has an identity.
    pub(crate) fn open_directory(&mut self, role: Role) -> Result<&mut DataDir, HostError> {
        self.directory = None;
        let opened = DataDir::open(self.computer.system.shared(), Path::new(DIRECTORY), role);
        Ok(self.directory.insert(opened.map_err(HostError::Refused)?))
    }

    /// Gives the open directory an identity, unless it has one.
    pub(crate) fn establish(&mut self) {
        if let Some(directory) = self.directory.as_mut().filter(|it| it.identity().is_none()) {
            directory
                .establish(CLUSTER, self.id.0)
                .expect("that disk has no faults");
        }
    }

    /// Returns the open directory.
    pub(crate) fn directory(&self) -> &DataDir {
        self.directory
            .as_ref()
            .expect("the process has opened its directory")
    }

    pub(super) fn claim_engine(&self) {
        let directory = self.directory();
        create_durably(&self.computer.system, &directory.engine_dir().join("wal"))
            .and_then(|()| directory.claim_engine())
            .expect("that disk has no faults");
    }
}
