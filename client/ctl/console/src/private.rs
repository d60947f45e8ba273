//! Local handling of secrets: random bytes, and files that only their owner can read.

use std::fs::{DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::{Path, PathBuf};

use ring::rand::{SecureRandom, SystemRandom};

use crate::failure::Failure;

/// The read permissions of a file, as a Unix mode.
#[derive(Clone, Copy, Debug)]
pub enum FileMode {
    /// Only the owner may read the file.
    Owner = 0o600,
    /// All users may read the file.
    All = 0o644,
}

/// Returns bytes from the system's secure generator.
pub fn random_bytes<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .expect("the system gives random bytes");
    bytes
}

/// Replaces a file atomically and durably. A missing directory is created with owner-only access.
pub fn write(path: &Path, text: &str, readers: FileMode) -> Result<(), Failure> {
    let replace = || -> io::Result<()> {
        let dir = &create_parent(path)?;
        let mut file = tempfile::NamedTempFile::new_in(dir)?;
        file.write_all(text.as_bytes())?;
        file.as_file()
            .set_permissions(Permissions::from_mode(readers as u32))?;
        file.as_file().sync_all()?;
        file.persist(path)?;
        File::open(dir)?.sync_all()
    };
    replace().map_err(|error| Failure::Refused(format!("cannot write {}: {error}", path.display())))
}

/// Returns a file's directory, which is created with owner-only access if it is missing.
pub fn create_parent(path: &Path) -> io::Result<PathBuf> {
    let mut dir = std::path::absolute(path)?;
    dir.pop();
    DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
    Ok(dir)
}

/// Reads a text file that must not be readable by other users.
pub fn read(path: &Path) -> Result<String, Failure> {
    tinykv_records::decode_text(&tinykv_tls::read_private(path)?)
        .map_err(|cause| Failure::Refused(format!("{} {cause}", path.display())))
}

/// Strips the trailing line ending that an editor or `echo` adds to a secret.
pub fn without_line_end(text: &str) -> String {
    text.trim_end_matches(['\r', '\n']).to_owned()
}

/// Restricts standard output to owner-only access if it is redirected to a file.
pub fn protect_stdout() -> io::Result<()> {
    let file = File::from(io::stdout().as_fd().try_clone_to_owned()?);
    if file.metadata()?.is_file() {
        file.set_permissions(Permissions::from_mode(0o600))
    } else {
        Ok(())
    }
}
