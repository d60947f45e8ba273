//! Removes the tables of failed edits, once no recovery can replay those edits.
//!
//! An edit whose sync ran out of space may still be in the MANIFEST. Until it is rolled back, the
//! tables that it references are kept, and no job writes new ones.

use std::path::PathBuf;
use std::sync::Arc;

use crate::LsmError;
use crate::memtable::Memtable;
use crate::tree::Inner;
use crate::version::{TableFile, VersionEdit, table_path};

impl Inner {
    /// Like [`Inner::commit`], but removes the added tables if the edit fails with a non-fatal
    /// error.
    pub(crate) fn commit_or_remove(
        &self,
        edit: VersionEdit,
        added: Vec<(usize, Arc<TableFile>)>,
        flushed: &[Arc<Memtable>],
        floor: Option<u64>,
    ) -> Result<(), LsmError> {
        let dir = &self.context.dir;
        let tables = added
            .iter()
            .flat_map(|(_, it)| it.own_files())
            .map(|it| table_path(dir, it.number));
        let tables: Vec<PathBuf> = tables.collect();
        self.commit(edit, added, flushed, floor)
            .inspect_err(|error| {
                if !error.is_final() {
                    self.queue_for_removal(tables);
                    // Files that cannot be removed yet stay queued.
                    let _ = self.purge();
                }
            })
    }

    /// Queues files for the next purge as soon as no recovery can need them.
    fn queue_for_removal(&self, files: Vec<PathBuf>) {
        let mut manifest = self.manifest.lock();
        manifest.queue_for_removal(files);
        for path in manifest.take_unneeded() {
            self.context.obsolete_files.push(path);
        }
    }

    /// Rolls back any edit that ran out of space. Call this before writing tables, because the next
    /// edit would also fail until the rollback succeeds.
    pub(crate) fn repair_manifest(&self) -> Result<(), LsmError> {
        let settled = self.manifest.lock().repair();
        self.record_if_fatal(settled)?;
        self.queue_for_removal(Vec::new());
        Ok(())
    }
}
