//! Writes the value files of new tables, and collects each table's uses.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::{Reference, ValueUse};
use crate::table::{TableSettings, TableWriter};
use crate::tombstone::Fragments;
use crate::tree::Inner;
use crate::version::{TableFile, table_path};
use crate::{FilterKind, LsmError, key};

/// The values of one table after another. A new value file has a higher number than its table.
pub(crate) struct ValueWriter<'a> {
    inner: &'a Inner,
    /// The length from which values are stored in value files.
    bytes_min: usize,
    open: Option<(ValueUse, TableWriter)>,
    uses: BTreeMap<u64, (ValueUse, Arc<TableFile>)>,
    used_bytes: u64,
}

impl<'a> ValueWriter<'a> {
    pub(crate) fn new(inner: &'a Inner) -> ValueWriter<'a> {
        ValueWriter {
            inner,
            bytes_min: inner.values.bytes_min.load(Ordering::Relaxed),
            open: None,
            uses: BTreeMap::new(),
            used_bytes: 0,
        }
    }

    /// Returns the size of the values to which the current table refers.
    pub(crate) fn used_bytes(&self) -> u64 {
        self.used_bytes
    }

    /// Stores a large value and returns its reference, or returns `None` if the value stays in the
    /// table. The number of a new file is added to `created`.
    pub(crate) fn maybe_store(
        &mut self,
        internal: &[u8],
        value: &[u8],
        created: &mut Vec<u64>,
    ) -> Result<Option<Vec<u8>>, LsmError> {
        if value.len() < self.bytes_min {
            return Ok(None);
        }
        let (options, context) = (&self.inner.options, &self.inner.context);
        let header_bytes = options
            .compaction_filter
            .as_ref()
            .map_or(Some(0), |it| it.header_bytes(key::user_key(internal)));
        let Some(header) = header_bytes.and_then(|it| value.get(..it)) else {
            return Ok(None);
        };
        let (used, writer) = match &mut self.open {
            Some(open) => open,
            None => {
                let number = self.inner.new_file_number();
                let settings = TableSettings {
                    block_bytes: 0,
                    filter: FilterKind::None,
                    ..TableSettings::new(options, true)
                };
                let writer = TableWriter::create(
                    &context.env,
                    &table_path(&context.dir, number),
                    settings,
                    false,
                )?;
                created.push(number);
                self.open.insert((
                    ValueUse {
                        number,
                        ..ValueUse::default()
                    },
                    writer,
                ))
            }
        };
        let before = writer.size();
        writer.add(internal, value)?;
        let reference = Reference {
            file: used.number,
            len: value.len() as u32,
            stored: (writer.size() - before) as u32,
            header,
        };
        used.used_bytes += u64::from(reference.stored);
        self.used_bytes += u64::from(reference.stored);
        if writer.size() >= options.table_bytes_max {
            self.finish_file()?;
        }
        Ok(Some(reference.encode()))
    }

    /// Counts a reference that is copied from `source`, whose use number `at` has the value.
    pub(crate) fn on_copied(&mut self, source: &TableFile, at: usize, reference: &Reference<'_>) {
        let unused = || {
            (
                ValueUse {
                    used_bytes: 0,
                    ..source.meta().values[at]
                },
                Arc::clone(&source.values[at]),
            )
        };
        self.uses
            .entry(reference.file)
            .or_insert_with(unused)
            .0
            .used_bytes += u64::from(reference.stored);
        self.used_bytes += u64::from(reference.stored);
    }

    /// Syncs the current table's value files, and returns its uses and their files.
    pub(crate) fn finish_table(
        &mut self,
    ) -> Result<(Vec<ValueUse>, Vec<Arc<TableFile>>), LsmError> {
        self.finish_file()?;
        self.used_bytes = 0;
        Ok(std::mem::take(&mut self.uses).into_values().unzip())
    }

    fn finish_file(&mut self) -> Result<(), LsmError> {
        if let Some((used, writer)) = self.open.take() {
            let summary = writer.finish(&Fragments::default())?;
            let used = ValueUse {
                size: summary.size,
                tag: summary.tag,
                total_bytes: used.used_bytes,
                ..used
            };
            self.uses.insert(
                used.number,
                (used, TableFile::for_values(&used, &self.inner.context)),
            );
        }
        Ok(())
    }
}
