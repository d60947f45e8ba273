//! Copies of a data directory, which can be mounted in its place.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use tinykv_env::{Env, SimEnv};
use tinykv_process::identity::create_durably;

use super::directory::DIRECTORY;
use super::snapshot::SNAPSHOTS;
use super::{Computer, without_faults};

/// The engine's directory on its own disk, and in a real data directory.
const ENGINE_DISK: &str = "data";
const ENGINE: &str = "engine";

/// The small file that lies in the engine's directory.
const CLAIM: &str = "engine/wal/OWNER";

/// The contents of files, by their path in a real data directory. `None` stands for a directory.
#[derive(Clone, Debug, Default)]
pub(crate) struct Volume(BTreeMap<PathBuf, Option<Vec<u8>>>);

impl Volume {
    /// Copies a real data directory.
    pub(crate) fn read(env: &SimEnv, dir: &Path) -> Volume {
        let mut volume = Volume::default();
        volume
            .add(env, dir, Path::new(""))
            .expect("the disk has no faults");
        volume
    }

    /// Creates a real data directory.
    pub(crate) fn write(&self, env: &SimEnv, dir: &Path) {
        for (path, contents) in &self.0 {
            write(env, &dir.join(path), contents.as_deref()).expect("the disk has no faults");
        }
    }

    /// Replaces a file or directory by that of `source`, or removes it if `source` has none.
    pub(crate) fn with_part(mut self, part: &str, source: &Volume) -> Volume {
        self.0.retain(|path, _| !path.starts_with(part));
        let files = source.0.iter().filter(|(path, _)| path.starts_with(part));
        self.0
            .extend(files.map(|(path, contents)| (path.clone(), contents.clone())));
        self
    }

    fn add(&mut self, env: &SimEnv, from: &Path, to: &Path) -> io::Result<()> {
        if !env.exists(from)? {
            return Ok(());
        }
        self.0.insert(to.to_owned(), None);
        for entry in env.list_dir(from)? {
            let (from, to) = (from.join(&entry.name), to.join(&entry.name));
            if entry.is_dir {
                self.add(env, &from, &to)?;
            } else {
                let mut bytes = vec![0; entry.len as usize];
                env.open(&from)?.read_exact_at(&mut bytes, 0)?;
                self.0.insert(to, Some(bytes));
            }
        }
        Ok(())
    }
}

impl Computer {
    /// Copies the data directory of a stopped process.
    pub(crate) fn volume(&self) -> Volume {
        let mut volume = Volume::read(&self.system, Path::new(DIRECTORY));
        for (from, to) in [(ENGINE_DISK, ENGINE), (SNAPSHOTS, SNAPSHOTS)] {
            without_faults(&self.env, || {
                volume.add(&self.env, Path::new(from), Path::new(to))
            })
            .expect("the faults are suspended");
        }
        volume
    }

    /// Replaces the data directory of a stopped process.
    pub(crate) fn mount(&mut self, volume: &Volume) {
        self.env.crash_at(u64::MAX);
        let mount = || {
            clear(&self.system, Path::new(DIRECTORY))?;
            clear(&self.env, Path::new(""))?;
            for (path, contents) in &volume.0 {
                let (disk, path) = match path.strip_prefix(ENGINE) {
                    Ok(inner) if path != Path::new(CLAIM) => {
                        (&self.env, Path::new(ENGINE_DISK).join(inner))
                    }
                    _ if path.starts_with(SNAPSHOTS) => (&self.env, path.clone()),
                    _ => (&self.system, Path::new(DIRECTORY).join(path)),
                };
                write(disk, &path, contents.as_deref())?;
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
