//! Creates directories that survive a power loss.

use std::io::{self, ErrorKind::PermissionDenied};
use std::path::Path;

use crate::Env;

/// Durably creates a directory and any missing parents. An existing directory is not an error.
///
/// Each directory's entry is synced before anything is created in it. Of the existing ancestors,
/// only the deepest therefore needs a sync, in case the process that created it was killed before
/// syncing it (D2).
pub fn create_dir_durably(env: &dyn Env, path: &Path) -> io::Result<()> {
    let mut missing = Vec::new();
    for directory in path.ancestors() {
        if directory.as_os_str().is_empty() {
            break;
        }
        if env.exists(directory)? {
            match sync_parent(env, directory) {
                // An ancestor in a directory that this process cannot read was created by another
                // program.
                Err(error) if error.kind() == PermissionDenied && directory != path => {}
                synced => synced?,
            }
            break;
        }
        missing.push(directory);
    }
    for directory in missing.into_iter().rev() {
        env.create_dir_all(directory)?;
        sync_parent(env, directory)?;
    }
    Ok(())
}

fn sync_parent(env: &dyn Env, directory: &Path) -> io::Result<()> {
    match directory.parent() {
        Some(parent) => env.sync_dir(parent),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{CrashMode, OsEnv, SimEnv};

    #[test]
    fn directories_survive_a_crash_at_every_step() {
        let path = Path::new("a/b/c");
        let whole = SimEnv::new(1);
        create_dir_durably(&whole, path).expect("create");
        for stop in 1..=whole.io_count() + 1 {
            let env = SimEnv::new(1);
            env.crash_at(stop);
            let created = create_dir_durably(&env, path);
            env.crash(CrashMode::KeepAll);
            if created.is_err() {
                create_dir_durably(&env, path).expect("the second life is undisturbed");
            }
            env.crash(CrashMode::LoseDirectoryEntries);
            assert!(env.exists(path).expect("exists"), "stopped at {stop}");
        }
    }

    #[test]
    fn an_empty_parent_path_syncs_the_current_directory() {
        let parent = Path::new("name").parent().expect("an empty one");
        OsEnv.sync_dir(parent).expect("the current directory");
    }
}
