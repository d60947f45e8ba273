//! The playground's data directory, which is either persistent or temporary.

use std::fs;
use std::path::{Path, PathBuf};

use super::PlaygroundArgs;

/// A playground's data directory. A temporary one is deleted when this value is dropped.
#[derive(Debug)]
pub(crate) enum Directory {
    Kept(PathBuf),
    Temporary(tempfile::TempDir),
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
                return tempfile::Builder::new()
                    .prefix("tinykv-playground-")
                    .tempdir()
                    .map(Directory::Temporary)
                    .map_err(|error| format!("no temporary directory: {error}"));
            }
        };
        fs::create_dir_all(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        let path = fs::canonicalize(&path).map_err(|e| format!("{}: {e}", path.display()))?;
        Ok(Directory::Kept(path))
    }

    pub(crate) fn path(&self) -> &Path {
        match self {
            Directory::Kept(path) => path,
            Directory::Temporary(dir) => dir.path(),
        }
    }

    pub(crate) fn is_kept(&self) -> bool {
        matches!(self, Directory::Kept(_))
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
    use super::path_for_tag;
    use std::path::PathBuf;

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
