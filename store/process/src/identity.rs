//! The identity of a data directory (D9).
//!
//! The file `IDENTITY` records the directory's cluster, its member, the random incarnation chosen
//! when it was set up, and its number of starts. Every start increments the start number and
//! persists it before doing anything else. An old copy of a disk therefore presents a start number
//! that the cluster has already seen, and a wiped disk presents a different incarnation. Two copies
//! that have both been started are distinguished by the [`StartHistory`] that each has recorded.
//!
//! The directory also holds the process's lock file, the marker left by a failed fsync (D4), and
//! subdirectories for the engine and for snapshots. `claim` ties the engine to the identity.

mod claim;
mod file_system;
mod files;
mod record;
mod registrations;
mod starts;
mod sync_marker;

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use tinykv_env::{DirLock, Env, is_unsupported};
use tinykv_mutants::{Mutant, planted};

pub use file_system::create_durably;
pub use files::{
    FileError, MetadataFiles, STATE_COPY_FILE, lost_part, read_checked, write_checked,
};
pub use record::IdentityRecord;
pub use registrations::Registrations;
pub use starts::{STARTS_MAX, Start, StartHistory};
pub use sync_marker::leave_marker;

use crate::failure::Failure;
use crate::version::{CLUSTER_VERSION_FIRST, CLUSTER_VERSION_MAX, Versions};
use claim::{Claim, Mismatch};
use file_system::{check_hard_links, unsupported_file_system, unusable_directory};
use record::Content;
use sync_marker::{FAILED_SYNC_MARKER, read_marker};

const IDENTITY: &str = "IDENTITY";
const ENGINE: &str = "engine";
const SNAPSHOTS: &str = "snapshots";

/// The kind of process that owns a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// `tinykv-store`.
    Store,
    /// `tinykv-placement`.
    Placement,
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Role::Store => "store",
            Role::Placement => "placement member",
        })
    }
}

/// The identity of a process, persisted in its data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Identity {
    /// The kind of process.
    pub role: Role,
    /// The cluster the data belongs to. Never 0.
    pub cluster_id: u64,
    /// The store id, or the id of the placement member. Never 0.
    pub member_id: u64,
    /// A random number chosen when the directory was set up.
    pub incarnation: u64,
    /// The number of starts on this directory, beginning at 1.
    pub start_number: u64,
}

/// The contents of `IDENTITY`: the identity and the metadata needed to validate it.
#[derive(Serialize, Deserialize)]
struct IdentityFile {
    /// The cluster version that a program must support to start on the directory.
    format: u32,
    /// The active cluster version, as last known to a process on this directory.
    #[serde(default = "first_version")]
    cluster_version: u32,
    /// The start history, which distinguishes copies of the directory.
    #[serde(default)]
    starts: StartHistory,
    /// The number of the last start that has claimed the engine.
    #[serde(default)]
    claimed: Option<u64>,
    /// A store's knowledge of the other stores.
    #[serde(default)]
    stores: Registrations,
    identity: serde_json::Value,
}

fn first_version() -> u32 {
    CLUSTER_VERSION_FIRST
}

/// A data directory, locked for this process.
#[derive(Debug)]
pub struct DataDir {
    env: Arc<dyn Env>,
    path: PathBuf,
    role: Role,
    identity: Option<Identity>,
    marker: Option<String>,
    record: Arc<IdentityRecord>,
    _lock: Box<dyn DirLock>,
}

impl DataDir {
    /// Creates the directory if necessary and locks it. If it already has an identity, increments
    /// and syncs its start number.
    ///
    /// # Errors
    /// [`Failure::Configuration`] when its file system has no locks or no hard links;
    /// [`Failure::Storage`] when the directory is in use, belongs to something else, was written
    /// by a newer version or cannot be read or written; [`Failure::Shortage`] when its disk is full.
    pub fn open(env: Arc<dyn Env>, path: &Path, role: Role) -> Result<DataDir, Failure> {
        let fail = |error: io::Error| unusable_directory(path, &error).unless_shortage(&error);
        let existed = env.exists(path).map_err(fail)?;
        create_durably(env.as_ref(), path).map_err(fail)?;
        let lock = env.lock_dir(path).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => Failure::storage(format!(
                "the data directory {} is in use by another process",
                path.display()
            )),
            _ if is_unsupported(&error) => unsupported_file_system(path, "file locks", &error),
            _ => fail(error),
        })?;
        check_hard_links(env.as_ref(), path)?;
        let found = read_identity(env.as_ref(), path, role)?;
        if found.is_none() {
            // A new directory is closed to other accounts (P6). One that the operator has prepared
            // keeps its group. The owner of a volume may be another account, and `doctor` then warns.
            let mask = if existed { 0o007 } else { 0o077 };
            let _may_be_forbidden = env.clear_permissions(path, mask);
        }
        let (identity, content) = found.unzip();
        let marker = read_marker(env.as_ref(), path).map_err(fail)?;
        let files = MetadataFiles::new(Arc::clone(&env), path);
        let record = IdentityRecord::new(files, content.unwrap_or_default());
        let mut dir = DataDir {
            env,
            path: path.to_owned(),
            role,
            identity: None,
            marker,
            record: Arc::new(record),
            _lock: lock,
        };
        if let Some(mut identity) = identity {
            identity.start_number += 1;
            dir.record_start(identity)?;
        }
        Ok(dir)
    }

    /// Returns the directory's identity, or `None` if [`DataDir::establish`] has never been called
    /// on it.
    pub fn identity(&self) -> Option<Identity> {
        self.identity
    }

    /// Returns the text of the failed-fsync marker, if an earlier process left one (D4). That
    /// process's replicas must be treated as damaged.
    pub fn failed_sync_marker(&self) -> Option<&str> {
        self.marker.as_deref()
    }

    /// Sets the directory up for a member of a cluster, with a new incarnation and start number 1.
    ///
    /// # Errors
    /// [`Failure::Storage`] when the file cannot be written.
    ///
    /// # Panics
    /// When the directory already has an identity, or an id is 0.
    pub fn establish(&mut self, cluster_id: u64, member_id: u64) -> Result<Identity, Failure> {
        assert_eq!(self.identity, None, "an identity is established once");
        assert!(cluster_id != 0 && member_id != 0, "ids are never 0");
        let identity = Identity {
            role: self.role,
            cluster_id,
            member_id,
            incarnation: self.env.random_u64().max(1),
            start_number: 1,
        };
        self.record_start(identity)?;
        Ok(identity)
    }

    /// Checks that the engine is the one that the last start used. Call this before it is opened.
    ///
    /// # Errors
    /// [`Failure::Storage`] if the engine is missing, foreign, or from another time than the identity.
    pub fn check_engine(&self) -> Result<(), Failure> {
        let Some(identity) = &self.identity else {
            return Ok(());
        };
        let found = self.files().read(claim::FILE)?;
        let found = found.map(|text| serde_json::from_str(&text)).transpose();
        let found = found.map_err(|_| FileError::Damaged(self.path.join(claim::FILE)))?;
        let exists = |name| {
            self.env
                .exists(&self.path.join(name))
                .map_err(Failure::data_directory)
        };
        // Every release creates the directory of snapshots after the log.
        let checked = if exists(SNAPSHOTS)? && !exists("engine/wal/FORMAT")? {
            Err(Mismatch::Missing)
        } else {
            claim::check(
                identity,
                &self.record.starts(),
                self.record.claimed(),
                found,
            )
        };
        if checked == Err(Mismatch::Missing) && planted(Mutant::LostEngineIgnored) {
            return Ok(());
        }
        let path = self.path.display();
        checked.map_err(|it| lost_part(&format_args!("the data directory {path} is refused: {it}")))
    }

    /// Records that this start uses the engine. Call this once it is open, before any peer acts.
    ///
    /// # Errors
    /// A file cannot be written. The previous claim then stays valid.
    pub fn claim_engine(&self) -> io::Result<()> {
        let Some(identity) = &self.identity else {
            return Ok(());
        };
        let claim = Claim {
            incarnation: identity.incarnation,
            start: Start {
                number: identity.start_number,
                process: self.record.starts().last().process,
            },
        };
        self.files()
            .write(claim::FILE, &serde_json::to_string(&claim)?)?;
        self.record.set_claimed(identity.start_number)
    }

    /// Returns the part of `IDENTITY` that changes while the directory is in use.
    pub fn record(&self) -> Arc<IdentityRecord> {
        Arc::clone(&self.record)
    }

    /// Returns the directory's small files.
    pub fn files(&self) -> &Arc<MetadataFiles> {
        self.record.files()
    }

    /// Returns the directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the path of the engine's subdirectory.
    pub fn engine_dir(&self) -> PathBuf {
        self.path.join(ENGINE)
    }

    /// Returns the path of the subdirectory for incoming snapshots, which is cleaned at every
    /// start.
    pub fn snapshot_dir(&self) -> PathBuf {
        self.path.join(SNAPSHOTS)
    }

    /// Returns the environment through which the directory's files are accessed.
    pub fn env(&self) -> &Arc<dyn Env> {
        &self.env
    }

    /// Removes the failed-fsync marker. Call this only after the damage is recorded elsewhere.
    pub fn remove_marker(&self) -> io::Result<()> {
        self.env.remove_file(&self.path.join(FAILED_SYNC_MARKER))?;
        self.env.sync_dir(&self.path)
    }

    fn record_start(&mut self, identity: Identity) -> Result<(), Failure> {
        self.record.record_start(identity).map_err(|error| {
            Failure::storage(format!("cannot write the identity: {error}")).unless_shortage(&error)
        })?;
        self.identity = Some(identity);
        Ok(())
    }
}

impl Drop for DataDir {
    fn drop(&mut self) {
        // A blocking thread may outlast its task, and must not write once the directory is unlocked.
        self.files().close();
    }
}

fn read_identity(
    env: &dyn Env,
    path: &Path,
    role: Role,
) -> Result<Option<(Identity, Content)>, Failure> {
    let name = path.display();
    let Some(body) = read_checked(env, path, IDENTITY)? else {
        refuse_foreign(env, path)?;
        return Ok(None);
    };
    let damaged = |_| FileError::Damaged(path.join(IDENTITY));
    let stored: IdentityFile = serde_json::from_str(&body).map_err(damaged)?;
    if stored.format > CLUSTER_VERSION_MAX {
        return Err(Failure::storage(format!(
            "the data directory {name} was written by a newer version (format {}, this program \
             knows up to {CLUSTER_VERSION_MAX})",
            stored.format
        )));
    }
    let identity: Identity = serde_json::from_value(stored.identity).map_err(damaged)?;
    if identity.role != role {
        return Err(Failure::storage(format!(
            "the data directory {name} belongs to a {}, not to a {role}: give this process's own \
             directory; only a new process needs an empty one",
            identity.role
        )));
    }
    let versions = Versions {
        in_force: stored.cluster_version,
        required: stored.format,
    };
    let content = Content {
        versions,
        starts: stored.starts,
        claimed: stored.claimed,
        registrations: Arc::new(stored.stores),
    };
    Ok(Some((identity, content)))
}

/// Rejects a directory without an identity if it holds anything but leftovers of a crashed setup.
fn refuse_foreign(env: &dyn Env, path: &Path) -> Result<(), Failure> {
    // A process audits calls while it waits for its identity, and a joining member first saves its group.
    let ours = [
        "LOCK",
        "IDENTITY.new",
        "lost+found",
        "audit.log",
        "audit.log.1",
        "MEMBERS",
        "MEMBERS.new",
    ];
    let entries = env.list_dir(path).map_err(Failure::data_directory)?;
    match entries
        .iter()
        .find(|entry| !ours.contains(&entry.name.as_str()))
    {
        None => Ok(()),
        Some(entry) => Err(Failure::storage(format!(
            "{} is not a TinyKV data directory: it holds `{}` but no identity; give an empty directory, and \
             move this one away if it has lost its file {IDENTITY}",
            path.display(),
            entry.name
        ))),
    }
}

fn write(files: &MetadataFiles, identity: &Identity, content: &Content) -> io::Result<()> {
    let stored = IdentityFile {
        format: content.versions.required,
        cluster_version: content.versions.in_force,
        starts: content.starts.clone(),
        claimed: content.claimed,
        stores: Registrations::clone(&content.registrations),
        identity: serde_json::to_value(identity)?,
    };
    files.write(IDENTITY, &serde_json::to_string_pretty(&stored)?)
}

#[cfg(test)]
mod tests;
