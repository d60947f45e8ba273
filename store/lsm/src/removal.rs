//! Tables of edits that came to nothing leave the disk once no later life can believe the edit.
//!
//! An edit whose sync found no space may stand in the MANIFEST all the same. As long as it cannot be
//! taken back, the tables it names stay, and no job writes others.

use std::path::PathBuf;
use std::sync::Arc;

use crate::LsmError;
use crate::memtable::Memtable;
use crate::tree::Inner;
use crate::version::{TableFile, VersionEdit, table_path};

impl Inner {
    /// As [`Inner::commit`]; the added tables are removed if nothing came of it.
    pub(crate) fn commit_or_remove(
        &self,
        edit: VersionEdit,
        added: Vec<(usize, Arc<TableFile>)>,
        flushed: &[Arc<Memtable>],
        floor: Option<u64>,
    ) -> Result<(), LsmError> {
        let dir = &self.context.dir;
        let tables = added.iter().map(|(_, f)| table_path(dir, f.meta().number));
        let tables: Vec<PathBuf> = tables.collect();
        self.commit(edit, added, flushed, floor)
            .inspect_err(|error| {
                if !error.is_final() {
                    self.let_go(tables);
                    // Whatever cannot be removed now stays due.
                    let _ = self.purge();
                }
            })
    }

    /// Removes files once no later life can need them, at the next purge if that is now.
    fn let_go(&self, files: Vec<PathBuf>) {
        let mut manifest = self.manifest.lock();
        manifest.let_go(files);
        for path in manifest.take_unneeded() {
            self.context.obsolete_files.push(path);
        }
    }

    /// To be called before tables are written: as long as an edit that found no space cannot be taken
    /// back, the next one would fail, too.
    pub(crate) fn settle(&self) -> Result<(), LsmError> {
        let settled = self.manifest.lock().settle();
        self.note(settled)?;
        self.let_go(Vec::new());
        Ok(())
    }
}
