//! Backward compatibility: this version must open the data of every released version without loss.
//! Flags, subcommands and metrics may be added but never removed.
//!
//! `tests/compat/` has a directory for each released version, named after its commit:
//!
//! * `cluster.tar.zst`: the data directories `data/placement-1` and `data/store-*` of processes
//!   that were killed with `kill -9`, and `cluster.jsonl.zst`: their contents, from
//!   `tinykv-ctl export`.
//! * `standalone.tar.zst`: the directory `data` of an embedded store with small options, and
//!   `standalone.tsv.zst`: its keys and values, with Rust's escapes. Only the first two have them.
//! * `flags.txt`: every command with its usage and flags, and `metrics.txt`: the name and type of
//!   every metric.
//! * If the version supports them: `transactional.tsv.zst` and `users.json` of that cluster,
//!   `redis-commands.txt`, and `backup.tar.zst` with its raw keys in `backup.jsonl.zst`.
//! * Since 0.1.4: `values.tar.zst`, a killed cluster with value files, and its contents in
//!   `values.jsonl.zst`. `encrypted.tar.zst` has that cluster's `backup` and `archive`, and their
//!   `sample.key`.
//!
//! The module `backup` restores the samples in `tests/compat/backups`, and `lab kill9 upgrade` runs
//! released programs beside this one.

mod archive;
mod cluster;
mod flags;
mod standalone;

use std::path::{Path, PathBuf};

use crate::binary;

/// Returns the directories of all released versions.
fn versions() -> Vec<PathBuf> {
    let all = Path::new(env!("CARGO_MANIFEST_DIR")).join("compat");
    let entries = std::fs::read_dir(all).expect("the directory of versions");
    let mut versions: Vec<PathBuf> = entries
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| !path.ends_with("backups"))
        .collect();
    versions.sort();
    assert!(!versions.is_empty(), "no version is there");
    versions
}

/// Returns the directories of the versions that have the sample `name`.
fn versions_with(name: &str) -> Vec<PathBuf> {
    let mut versions = versions();
    versions.retain(|it| it.join(name).exists());
    assert!(!versions.is_empty(), "no version has {name}");
    versions
}
