//! The output of `export`. A file is renamed to its final name only when it is complete.

use std::fs::{File, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// The destination of the records.
pub(super) enum Sink {
    Stdout(io::Stdout),
    /// A pipe or a device.
    Special(File),
    /// A temporary file in the directory of `path`, renamed when complete.
    Temporary {
        file: NamedTempFile,
        path: PathBuf,
        replace: bool,
    },
}

impl Sink {
    pub(super) fn open(path: Option<&Path>, replace: bool) -> io::Result<Sink> {
        let Some(path) = path else {
            return Ok(Sink::Stdout(io::stdout()));
        };
        let former = match path.metadata() {
            Ok(metadata) if metadata.is_dir() => return Err(ErrorKind::IsADirectory.into()),
            Ok(metadata) if !metadata.is_file() => {
                return Ok(Sink::Special(File::options().write(true).open(path)?));
            }
            Ok(_) if !replace => return Err(already_exists_error()),
            Ok(metadata) => Some(metadata.permissions()),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        // A symbolic link stays, and its target is replaced.
        let path = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        // A replaced file keeps its permissions. A new one gets 0666, restricted by the umask.
        let file = tempfile::Builder::new()
            .prefix(".export-")
            .permissions(former.clone().unwrap_or(Permissions::from_mode(0o666)))
            .tempfile_in(parent_dir(&path))?;
        if let Some(permissions) = former {
            let _some_file_systems_have_none = file.as_file().set_permissions(permissions);
        }
        Ok(Sink::Temporary {
            file,
            path,
            replace,
        })
    }

    /// Finishes the output. A regular file is synced and renamed to its final name.
    pub(super) fn complete(self) -> io::Result<()> {
        match self {
            Sink::Stdout(mut stdout) => stdout.flush(),
            Sink::Special(_) => Ok(()),
            Sink::Temporary {
                file,
                path,
                replace,
            } => {
                file.as_file().sync_all()?;
                let named = if replace {
                    file.persist(&path)
                } else {
                    file.persist_noclobber(&path)
                };
                match named {
                    Ok(_) => sync_parent_dir(&path),
                    Err(error) if error.error.kind() == ErrorKind::AlreadyExists => {
                        Err(already_exists_error())
                    }
                    Err(error) => Err(error.error),
                }
            }
        }
    }
}

impl Write for Sink {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        match self {
            Sink::Stdout(stdout) => stdout.write(text),
            Sink::Special(file) => file.write(text),
            Sink::Temporary { file, .. } => file.write(text),
        }
    }

    /// Does nothing, because [`Sink::complete`] flushes the output.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn parent_dir(path: &Path) -> &Path {
    match path.parent() {
        Some(folder) if !folder.as_os_str().is_empty() => folder,
        _ => Path::new("."),
    }
}

/// Syncs the directory that contains `path`, to make the file's name durable.
fn sync_parent_dir(path: &Path) -> io::Result<()> {
    File::open(parent_dir(path))?.sync_all()
}

fn already_exists_error() -> io::Error {
    io::Error::new(
        ErrorKind::AlreadyExists,
        "exists; give --yes to replace it, or another name",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn export(path: &Path, replace: bool, text: &str) -> io::Result<()> {
        let mut sink = Sink::open(Some(path), replace)?;
        sink.write_all(text.as_bytes())?;
        sink.complete()
    }

    #[test]
    fn a_file_appears_when_it_is_complete() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("records.tsv");
        let mut sink = Sink::open(Some(&path), false).expect("a sink");
        sink.write_all(b"half").expect("written");
        assert!(!path.exists());
        drop(sink);
        assert_eq!(folder.path().read_dir().expect("a folder").count(), 0);
        export(&path, false, "whole").expect("written");
        assert_eq!(std::fs::read(&path).expect("a file"), b"whole");
    }

    #[test]
    fn a_file_is_replaced_only_when_asked() {
        let folder = tempfile::tempdir().expect("a folder");
        let path = folder.path().join("records.tsv");
        export(&path, false, "old").expect("written");
        let error = export(&path, false, "new").expect_err("refused");
        assert!(error.to_string().contains("--yes"), "{error}");
        assert_eq!(std::fs::read(&path).expect("a file"), b"old");
        export(&path, true, "new").expect("written");
        assert_eq!(std::fs::read(&path).expect("a file"), b"new");
    }

    #[test]
    fn a_replaced_file_keeps_its_permissions_and_its_links() {
        let folder = tempfile::tempdir().expect("a folder");
        let [path, link] = ["records.tsv", "latest.tsv"].map(|it| folder.path().join(it));
        export(&path, false, "old").expect("written");
        std::fs::set_permissions(&path, Permissions::from_mode(0o600)).expect("closed");
        std::os::unix::fs::symlink(&path, &link).expect("linked");
        export(&link, true, "new").expect("written");
        assert_eq!(std::fs::read(&path).expect("a file"), b"new");
        let mode = path.metadata().expect("a file").permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }

    #[test]
    fn a_directory_is_refused_as_output() {
        let folder = tempfile::tempdir().expect("a folder");
        assert!(export(folder.path(), true, "text").is_err());
    }
}
