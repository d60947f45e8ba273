//! Opens a tree: reads the MANIFEST, starts a new one, and removes unreferenced files.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use tinykv_env::{DirEntry, Env};
use tinykv_mutants::{Mutant, planted};
use tinykv_sync::atomic::AtomicU64;
use tinykv_sync::{ArcSwap, Condvar, Mutex};

use crate::batch::OriginId;
use crate::cache::BlockCache;
use crate::changes::Changes;
use crate::codec::Malformed;
use crate::flushed::Flushed;
use crate::garbage::Survey;
use crate::job::Jobs;
use crate::memtable::Memtable;
use crate::pace::RateLimiter;
use crate::pressure::StallTimer;
use crate::snapshot::SuperVersion;
use crate::space::SpaceTracker;
use crate::statistics::Counters;
use crate::sweep::Sweeps;
use crate::tree::{Inner, Writer};
use crate::values::ValueFiles;
use crate::version::{
    CURRENT_TMP, FileContext, Manifest, ManifestState, ObsoleteFiles, RecoveredManifest, TableFile,
    Version, is_manifest_name, manifest_name, recover, table_path,
};
use crate::{LsmError, LsmOptions};

pub(crate) fn open(
    env: Arc<dyn Env>,
    dir: &Path,
    options: LsmOptions,
) -> Result<Arc<Inner>, LsmError> {
    options.validate()?;
    env.create_dir_all(dir)?;
    let lock = env.lock_dir(dir).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => LsmError::InUse {
            dir: dir.to_owned(),
        },
        _ => error.into(),
    })?;
    let entries = env.list_dir(dir)?;
    let (mut state, manifest_in_force) = match read_manifest(&env, dir, &entries)? {
        Some(recovered) => (recovered.state, Some(recovered.number)),
        None => (ManifestState::default(), None),
    };
    let context = Arc::new(FileContext {
        cache: Arc::new(
            BlockCache::new(options.cache_bytes_max, options.block_bytes)
                .with_files_max(options.open_tables_max),
        ),
        dir: dir.to_owned(),
        obsolete_files: ObsoleteFiles::default(),
        changes: Changes::default(),
        env,
    });
    let version = build_version(&context, &options, &state, manifest_in_force)?;
    let env = &context.env;
    if let Some(number) = manifest_in_force {
        // A killed process may have left edits and directory entries unsynced. Make them durable
        // before deleting any file because of them.
        let manifest = env.open(&dir.join(manifest_name(number)))?;
        manifest.sync_data().map_err(LsmError::from_sync)?;
        env.sync_dir(dir).map_err(LsmError::from_sync)?;
    }
    remove_stale_manifests(env, dir, manifest_in_force, &entries)?;
    let orphans = orphan_tables(dir, &state, &entries);
    if manifest_in_force.is_none()
        && let Some(parent) = dir.parent()
    {
        env.sync_dir(parent).map_err(LsmError::from_sync)?;
    }
    let number = state.next_file.max(first_free_number(&entries));
    state.next_file = number + 1;
    let last_sequence = if planted(Mutant::SequenceRestarts) {
        0
    } else {
        state.last_sequence
    };
    let mut applied = state.applied.clone();
    if planted(Mutant::AppliedTwice) {
        for index in applied.values_mut() {
            *index = index.saturating_sub(1);
        }
    }
    let Some(manifest) = start_manifest(&context, number, state, &orphans)? else {
        drop(lock);
        return open(Arc::clone(env), dir, options);
    };
    if let Some(old) = manifest_in_force {
        env.remove_file(&dir.join(manifest_name(old)))?;
    }
    let values = ValueFiles::new();
    values.on_edit(version.files().map(|(_, it)| it), &[], env.now());
    Ok(Arc::new(Inner {
        values,
        state: ArcSwap::from_pointee(SuperVersion {
            active: Arc::new(Memtable::new(options.memtable_bytes_max)),
            immutables: Vec::new(),
            version: Arc::new(version),
            floor: last_sequence,
            sweeps: Arc::new(Sweeps::new(context.changes.clone())),
            dropped: Arc::new(AtomicU64::new(0)),
        }),
        super_version_lock: Mutex::new(()),
        visible: AtomicU64::new(last_sequence),
        before_ingests: AtomicU64::new(u64::MAX),
        writer: Mutex::new(Writer::new(last_sequence, applied.clone())),
        written: Condvar::new(),
        manifest: Mutex::new(manifest),
        flushed: Mutex::new(Flushed::new(applied)),
        next_file: AtomicU64::new(number + 1),
        revisit_before: AtomicU64::new(0),
        jobs: Mutex::new(Jobs::default()),
        changed: Condvar::new(),
        failure: OnceLock::new(),
        boundaries: OnceLock::new(),
        counters: Counters::default(),
        stalls: StallTimer::default(),
        rate_limiter: RateLimiter::default(),
        space: SpaceTracker::default(),
        survey: Survey::new(context.env.now()),
        options,
        context,
        _lock: lock,
    }))
}

/// Reads the MANIFEST, if there is a tree. Fails if any of the tree's files is missing.
fn read_manifest(
    env: &Arc<dyn Env>,
    dir: &Path,
    entries: &[DirEntry],
) -> Result<Option<RecoveredManifest>, LsmError> {
    let recovered = recover(env, dir)?;
    if let Some(recovered) = &recovered {
        check_tables_exist(dir, &recovered.state, entries)?;
    }
    Ok(recovered)
}

/// See [`Lsm::look`](crate::Lsm::look).
pub(crate) fn inspect(
    env: &Arc<dyn Env>,
    dir: &Path,
) -> Result<Option<BTreeMap<OriginId, u64>>, LsmError> {
    if !env.exists(dir)? {
        return Ok(None);
    }
    let recovered = read_manifest(env, dir, &env.list_dir(dir)?)?;
    Ok(recovered.map(|recovered| recovered.state.applied))
}

fn table_number(name: &str) -> Option<u64> {
    name.strip_suffix(".sst")?.parse().ok()
}

/// Fails if a table in the MANIFEST is missing, which means that part of the directory was lost.
fn check_tables_exist(
    dir: &Path,
    state: &ManifestState,
    entries: &[DirEntry],
) -> Result<(), LsmError> {
    let present: BTreeMap<u64, u64> = entries
        .iter()
        .filter_map(|entry| Some((table_number(&entry.name)?, entry.len)))
        .collect();
    match state
        .file_numbers()
        .iter()
        .find(|number| !present.contains_key(number))
    {
        None => Ok(()),
        Some(number) => {
            let path = table_path(dir, *number);
            let reason = "missing, though the MANIFEST names it";
            Err(LsmError::corruption(&path, 0, reason))
        }
    }
}

fn build_version(
    context: &Arc<FileContext>,
    options: &LsmOptions,
    state: &ManifestState,
    manifest: Option<u64>,
) -> Result<Version, LsmError> {
    let (mut files, mut shared) = (Vec::new(), BTreeMap::new());
    for (level, meta) in state.files.values() {
        let values = meta.values.iter().map(|it| {
            Arc::clone(
                shared
                    .entry(it.number)
                    .or_insert_with(|| TableFile::for_values(it, context)),
            )
        });
        files.push((
            *level,
            TableFile::with_values(meta.clone(), values.collect(), context),
        ));
    }
    Version::from_files(options.levels, &files).map_err(|Malformed(reason)| {
        let path = context.dir.join(manifest_name(manifest.unwrap_or(0)));
        LsmError::corruption(&path, 0, reason)
    })
}

/// Starts a MANIFEST, and only then removes the `orphans`. After a failed sync, the edit that dropped
/// them may exist only in the page cache, and no later sync of the old MANIFEST writes it.
///
/// Returns `None` if the disk was full, and they were removed to make room for another attempt.
fn start_manifest(
    context: &FileContext,
    number: u64,
    state: ManifestState,
    orphans: &[PathBuf],
) -> Result<Option<Manifest>, LsmError> {
    let created = Manifest::create(&context.env, &context.dir, number, state);
    let manifest = match created.and_then(|mut it| it.repair().map(|()| it)) {
        Err(error) if error.is_disk_full() && !orphans.is_empty() => None,
        other => Some(other?),
    };
    for path in orphans {
        context.env.remove_file(path)?;
    }
    Ok(manifest)
}

/// Returns the tables and value files that the MANIFEST does not name.
fn orphan_tables(dir: &Path, state: &ManifestState, entries: &[DirEntry]) -> Vec<PathBuf> {
    let needed = state.file_numbers();
    entries
        .iter()
        .filter(|it| !it.is_dir && table_number(&it.name).is_some_and(|it| !needed.contains(&it)))
        .map(|it| dir.join(&it.name))
        .collect()
}

/// Removes the other MANIFESTs and the temporary CURRENT that a crash has left.
fn remove_stale_manifests(
    env: &Arc<dyn Env>,
    dir: &Path,
    manifest_in_force: Option<u64>,
    entries: &[DirEntry],
) -> Result<(), LsmError> {
    let in_force = manifest_in_force.map(manifest_name);
    for entry in entries.iter().filter(|entry| !entry.is_dir) {
        if entry.name == CURRENT_TMP
            || (is_manifest_name(&entry.name) && in_force.as_deref() != Some(&entry.name))
        {
            env.remove_file(&dir.join(&entry.name))?;
        }
    }
    Ok(())
}

/// Returns a number above those of all files in `entries`. A tree's first MANIFEST is number 1.
fn first_free_number(entries: &[DirEntry]) -> u64 {
    let numbers = entries.iter().filter_map(|entry| {
        let digits = entry.name.strip_prefix("MANIFEST-");
        digits
            .and_then(|digits| digits.parse().ok())
            .or_else(|| table_number(&entry.name))
    });
    // Without CURRENT, no MANIFEST ever took effect, so numbering restarts at 1.
    let fresh = !entries.iter().any(|entry| entry.name == "CURRENT");
    if fresh {
        1
    } else {
        numbers.max().map_or(1, |n: u64| n.saturating_add(1))
    }
}
