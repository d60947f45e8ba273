//! The playground's data directory, which is either persistent or temporary.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::PlaygroundArgs;

/// The start of a temporary directory's name.
const PREFIX: &str = "tinykv-playground-";

/// The file that a playground locks in its temporary directory. If it exists and is unlocked, the playground
/// was killed.
const OWNER_FILE: &str = "playground.lock";

/// A playground's data directory. A temporary one is deleted when this value is dropped.
#[derive(Debug)]
pub(crate) enum Directory {
    Kept(PathBuf),
    Temporary {
        dir: tempfile::TempDir,
        _owner: File,
    },
}

impl Directory {
    /// Returns the directory that the arguments name, creating it if necessary, or a temporary
    /// directory if they name none.
    ///
    /// # Errors
    /// Returns a user-facing message that names the directory.
    pub(crate) fn from_args(args: &PlaygroundArgs) -> Result<Directory, String> {
        let path = match (&args.data_dir, &args.tag) {
            (Some(dir), _) => dir.clone(),
            (None, Some(tag)) => path_for_tag(tag, std::env::var_os("HOME").map(PathBuf::from))?,
            (None, None) => {
                remove_abandoned(&std::env::temp_dir());
                return Directory::temporary()
                    .map_err(|error| format!("no temporary directory: {error}"));
            }
        };
        fs::create_dir_all(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        let path = fs::canonicalize(&path).map_err(|e| format!("{}: {e}", path.display()))?;
        Ok(Directory::Kept(path))
    }

    fn temporary() -> io::Result<Directory> {
        let dir = tempfile::Builder::new().prefix(PREFIX).tempdir()?;
        // The file gets its name only once it is locked.
        let owner = tempfile::NamedTempFile::new_in(&dir)?;
        owner.as_file().lock()?;
        let _owner = owner.persist(dir.path().join(OWNER_FILE))?;
        Ok(Directory::Temporary { dir, _owner })
    }

    pub(crate) fn path(&self) -> &Path {
        match self {
            Directory::Kept(path) => path,
            Directory::Temporary { dir, .. } => dir.path(),
        }
    }

    pub(crate) fn is_kept(&self) -> bool {
        matches!(self, Directory::Kept(_))
    }
}

/// Deletes the temporary directories of this user's playgrounds that were killed.
fn remove_abandoned(parent: &Path) {
    let user = nix::unistd::geteuid().as_raw();
    for entry in fs::read_dir(parent).into_iter().flatten().flatten() {
        if entry
            .file_name()
            .as_encoded_bytes()
            .starts_with(PREFIX.as_bytes())
            && entry
                .metadata()
                .is_ok_and(|it| it.is_dir() && it.uid() == user)
            && let Ok(owner) = File::open(entry.path().join(OWNER_FILE))
            && owner.try_lock().is_ok()
        {
            let _the_next_playground_tries_again = fs::remove_dir_all(entry.path());
        }
    }
}

/// Validates `tag` and returns the path `~/.tinykv/TAG`.
fn path_for_tag(tag: &str, home: Option<PathBuf>) -> Result<PathBuf, String> {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    if tag.is_empty() || tag.starts_with('.') || !tag.chars().all(is_plain) {
        return Err(format!(
            "--tag {tag}: use letters, digits, '-', '_' and '.' only"
        ));
    }
    let home = home.ok_or("--tag needs HOME; give --data-dir instead")?;
    Ok(home.join(".tinykv").join(tag))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_directory_of_a_killed_playground_is_removed() -> io::Result<()> {
        let parent = tempfile::tempdir()?;
        let create = |name: &str| -> io::Result<PathBuf> {
            let dir = parent.path().join(name);
            fs::create_dir(&dir)?;
            Ok(dir)
        };
        let [killed, running, older] =
            ["killed", "running", "older"].map(|it| create(&format!("{PREFIX}{it}")));
        let (killed, running, older, other) = (killed?, running?, older?, create("other")?);
        File::create(killed.join(OWNER_FILE))?;
        File::create(other.join(OWNER_FILE))?;
        let owner = File::create(running.join(OWNER_FILE))?;
        owner.lock()?;
        remove_abandoned(parent.path());
        assert_eq!(
            [killed, running, older, other].map(|it| it.exists()),
            [false, true, true, true]
        );
        Ok(())
    }

    #[test]
    fn a_tag_names_a_directory_below_home() {
        let home = Some(PathBuf::from("/home/u"));
        assert_eq!(
            path_for_tag("t-1", home.clone()),
            Ok(PathBuf::from("/home/u/.tinykv/t-1"))
        );
        for bad in ["", "..", "a/b", ".hidden", "a b"] {
            let refused = path_for_tag(bad, home.clone()).expect_err("refused");
            assert!(refused.starts_with(&format!("--tag {bad}:")), "{refused}");
        }
        assert!(
            path_for_tag("t", None)
                .expect_err("no home")
                .contains("--data-dir")
        );
    }
}
