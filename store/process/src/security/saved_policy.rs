//! The file `POLICY` in a data directory. A process enforces it if placement is unavailable at
//! startup.

use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use tinykv_access::Policy;

use crate::failure::Failure;
use crate::identity::MetadataFiles;

pub(super) const FILE: &str = "POLICY";

#[derive(Debug)]
pub(super) struct SavedPolicy {
    files: Arc<MetadataFiles>,
    /// The revision in the file.
    revision: Mutex<Option<u64>>,
    /// Whether the last write failed. The lock is held while the file is written.
    has_failed: Mutex<bool>,
}

impl SavedPolicy {
    /// Reads the file. Returns an empty policy if it does not exist.
    pub(super) fn open(files: &Arc<MetadataFiles>) -> Result<(SavedPolicy, Policy), Failure> {
        let policy = read(files).map_err(|cause| {
            Failure::storage(format!(
                "{cause}; remove {FILE}, and the process gets the policy from placement again"
            ))
        })?;
        let saved = SavedPolicy {
            files: Arc::clone(files),
            revision: Mutex::new(policy.as_ref().map(|policy| policy.revision)),
            has_failed: Mutex::new(false),
        };
        Ok((saved, policy.unwrap_or_default()))
    }

    pub(super) fn dir(&self) -> &Path {
        self.files.dir()
    }

    pub(super) fn revision(&self) -> Option<u64> {
        *self.revision.lock()
    }

    /// Saves `policy` if it is newer than the saved one. Blocks on disk I/O.
    pub(super) fn write(&self, policy: &Policy) {
        let mut has_failed = self.has_failed.lock();
        if self.revision() >= Some(policy.revision) {
            return;
        }
        let written = save_policy(&self.files, policy);
        match &written {
            Ok(()) => *self.revision.lock() = Some(policy.revision),
            Err(error) if !*has_failed => tracing::warn!("cannot save the policy yet: {error}"),
            Err(_) => {}
        }
        *has_failed = written.is_err();
    }
}

/// Writes the policy that the next process on the directory enforces from its start.
pub fn save_policy(files: &MetadataFiles, policy: &Policy) -> std::io::Result<()> {
    let text = String::from_utf8(policy.encode()).expect("JSON is text");
    files.write(FILE, &text)
}

fn read(files: &MetadataFiles) -> Result<Option<Policy>, Failure> {
    let text = files.read(FILE).map_err(Failure::storage)?;
    text.map(|text| decode(&text, &files.dir().join(FILE)))
        .transpose()
}

/// Decodes the text of the file at `path`.
pub(super) fn decode(text: &str, path: &Path) -> Result<Policy, Failure> {
    Policy::decode(text.as_bytes()).ok_or_else(|| {
        Failure::storage(format!("{} was written by a newer release", path.display()))
    })
}
