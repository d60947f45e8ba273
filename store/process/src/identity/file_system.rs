//! Creates a data directory, and checks that its file system can hold one.

use std::io;
use std::path::Path;

use tinykv_env::{Env, is_unsupported};

use super::IDENTITY;
use super::files::TEMP_SUFFIX;
use crate::failure::Failure;

/// Creates a directory and its missing ancestors, and syncs the parent of each (D2).
pub fn create_durably(env: &dyn Env, path: &Path) -> io::Result<()> {
    let mut missing = Vec::new();
    for ancestor in path.ancestors() {
        if ancestor.as_os_str().is_empty() || env.exists(ancestor)? {
            break;
        }
        missing.push(ancestor);
    }
    env.create_dir_all(path)?;
    for created in missing.into_iter().rev() {
        match created.parent() {
            Some(parent) if !parent.as_os_str().is_empty() => env.sync_dir(parent)?,
            _ => env.sync_dir(Path::new("."))?,
        }
    }
    Ok(())
}

/// Checks that the file system supports hard links, which snapshots and checkpoints need. The
/// temporary link to the lock file uses a name that is tolerated as a leftover after a crash.
pub(super) fn check_hard_links(env: &dyn Env, path: &Path) -> Result<(), Failure> {
    let link = path.join(format!("{IDENTITY}{TEMP_SUFFIX}"));
    match env.hard_link(&path.join("LOCK"), &link) {
        Err(error) if is_unsupported(&error) => {
            return Err(unsupported_file_system(path, "hard links", &error));
        }
        // Other errors are reported with their cause when the identity is written.
        Err(error) => tracing::debug!("cannot test for hard link support: {error}"),
        Ok(()) => {
            if let Err(error) = env.remove_file(&link) {
                tracing::debug!("cannot remove a hard link: {error}");
            }
        }
    }
    Ok(())
}

pub(super) fn unsupported_file_system(path: &Path, what: &str, error: &io::Error) -> Failure {
    Failure::configuration(format!(
        "the data directory {} must be on a file system with {what}, such as ext4, xfs or btrfs \
         ({error})",
        path.display()
    ))
}

/// Converts an I/O error into a one-sentence failure that says why the directory is unusable.
pub(super) fn unusable_directory(path: &Path, error: &io::Error) -> Failure {
    let name = path.display();
    Failure::storage(match error.kind() {
        io::ErrorKind::AlreadyExists | io::ErrorKind::NotADirectory => {
            format!("the data directory {name} is, or lies below, a file ({error})")
        }
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
            format!("the data directory {name} cannot be written by this process ({error})")
        }
        _ => format!("data directory {error}"),
    })
}
