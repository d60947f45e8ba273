//! The part of the file `IDENTITY` that changes while a process runs.

use std::io;
use std::sync::Arc;

use parking_lot::Mutex;

use super::starts::StartHistory;
use super::{Identity, MetadataFiles, Registrations, write};
use crate::version::{CLUSTER_VERSION_FIRST, Versions};

/// The mutable fields of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) versions: Versions,
    pub(super) starts: StartHistory,
    pub(super) claimed: Option<u64>,
    pub(super) registrations: Arc<Registrations>,
}

/// The mutable part of the file `IDENTITY`. Its getters return only durable values.
#[derive(Debug)]
pub struct IdentityRecord {
    files: Arc<MetadataFiles>,
    /// The file's current contents.
    written: Mutex<(Option<Identity>, Content)>,
    /// Held while the file is written, so that getters do not wait for the disk.
    write_lock: Mutex<()>,
}

impl IdentityRecord {
    /// Creates the record from the contents that the previous process left.
    pub(super) fn new(files: Arc<MetadataFiles>, content: Content) -> IdentityRecord {
        IdentityRecord {
            files,
            written: Mutex::new((None, content)),
            write_lock: Mutex::default(),
        }
    }

    /// Returns the small files of the data directory.
    pub fn files(&self) -> &Arc<MetadataFiles> {
        &self.files
    }

    /// Returns the directory's identity, once it is established.
    pub fn identity(&self) -> Option<Identity> {
        self.written.lock().0
    }

    /// Returns the directory's start history, which ends with the current start.
    pub fn starts(&self) -> StartHistory {
        self.written.lock().1.starts.clone()
    }

    /// Drops the earlier starts after placement has admitted the current one. Blocks on disk I/O.
    ///
    /// # Errors
    /// The file cannot be written. The record is then unchanged, which is harmless: the next start
    /// also reports the earlier ones.
    pub fn confirm_start(&self) -> io::Result<()> {
        self.change(|content| content.starts.forget_earlier())
    }

    /// Records on a blocking thread that placement has admitted this start. A failure is logged.
    pub async fn on_admitted(self: &Arc<Self>) {
        let record = Arc::clone(self);
        match tokio::task::spawn_blocking(move || record.confirm_start()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!("cannot record this start's admission: {error}"),
            Err(error) => tracing::warn!("cannot record this start's admission: {error}"),
        }
    }

    /// Returns the cluster versions recorded in the directory.
    pub fn versions(&self) -> Versions {
        self.written.lock().1.versions
    }

    /// Restricts the directory to programs that support `version`. Blocks on disk I/O.
    ///
    /// # Errors
    /// The file cannot be written; nothing is changed.
    pub fn require_version(&self, version: u32) -> io::Result<()> {
        self.raise_versions(CLUSTER_VERSION_FIRST, version)
    }

    /// Records `version` as the active cluster version. Blocks on disk I/O.
    ///
    /// # Errors
    /// The file cannot be written; nothing is changed.
    pub fn adopt_version(&self, version: u32) -> io::Result<()> {
        self.raise_versions(version, version)
    }

    /// Returns the saved registrations of the cluster's stores.
    pub fn registrations(&self) -> Arc<Registrations> {
        Arc::clone(&self.written.lock().1.registrations)
    }

    /// Replaces the saved registrations. Blocks on disk I/O.
    ///
    /// # Errors
    /// The file cannot be written; nothing is changed.
    pub fn save_registrations(&self, registrations: Arc<Registrations>) -> io::Result<()> {
        self.change(|content| content.registrations = registrations)
    }

    /// Returns the number of the last start that has claimed the engine.
    pub(super) fn claimed(&self) -> Option<u64> {
        self.written.lock().1.claimed
    }

    pub(super) fn set_claimed(&self, start_number: u64) -> io::Result<()> {
        self.change(|content| content.claimed = Some(start_number))
    }

    fn raise_versions(&self, in_force: u32, required: u32) -> io::Result<()> {
        self.change(|content| {
            let versions = &mut content.versions;
            versions.in_force = versions.in_force.max(in_force);
            versions.required = versions.required.max(required);
        })
    }

    fn change(&self, edit: impl FnOnce(&mut Content)) -> io::Result<()> {
        self.update(|(_, content)| edit(content))
    }

    fn update(&self, edit: impl FnOnce(&mut (Option<Identity>, Content))) -> io::Result<()> {
        let _one_at_a_time = self.write_lock.lock();
        let mut changed = self.written.lock().clone();
        edit(&mut changed);
        if let (Some(identity), content) = &changed {
            write(&self.files, identity, content)?;
        }
        *self.written.lock() = changed;
        Ok(())
    }

    /// Persists a new start under this identity.
    pub(super) fn record_start(&self, new: Identity) -> io::Result<()> {
        let process = self.files.env().random_u64().max(1);
        self.update(|(identity, content)| {
            *identity = Some(new);
            content.starts.begin(new.start_number, process);
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use tinykv_env::OsEnv;

    use super::*;
    use crate::identity::{DataDir, Role};

    fn open(path: &Path) -> DataDir {
        DataDir::open(OsEnv::shared(), path, Role::Store).expect("our own directory")
    }

    #[test]
    fn the_record_of_a_closed_directory_does_not_overwrite_a_later_start() {
        let temp = tempfile::tempdir().expect("temp dir");
        open(temp.path()).establish(7, 11).expect("established");
        let closed = open(temp.path()).record();
        drop(open(temp.path()));
        assert!(closed.confirm_start().is_err());
        assert_eq!(
            open(temp.path()).identity().map(|it| it.start_number),
            Some(4)
        );
    }

    #[test]
    fn versions_are_durable_and_never_fall() {
        let temp = tempfile::tempdir().expect("temp dir");
        let mut dir = open(temp.path());
        let identity = dir.establish(7, 11).expect("established");
        assert_eq!(dir.record().versions(), Versions::default());
        let steps = [(1, 2, (1, 2)), (2, 2, (2, 2)), (1, 1, (2, 2))];
        for (in_force, required, expected) in steps {
            let record = dir.record();
            record.require_version(required).expect("written");
            record.adopt_version(in_force).expect("written");
            drop(dir);
            dir = open(temp.path());
            let found = dir.record().versions();
            assert_eq!((found.in_force, found.required), expected);
        }
        let found = dir.identity().expect("it has one");
        assert_eq!(found.incarnation, identity.incarnation);
        assert_eq!(found.start_number, 4, "it survives the rewriting");
    }

    #[test]
    fn a_version_adopted_before_the_identity_exists_is_persisted() {
        let temp = tempfile::tempdir().expect("temp dir");
        let mut dir = open(temp.path());
        dir.record().adopt_version(2).expect("noted");
        dir.establish(7, 11).expect("established");
        drop(dir);
        assert_eq!(open(temp.path()).record().versions().in_force, 2);
    }

    #[test]
    fn a_directory_keeps_all_starts_since_its_last_admission() {
        let temp = tempfile::tempdir().expect("temp dir");
        let mut dir = open(temp.path());
        dir.establish(7, 11).expect("established");
        let mut seen = vec![dir.record().starts().last()];
        for number in 2..6 {
            drop(dir);
            dir = open(temp.path());
            seen.push(dir.record().starts().last());
            assert_eq!(seen.last().map(|start| start.number), Some(number));
            assert_eq!(dir.record().starts(), seen.iter().copied().collect());
        }
        dir.record().confirm_start().expect("written");
        drop(dir);
        dir = open(temp.path());
        let kept = [seen[4], dir.record().starts().last()];
        assert_eq!(dir.record().starts(), kept.into_iter().collect());
    }
}
