//! Copies of a data directory, which can be mounted in its place.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use tinykv_env::{Env, SimEnv};
use tinykv_process::identity::create_durably;

use super::directory::DIRECTORY;
use super::{Computer, without_faults};

/// The engine's directory on its own disk, and in a real data directory.
const ENGINE_DISK: &str = "data";
const ENGINE: &str = "engine";

/// The small file that lies in the engine's directory.
const CLAIM: &str = "engine/wal/OWNER";

/// The contents of files, by their path in a real data directory. `None` stands for a directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Volume(BTreeMap<PathBuf, Option<Vec<u8>>>);

impl Computer {
    /// Replaces the data directory of a stopped process.
    pub(crate) fn mount(&mut self, volume: &Volume) {
        self.env.crash_at(u64::MAX);
        let mount = || {
            clear(&self.system, Path::new(DIRECTORY))?;
            clear(&self.env, Path::new(""))?;
            for (path, contents) in &volume.0 {
                match path.strip_prefix(ENGINE) {
                    Ok(inner) if path != Path::new(CLAIM) => {
                        write(
                            &self.env,
                            &Path::new(ENGINE_DISK).join(inner),
                            contents.as_deref(),
                        )?;
                    }
                    _ => write(
                        &self.system,
                        &Path::new(DIRECTORY).join(path),
                        contents.as_deref(),
                    )?,
                }
            }
            io::Result::Ok(())
        };
        without_faults(&self.env, mount).expect("the disks have space");
    }
}

/// Durably removes everything in a directory.
fn clear(env: &SimEnv, dir: &Path) -> io::Result<()> {
    for entry in env.list_dir(dir)? {
        let path = dir.join(entry.name);
        if entry.is_dir {
            clear(env, &path)?;
            env.remove_dir(&path)?;
        } else {
            env.remove_file(&path)?;
        }
    }
    env.sync_dir(dir)
}

/// Durably creates a file, or a directory if there are no contents.
fn write(env: &SimEnv, path: &Path, contents: Option<&[u8]>) -> io::Result<()> {
    let Some((contents, parent)) = contents.zip(path.parent()) else {
        return create_durably(env, path);
    };
    create_durably(env, parent)?;
    let file = env.create(path)?;
    file.write_at(contents, 0)?;
    file.sync_data()?;
    env.sync_dir(parent)
}
