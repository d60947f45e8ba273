//! Makes version edits durable, and installs their versions.

use std::collections::BTreeSet;
use std::sync::Arc;

use tinykv_sync::atomic::Ordering;

use super::Inner;
use crate::LsmError;
use crate::memtable::Memtable;
use crate::snapshot::SuperVersion;
use crate::version::{Manifest, ManifestState, TableFile, Version, VersionEdit, manifest_name};

impl Inner {
    /// Returns the durable state, and a version that keeps its files alive.
    pub(crate) fn durable_state(&self) -> (ManifestState, Arc<Version>) {
        let manifest = self.manifest.lock();
        (manifest.state().clone(), self.state().version.clone())
    }

    /// Makes an edit durable, then installs a state without the `flushed` memtables and with the
    /// `added` tables. Sequence numbers up to `floor` become visible immediately.
    pub(crate) fn commit(
        &self,
        mut edit: VersionEdit,
        added: Vec<(usize, Arc<TableFile>)>,
        flushed: &[Arc<Memtable>],
        floor: Option<u64>,
    ) -> Result<(), LsmError> {
        // The lock is deliberately held across I/O. Its holder is the single writer of the
        // MANIFEST, and versions are installed in the order of their edits.
        let mut manifest = self.manifest.lock();
        self.check_not_failed()?;

        // Make the edit durable before readers can see it, so that an error leaves the old version in
        // force. The dropped tables are looked up first, because the append removes them from the
        // MANIFEST's state.
        edit.next_file = self.next_file.load(Ordering::Relaxed);
        let gone = self.tables_dropped_by(&edit, manifest.state());
        let appended = manifest
            .repair()
            .and_then(|()| self.roll_if_large(&mut manifest))
            .and_then(|()| manifest.append(&edit));
        self.record_if_fatal(appended)?;

        // Publish the indexes before removing the memtables, because callers waiting for a flush
        // treat the removal as its completion.
        let mut indexes = self.flushed.lock();
        for (origin, change) in edit.applied {
            indexes.apply(origin, change);
        }
        drop(indexes);

        // Build the next version. The dropped tables may be marked only now that no recovery needs
        // them. Their files stay until the last version that refers to them is dropped (L9).
        let removed: BTreeSet<u64> = edit.removed.iter().copied().collect();
        let version = Arc::new(self.state().version.apply(&removed, &added));
        let new = added
            .iter()
            .map(|(_, it)| it)
            .filter(|it| !removed.contains(&it.meta().number));
        self.values.on_edit(new, &gone, self.context.env.now());
        for file in gone {
            file.mark_obsolete();
            self.survey.ledger.record(&file, &self.options);
        }

        // Replace the flushed memtables by their tables in one step, so that a reader finds every key
        // in one or the other. The state is read again under the lock, because a memtable may have been
        // sealed during the I/O.
        {
            let _structure = self.super_version_lock.lock();
            let old = self.state();
            let is_flushed = |m: &Arc<Memtable>| flushed.iter().any(|f| Arc::ptr_eq(f, m));
            let immutables = old.immutables.iter().filter(|m| !is_flushed(m));
            self.state.store(Arc::new(SuperVersion {
                active: old.active.clone(),
                immutables: immutables.cloned().collect(),
                version,
                floor: old.floor.max(floor.unwrap_or(0)),
                sweeps: Arc::clone(&old.sweeps),
                dropped: Arc::clone(&old.dropped),
            }));
        }

        if let Some(floor) = floor {
            self.visible.fetch_max(floor, Ordering::AcqRel);
        }

        // Wake the waiters last, so that they find the new state.
        self.update_stall_timer();
        self.context.changes.note();
        Ok(())
    }

    /// Returns the tables that an edit removes without moving them to another level.
    fn tables_dropped_by(
        &self,
        edit: &VersionEdit,
        durable: &ManifestState,
    ) -> Vec<Arc<TableFile>> {
        let state = self.state();
        let moved: BTreeSet<u64> = edit.added.iter().map(|(_, it)| it.number).collect();
        let numbers = edit.removed.iter().filter(|it| !moved.contains(it));
        numbers
            .filter_map(|it| {
                Some(Arc::clone(
                    state.version.locate(&durable.files.get(it)?.1)?.1,
                ))
            })
            .collect()
    }

    /// Starts a new MANIFEST if the current one has reached its size limit. If the disk has no room for it,
    /// the old one keeps growing, because the next edit may be the one that frees space.
    fn roll_if_large(&self, manifest: &mut Manifest) -> Result<(), LsmError> {
        if manifest.size() < self.options.manifest_bytes_max || !manifest.is_mostly_edits() {
            return Ok(());
        }
        match self.roll(manifest) {
            Err(error) if error.is_disk_full() && !error.is_final() => Ok(()),
            result => result,
        }
    }

    /// Starts a new MANIFEST from the state in memory.
    pub(crate) fn roll(&self, manifest: &mut Manifest) -> Result<(), LsmError> {
        let number = self.new_file_number();
        let mut state = manifest.state().clone();
        state.next_file = self.next_file.load(Ordering::Relaxed);
        let context = &self.context;
        let path = context.dir.join(manifest_name(number));
        let new = match Manifest::create(&context.env, &context.dir, number, state) {
            Ok(new) => new,
            Err(error) => {
                if !error.is_final() {
                    // If this fails, the file is removed at the next startup.
                    let _ = context.env.remove_file(&path);
                }
                return Err(error);
            }
        };
        let mut old = std::mem::replace(manifest, new);
        manifest.queue_for_removal(old.take_unneeded());
        manifest.queue_for_removal([context.dir.join(manifest_name(old.number()))]);
        for path in manifest.take_unneeded() {
            context.obsolete_files.push(path);
        }
        Ok(())
    }
}
