//! Backward compatibility: this version must open the data of every released version without loss, and
//! keep the released flags, subcommands, metrics and Redis commands. `tests/compat/README.md` describes the
//! samples.
//!
//! The module `backup` restores the samples in `tests/compat/backups`, and `lab kill9 upgrade` runs
//! the last release's programs beside this one.

mod archive;
mod backups;
mod cluster;
mod flags;
mod raise;
mod sample;
mod sites;
mod standalone;

use std::path::{Path, PathBuf};

use crate::binary;

/// The commit of the release from which a cluster upgrades by rolling.
const LAST_RELEASE: &str = "21a904a";

/// Returns the directory with the samples of a commit.
fn release(commit: &str) -> PathBuf {
    all_samples().join(commit)
}

/// Returns the directories of the versions that have the sample `name`.
fn versions_with(name: &str) -> Vec<PathBuf> {
    let entries = std::fs::read_dir(all_samples()).expect("the directory of versions");
    let mut versions: Vec<PathBuf> = entries
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.join(name).exists())
        .collect();
    versions.sort();
    assert!(!versions.is_empty(), "no version has {name}");
    versions
}

fn all_samples() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("compat")
}

/// Reads a sample's `users.json`.
fn users(path: &Path) -> serde_json::Value {
    serde_json::from_slice(&std::fs::read(path).expect("users")).expect("JSON")
}
