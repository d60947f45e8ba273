//! Verifies the files of an open tree in small steps, without using the block cache.
//!
//! Only checksums are verified, so no data block is uncompressed. [`Lsm::examine`] returns the
//! damaged tables.

use std::collections::BTreeMap;
use std::sync::Arc;

use tinykv_sync::atomic::Ordering;

use crate::damage::reopen;
use crate::snapshot::in_bounds;
use crate::table::{Findings, ReadPolicy, TableIter};
use crate::version::{TableFile, recover};
use crate::{Lsm, LsmError, values};

/// The position of a pass over the tables, in the order of their numbers. It stays valid across
/// compactions and restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VerificationCursor {
    /// The lowest table number that is not completely verified.
    pub table: u64,
    /// The next index partition of that table.
    pub partition: usize,
    /// Tables from this number on are newer than the pass, and are left out.
    pub end: u64,
}

impl Lsm {
    /// Returns the start of a pass over the current tables.
    pub fn begin_verification(&self) -> VerificationCursor {
        VerificationCursor {
            table: 0,
            partition: 0,
            end: self.inner.next_file.load(Ordering::Relaxed),
        }
    }

    /// Verifies one index partition with its blocks, and advances the cursor. Returns the bytes
    /// read, or `None` at the end of the pass.
    ///
    /// # Errors
    /// Fails if a read fails for another reason than damage. The cursor is then unchanged.
    pub fn verify_next(&self, cursor: &mut VerificationCursor) -> Result<Option<u64>, LsmError> {
        let Some(file) = &self
            .first_file(cursor.table)
            .filter(|it| it.meta().number < cursor.end)
        else {
            return Ok(None);
        };
        let number = file.meta().number;
        let partition = if number == cursor.table {
            cursor.partition
        } else {
            0
        };
        let mut findings = Findings::default();
        let mut has_more = false;
        if let Some(table) = reopen(file, &mut findings)?
            && partition < table.partition_count()
        {
            table.check_partition(partition, &mut findings)?;
            has_more = partition + 1 < table.partition_count();
        }
        if findings.error.is_some() {
            self.examine_table(file)?;
            (has_more, findings.bytes) = (false, file.meta().size);
        }
        (cursor.table, cursor.partition) = if has_more {
            (number, partition + 1)
        } else {
            (number + 1, 0)
        };
        Ok(Some(findings.bytes))
    }

    /// Returns the file with the lowest number from `from` on.
    fn first_file(&self, from: u64) -> Option<Arc<TableFile>> {
        let manifest = self.inner.manifest.lock();
        let (state, first) = (
            self.inner.state(),
            manifest.state().files.range(from..).next(),
        );
        let table =
            first.and_then(|(_, (_, meta))| Some(Arc::clone(state.version.locate(meta)?.1)));
        table
            .into_iter()
            .chain(self.inner.values.first_from(from))
            .min_by_key(|it| it.meta().number)
    }

    /// Verifies all blocks that may hold keys of the ranges `lower..upper`.
    ///
    /// # Errors
    /// Fails if a read fails for another reason than damage.
    pub fn verify_ranges(&self, ranges: &[(&[u8], &[u8])]) -> Result<(), LsmError> {
        let is_wanted = |keys: &_| {
            ranges
                .iter()
                .any(|(lower, upper)| in_bounds(keys, lower, upper))
        };
        let version = self.inner.state().version.clone();
        let files = ranges
            .iter()
            .flat_map(|(lower, upper)| version.files_in(lower, upper));
        for file in BTreeMap::from_iter(files.map(|(_, it)| (it.meta().number, it))).into_values() {
            let mut findings = Findings::default();
            if let Some(table) = reopen(file, &mut findings)? {
                for partition in 0..table.partition_count() {
                    if is_wanted(&table.partition_keys(partition)) {
                        table.check_partition(partition, &mut findings)?;
                    }
                }
                for (lower, upper) in ranges.iter().filter(|_| !file.values.is_empty()) {
                    let entries = TableIter::new(Arc::clone(&table), ReadPolicy::ReadOnce);
                    findings.record(self.verify_values(file, entries, lower, upper))?;
                }
            }
            if findings.error.is_some() {
                self.examine_table(file)?;
            }
        }
        Ok(())
    }

    /// Reads the values to which a table's entries in `lower..upper` refer, and examines damaged files.
    fn verify_values(
        &self,
        file: &TableFile,
        entries: TableIter,
        lower: &[u8],
        upper: &[u8],
    ) -> Result<(), LsmError> {
        values::for_each_reference(file, entries, lower, upper, &mut |user, encoded, holder| {
            let value = Findings::default().record(values::read(
                file,
                user,
                encoded,
                ReadPolicy::FileOnly,
            ))?;
            if value.is_none() && holder.damage.gaps().is_none() {
                self.examine_table(holder)?;
            }
            Ok(())
        })
    }

    /// Verifies CURRENT and the MANIFEST. If either is damaged, writes both again from memory and
    /// returns the damage.
    ///
    /// # Errors
    /// Fails if the files cannot be read for another reason, or cannot be written.
    pub fn verify_manifest(&self) -> Result<Option<LsmError>, LsmError> {
        let (inner, mut findings) = (&self.inner, Findings::default());
        let mut manifest = inner.manifest.lock();
        inner.check_not_failed()?;
        if findings
            .record(recover(&inner.context.env, &inner.context.dir))?
            .is_none()
        {
            let rolled =
                inner.record_if_fatal(manifest.repair().and_then(|()| inner.roll(&mut manifest)));
            inner.context.changes.note();
            rolled?;
        }
        Ok(findings.error)
    }
}
