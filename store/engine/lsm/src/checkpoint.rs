//! Checkpoints: copies of the tree made with hard links.

use std::path::Path;
use std::sync::Arc;

use crate::LsmError;
use crate::iter::{Merge, Source};
use crate::table::{ReadPolicy, TableSettings, TableWriter};
use crate::tombstone::Fragments;
use crate::tree::Inner;
use crate::version::{FileMeta, ManifestState, Version, table_path, write_fresh};
use crate::{Snapshot, key};

/// Flushes all writes, then copies the tree into `dir`, a new or empty directory on the same file
/// system. CURRENT is written last, so a crash leaves a directory that cannot be opened.
pub(crate) fn run(inner: &Arc<Inner>, dir: &Path) -> Result<(), LsmError> {
    prepare(inner, dir)?;
    inner.flush()?;
    let (state, version) = inner.durable_state();
    finish(inner, dir, state, &version)
}

/// Copies the contents of a snapshot into `dir`, without applied indexes.
pub(crate) fn write_snapshot(
    inner: &Inner,
    snapshot: &Snapshot,
    dir: &Path,
) -> Result<(), LsmError> {
    prepare(inner, dir)?;
    let (number, version) = (inner.new_file_number(), &snapshot.state.version);
    let linked = version
        .files()
        .map(|(level, file)| (level, file.meta().clone()));
    let files = linked.chain(write_memtables(inner, snapshot, dir, number)?.map(|meta| (0, meta)));
    let state = ManifestState {
        files: files.map(|file| (file.1.number, file)).collect(),
        last_sequence: snapshot.sequence().0,
        next_file: number + 1,
        ..ManifestState::default()
    };
    finish(inner, dir, state, version)
}

/// Writes the memtable entries visible to a snapshot into a table. Returns `None` if there are
/// none.
fn write_memtables(
    inner: &Inner,
    snapshot: &Snapshot,
    dir: &Path,
    number: u64,
) -> Result<Option<FileMeta>, LsmError> {
    let (memtables, visible) = (|| snapshot.state.memtables(), snapshot.sequence().0);
    let fragments: Vec<_> = memtables().map(|it| it.fragments()).collect();
    let tombstones = Fragments::merge(fragments.iter().map(Arc::as_ref), visible);
    let (env, path) = (&inner.context.env, table_path(dir, number));
    let mut writer =
        TableWriter::create(env, &path, TableSettings::new(&inner.options, false), false)?;
    let tables = memtables()
        .flat_map(|it| it.tables())
        .map(|it| it.source(ReadPolicy::ReadOnce));
    let mut merge = Merge::new(
        memtables()
            .map(|it| Source::Memtable(it.iter()))
            .chain(tables)
            .collect(),
    );
    let mut last: Option<Vec<u8>> = None;
    merge.first()?;
    while merge.valid() {
        let (user, sequence) = (key::user_key(merge.key()), key::sequence(merge.key()));
        if (tombstones.covering_sequence(user, visible)..=visible).contains(&sequence)
            && last.as_deref() != Some(user)
        {
            user.clone_into(last.get_or_insert_default());
            writer.add(merge.key(), &merge.value())?;
        }
        merge.step()?;
    }
    if last.is_none() && tombstones.is_empty() {
        env.remove_file(&path)?;
        return Ok(None);
    }
    Ok(Some(FileMeta::new(number, &writer.finish(&tombstones)?)))
}

fn prepare(inner: &Inner, dir: &Path) -> Result<(), LsmError> {
    inner.check_not_failed()?;
    let env = &inner.context.env;
    env.create_dir_all(dir)?;
    if !env.list_dir(dir)?.is_empty() {
        let reason = format!(
            "{}: the directory of a checkpoint must be empty",
            dir.display()
        );
        return Err(LsmError::invalid(reason));
    }
    Ok(())
}

fn finish(
    inner: &Inner,
    dir: &Path,
    state: ManifestState,
    linked: &Version,
) -> Result<(), LsmError> {
    let env = &inner.context.env;
    for number in linked.all_files().map(|file| file.meta().number) {
        env.hard_link(
            &table_path(&inner.context.dir, number),
            &table_path(dir, number),
        )?;
    }
    write_fresh(env, dir, state)?;
    match dir.parent() {
        Some(parent) => env.sync_dir(parent).map_err(LsmError::from_sync),
        None => Ok(()),
    }
}
