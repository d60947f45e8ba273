//! Writes the output of a merge to tables, for flushes and compactions.
//!
//! Only the newest version of each key is written. That version is dropped too if a newer range
//! tombstone covers it. A delete, or an entry that the compaction filter rejects, is dropped if it
//! hides nothing in lower levels. Older versions are never needed, because any snapshot that can
//! see them holds the memtables and tables they came from.
//!
//! The rewrite of one table also drops the entries that newer tables hide, and turns a rejected entry
//! into a delete if it hides another.

mod cuts;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use tinykv_mutants::{Mutant, planted};

use crate::garbage::Overlaps;
use crate::iter::{LevelIter, Merge};
use crate::key::{self, Kind};
use crate::table::{ReadPolicy, TableSettings, TableWriter};
use crate::tombstone::Fragments;
use crate::tree::Inner;
use crate::values::{self, Reference, ValueWriter};
use crate::version::{FileMeta, TableFile, table_path};
use crate::{CompactionFilter, LsmError, space};
use cuts::Cut;

pub use cuts::Boundaries;
pub(crate) use cuts::{Alignment, BOUNDARY_DIVISOR};

/// Bytes written between two progress reports.
const REPORT_INTERVAL_BYTES: u64 = 256 << 10;

/// The knowledge about a key in the tables that are not being merged.
pub(crate) enum OtherTables<'a> {
    /// A test of whether no older version can exist.
    NothingBelow(&'a dyn Fn(&[u8]) -> bool),
    /// Exact lookups, for the rewrite of one table.
    Lookups(Overlaps<'a>),
}

/// Parameters of the output tables.
pub(crate) struct OutputOptions<'a> {
    /// The level of the output tables.
    pub(crate) level: usize,
    pub(crate) settings: TableSettings,
    /// A lower bound of their largest sequence number. It keeps a rewritten table's place in level 0.
    pub(crate) largest_sequence_min: u64,
    /// Size at which a new table is started, in bytes, including the values to which it refers. Tables
    /// are always split between two keys.
    pub(crate) bytes_max: u64,
    /// The bytes of large values that may be moved to new files. A table of an earlier release may refer
    /// to many GiB, and moving all at once would stall writes.
    pub(crate) moved_bytes_max: u64,
    pub(crate) alignment: Alignment<'a>,
    /// The range tombstones to apply to the entries.
    pub(crate) covering: &'a Fragments,
    /// The range tombstones to write to the output tables.
    pub(crate) kept: &'a Fragments,
    /// The compaction filter.
    pub(crate) filter: Option<&'a dyn CompactionFilter>,
    /// The inclusive lower bound of the keys to write, or `None` for no bound.
    pub(crate) start: Option<&'a [u8]>,
    /// The exclusive upper bound of the keys to write, or `None` for no bound.
    pub(crate) end: Option<&'a [u8]>,
}

/// Writes the merged entries to synced tables with durable directory entries, and returns them in
/// key order. On error, the tables are removed. Calls `wrote` periodically with the bytes of keys
/// and values written since the last call.
pub(crate) fn build_tables(
    inner: &Arc<Inner>,
    merge: &mut Merge,
    output: &OutputOptions<'_>,
    others: &mut OtherTables<'_>,
    wrote: &mut dyn FnMut(u64),
) -> Result<Vec<(usize, Arc<TableFile>)>, LsmError> {
    let mut builder = Builder {
        inner,
        output,
        open: None,
        cut: Cut::default(),
        values: ValueWriter::new(inner),
        table_start: output.start.map(<[u8]>::to_vec),
        created: Vec::new(),
        finished: Vec::new(),
        moved_bytes: 0,
        dropped: output.covering.sequence_bounds().map_or(0, |it| it.1),
        has_room: None,
        unreported_bytes: 0,
        on_progress: wrote,
    };
    let built = builder.build(merge, others).and_then(|()| {
        if builder.finished.is_empty() {
            return Ok(());
        }
        inner.sync_dir()
    });
    if let Err(error) = built {
        inner.remove_tables(&builder.created, &error);
        return Err(error);
    }
    inner.state().on_dropped(builder.dropped);
    Ok(builder.finished)
}

/// The value of an entry that is written.
#[derive(Clone, Copy)]
enum Value<'a> {
    Inline(&'a [u8]),
    /// A value that stays in the value file at position `at` of `table`.
    Separate {
        encoded: &'a [u8],
        reference: Reference<'a>,
        table: &'a TableFile,
        at: usize,
    },
}

struct Builder<'a> {
    inner: &'a Arc<Inner>,
    output: &'a OutputOptions<'a>,
    open: Option<(u64, TableWriter)>,
    cut: Cut,
    values: ValueWriter<'a>,
    /// Bytes of the values that were moved out of their files.
    moved_bytes: u64,
    /// The highest sequence number of the range tombstones, and of the deletes and filtered values that
    /// were left out.
    dropped: u64,
    /// Whether the disk has room to move scattered values. It is measured once for each table.
    has_room: Option<bool>,
    /// The user key at which the last table ended; initially the start of the output range.
    table_start: Option<Vec<u8>>,
    /// Numbers of all files created.
    created: Vec<u64>,
    finished: Vec<(usize, Arc<TableFile>)>,
    /// Bytes of keys and values since `wrote` was last called.
    unreported_bytes: u64,
    on_progress: &'a mut dyn FnMut(u64),
}

impl Builder<'_> {
    fn build(&mut self, merge: &mut Merge, others: &mut OtherTables<'_>) -> Result<(), LsmError> {
        let mut last_user: Option<Vec<u8>> = None;
        match self.output.start {
            None => merge.first()?,
            Some(start) => merge.seek(&key::encode_seek(start, key::SEQUENCE_MAX))?,
        }

        while merge.valid() {
            let internal = merge.key();
            let user = key::user_key(internal);
            if self.output.end.is_some_and(|end| end <= user) {
                break;
            }

            // The merge yields a key's newest version first, and only that one counts. The key is
            // recorded before that version is judged, so that dropping it cannot expose an older one
            // (L2).
            if last_user.as_deref() == Some(user) {
                merge.step()?;
                continue;
            }
            let last_user = last_user.get_or_insert_default();
            last_user.clear();
            last_user.extend_from_slice(user);

            // Announce an input block before its first entry is added. If the block passes through
            // unchanged, the writer copies its compressed form.
            if let Some((_, writer)) = &mut self.open
                && let Some(block) = merge.level().and_then(LevelIter::entered_block)
            {
                writer.expect_block(block)?;
            }

            // An entry under a newer range tombstone or a newer table's version can always be dropped.
            // Deletes and filtered entries may still hide older versions, so `add_if_needed` decides
            // those.
            if !self.is_hidden(internal, others) {
                match merge.referring_table() {
                    Some(table) => self.add_reference(internal, &merge.value(), table, others)?,
                    None => self.add_if_needed(internal, Value::Inline(&merge.value()), others)?,
                }
            }
            merge.step()?;
        }

        // Each finished table has taken the range tombstones up to the next table's first key. The last
        // one takes the rest. It is written even without entries, because those tombstones may still
        // hide keys in other tables.
        let rest = self
            .output
            .kept
            .clip(self.table_start.as_deref(), self.output.end);
        if self.open.is_some() || !rest.is_empty() {
            let (number, writer) = self.take_or_create_writer()?;
            self.finish(number, writer, &rest)?;
        }
        Ok(())
    }

    fn is_hidden(&self, internal: &[u8], others: &mut OtherTables<'_>) -> bool {
        let (user, sequence) = (key::user_key(internal), key::sequence(internal));
        self.output.covering.covering_sequence(user, u64::MAX) > sequence
            || match others {
                OtherTables::Lookups(overlaps) => overlaps.is_hidden(user, sequence),
                OtherTables::NothingBelow(_) => false,
            }
    }

    /// Copies a reference of `table`, or stores its value again.
    fn add_reference(
        &mut self,
        internal: &[u8],
        encoded: &[u8],
        table: &TableFile,
        others: &mut OtherTables<'_>,
    ) -> Result<(), LsmError> {
        let (user, (reference, at)) = (key::user_key(internal), values::locate(table, encoded)?);
        if !self.moves_values(table, at)
            && self
                .output
                .filter
                .is_none_or(|it| reference.suffices_for(it, user))
        {
            return self.add_if_needed(
                internal,
                Value::Separate {
                    encoded,
                    reference,
                    table,
                    at,
                },
                others,
            );
        }
        self.moved_bytes += u64::from(reference.stored);
        match values::read(table, user, encoded, ReadPolicy::ReadOnce) {
            Ok(value) => self.add_if_needed(
                &key::encode(user, key::sequence(internal), Kind::Put),
                Value::Inline(&value),
                others,
            ),
            Err(_)
                if table
                    .damage
                    .abandoned_gaps()
                    .is_some_and(|all| all.iter().any(|it| it.keys.contains(user))) =>
            {
                Ok(())
            }
            Err(error) => Err(error),
        }
    }

    /// Returns whether the values that `table` has in its value file `at` go to a new file.
    fn moves_values(&mut self, table: &TableFile, at: usize) -> bool {
        let file = &table.values[at];
        if file.damage.gaps().is_some() {
            return true;
        }
        if self.moved_bytes >= self.output.moved_bytes_max {
            return false;
        }

        // A compaction's estimate includes the values of collected files. Other moves free nothing until
        // all users of the file have made them, so they take only space that nothing else needs.
        file.is_collected.load(Ordering::Relaxed)
            || table.has_scattered_values(at, &self.inner.options)
                && *self
                    .has_room
                    .get_or_insert_with(|| space::is_ample(self.inner))
    }

    fn add_if_needed(
        &mut self,
        internal: &[u8],
        value: Value<'_>,
        others: &mut OtherTables<'_>,
    ) -> Result<(), LsmError> {
        let (user, (sequence, kind)) = (
            key::user_key(internal),
            key::split_trailer(internal).unwrap_or((0, 0)),
        );
        let header = match value {
            Value::Inline(value) => value,
            Value::Separate { reference, .. } => reference.header,
        };
        let is_delete = kind == Kind::Delete as u8;
        let rejecting = self
            .output
            .filter
            .filter(|it| !is_delete && it.drops(user, header));
        match others {
            _ if !is_delete && rejecting.is_none() => return self.add(internal, value),
            _ if planted(Mutant::TombstoneDroppedEarly) => {}
            OtherTables::NothingBelow(nothing_below) => {
                if !nothing_below(user) {
                    return self.add(internal, value);
                }
            }
            OtherTables::Lookups(overlaps) => {
                if overlaps.has_older(user) {
                    self.add(
                        &key::encode(user, sequence, Kind::Delete),
                        Value::Inline(&[]),
                    )?;
                }
            }
        }
        self.dropped = self.dropped.max(sequence);
        if let Some(filter) = rejecting {
            filter.on_dropped(user);
        }
        Ok(())
    }

    fn add(&mut self, internal: &[u8], value: Value<'_>) -> Result<(), LsmError> {
        let used_bytes = if planted(Mutant::ValuesNotWeighed) {
            0
        } else {
            self.values.used_bytes()
        };
        let mut full = |writer: &TableWriter| {
            self.cut.is_due(
                self.output.alignment,
                writer.size() + used_bytes,
                self.output.bytes_max,
                key::user_key(writer.last_key()),
                key::user_key(internal),
            )
        };
        if let Some((number, writer)) = self.open.take_if(|(_, writer)| full(writer)) {
            let user = key::user_key(internal).to_vec();
            let tombstones = self
                .output
                .kept
                .clip(self.table_start.as_deref(), Some(&user));
            self.finish(number, writer, &tombstones)?;
            self.table_start = Some(user);
            self.cut = Cut::default();
            self.has_room = None;
        }
        if self.open.is_none() {
            self.open = Some(self.take_or_create_writer()?);
        }
        let (_, writer) = self.open.as_mut().expect("it was opened above");
        let (value, stored) = match value {
            Value::Inline(value) => (
                value,
                self.values
                    .maybe_store(internal, value, &mut self.created)?,
            ),
            Value::Separate {
                encoded,
                reference,
                table,
                at,
            } => {
                self.values.on_copied(table, at, &reference);
                (encoded, None)
            }
        };
        match stored {
            Some(reference) => writer.add(
                &key::encode(
                    key::user_key(internal),
                    key::sequence(internal),
                    Kind::Reference,
                ),
                &reference,
            )?,
            None => writer.add(internal, value)?,
        }

        self.unreported_bytes += (internal.len() + value.len()) as u64;
        if self.unreported_bytes >= REPORT_INTERVAL_BYTES {
            (self.on_progress)(std::mem::take(&mut self.unreported_bytes));
        }
        Ok(())
    }

    /// Takes the open table, or creates a new one.
    fn take_or_create_writer(&mut self) -> Result<(u64, TableWriter), LsmError> {
        if let Some(open) = self.open.take() {
            return Ok(open);
        }
        let number = self.inner.new_file_number();
        let context = &self.inner.context;
        let path = table_path(&context.dir, number);
        let mut writer = TableWriter::create(&context.env, &path, self.output.settings, false)?;
        writer.raise_largest_sequence(self.output.largest_sequence_min);
        self.created.push(number);
        Ok((number, writer))
    }

    fn finish(
        &mut self,
        number: u64,
        writer: TableWriter,
        tombstones: &Fragments,
    ) -> Result<(), LsmError> {
        let summary = writer.finish(tombstones)?;
        let (uses, values) = self.values.finish_table()?;
        let meta = FileMeta {
            values: uses.into(),
            ..FileMeta::new(number, &summary)
        };
        let file = TableFile::with_values(meta, values, &self.inner.context);
        self.finished.push((self.output.level, file));
        Ok(())
    }
}
