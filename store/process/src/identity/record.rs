//! The part of the file `IDENTITY` that changes while a process runs.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use tinykv_env::Env;

use super::starts::StartHistory;
use super::{IDENTITY, Identity, read_checked, write};
use crate::failure::Failure;
use crate::version::{CLUSTER_VERSION_MIN, Versions};

/// The mutable fields of the file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Content {
    pub(super) versions: Versions,
    pub(super) starts: StartHistory,
}

/// The mutable part of the file `IDENTITY`. Its getters return only durable values.
#[derive(Debug)]
pub struct IdentityRecord {
    env: Arc<dyn Env>,
    dir: PathBuf,
    /// The file's current contents. The lock is held while the file is written.
    written: Mutex<(Option<Identity>, Content)>,
    /// Whether this process still has the directory. The lock is held during a write too.
    is_open: Mutex<bool>,
}

impl IdentityRecord {
    /// Creates the record from the contents that the previous process left.
    pub(super) fn new(env: Arc<dyn Env>, dir: &Path, content: Content) -> IdentityRecord {
        IdentityRecord {
            env,
            dir: dir.to_owned(),
            written: Mutex::new((None, content)),
            is_open: Mutex::new(true),
        }
    }

    /// Returns the environment of the data directory.
    pub fn env(&self) -> &Arc<dyn Env> {
        &self.env
    }

    /// Returns the path of the data directory.
    pub fn dir(&self) -> &Path {
        &self.dir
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
        self.raise_versions(CLUSTER_VERSION_MIN, version)
    }

    /// Records `version` as the active cluster version. Blocks on disk I/O.
    ///
    /// # Errors
    /// The file cannot be written; nothing is changed.
    pub fn adopt_version(&self, version: u32) -> io::Result<()> {
        self.raise_versions(version, version)
    }

    /// Verifies the file. If it cannot be read, writes it again and returns the reason. Blocks on
    /// disk I/O.
    ///
    /// # Errors
    /// The file cannot be written.
    pub fn verify(&self) -> io::Result<Option<Failure>> {
        let written = self.written.lock();
        let damage = read_checked(self.env.as_ref(), &self.dir, IDENTITY).err();
        if let (Some(identity), Some(_)) = (&written.0, &damage) {
            self.write(identity, &written.1)?;
        }
        Ok(damage)
    }

    fn raise_versions(&self, in_force: u32, required: u32) -> io::Result<()> {
        self.change(|content| {
            let versions = &mut content.versions;
            versions.in_force = versions.in_force.max(in_force);
            versions.required = versions.required.max(required);
        })
    }

    fn change(&self, edit: impl FnOnce(&mut Content)) -> io::Result<()> {
        let mut written = self.written.lock();
        let mut changed = written.1.clone();
        edit(&mut changed);
        if changed == written.1 {
            return Ok(());
        }
        if let Some(identity) = &written.0 {
            self.write(identity, &changed)?;
        }
        written.1 = changed;
        Ok(())
    }

    fn write(&self, identity: &Identity, content: &Content) -> io::Result<()> {
        let is_open = self.is_open.lock();
        if !*is_open {
            return Err(io::Error::other("the data directory is closed"));
        }
        write(self.env.as_ref(), &self.dir, identity, content)
    }

    /// Waits for a write in progress, and makes all later ones fail.
    pub(super) fn close(&self) {
        *self.is_open.lock() = false;
    }

    /// Persists a new start under this identity.
    pub(super) fn record_start(&self, identity: Identity) -> io::Result<()> {
        let mut written = self.written.lock();
        let mut content = written.1.clone();
        let process = self.env.random_u64().max(1);
        content.starts.begin(identity.start_number, process);
        self.write(&identity, &content)?;
        *written = (Some(identity), content);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tinykv_env::OsEnv;

    use super::*;
    use crate::identity::{DataDir, Role};

    fn open(path: &Path) -> DataDir {
        DataDir::open(OsEnv::shared(), path, Role::Store).expect("our own directory")
    }

    #[test]
    fn a_damaged_file_is_written_again() {
        let temp = tempfile::tempdir().expect("temp dir");
        let mut dir = open(temp.path());
        dir.establish(7, 11).expect("established");
        assert!(dir.record().verify().expect("read").is_none());
        std::fs::write(temp.path().join(IDENTITY), "rot").expect("damaged");
        assert!(dir.record().verify().expect("written").is_some());
        drop(dir);
        assert_eq!(
            open(temp.path()).identity().map(|it| it.member_id),
            Some(11)
        );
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
