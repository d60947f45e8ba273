//! Tracks damaged tables from the first failed read until they are rewritten.
//!
//! 1. Any read that meets damage makes its table a *suspect*.
//! 2. [`Lsm::examine`] reads all of a suspect, and records its *gaps*: the unreadable key ranges.
//! 3. A read that needs a gap keeps failing. An iterator passes over a gap that is outside its
//!    bounds or under a newer range delete, so a dropped or replaced range is readable at once.
//! 4. The caller *abandons* the gaps once it needs none of their keys. A compaction then rewrites
//!    the table without them. Older versions of those keys may reappear.
//!
//! Only compactions know of step 4, so an older snapshot never misses a key without an error. None
//! of this state is stored.
//!
//! A damaged [value file](crate::values) damages the tables that refer to it. Each lost value is a
//! gap of one key, which any newer version of that key makes unnecessary. Rewriting the tables moves
//! the other values out of the file.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tinykv_sync::Mutex;

use crate::iter::Source;
use crate::range::KeyRange;
use crate::snapshot::in_bounds;
use crate::table::{Findings, Gap, ReadPolicy, Table, TableIter};
use crate::tombstone::Fragments;
use crate::version::TableFile;
use crate::{Lsm, LsmError, Snapshot, values};

/// Interval between examinations of a damaged table whose reads keep failing.
const EXAMINE_INTERVAL_MIN: Duration = Duration::from_secs(5);
/// Interval between examinations of any other damaged table. A disk's errors may pass.
const EXAMINE_INTERVAL_MAX: Duration = Duration::from_mins(5);

/// The offset of a gap that is a lost value. No block has it, so iterators skip none.
const LOST_VALUE: Option<u64> = Some(u64::MAX);

/// A table with confirmed damage, as of one examination. It keeps the file on disk.
#[derive(Clone, Debug)]
pub struct DamagedTable {
    file: Arc<TableFile>,
    damage: Damage,
}

#[derive(Clone, Debug)]
struct Damage {
    /// The first error in the file.
    error: LsmError,
    gaps: Arc<[Gap]>,
    examined_at: Duration,
    stage: Stage,
}

/// The treatment of a damaged table by compactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Compactions may take the table, because not all of them read its gaps.
    Examined,
    /// A compaction has failed, and no other takes the table.
    Blocking,
    /// The table is due to be rewritten without its gaps.
    Abandoned,
}

/// The known damage of a table. Readers of a table that was never damaged take no lock.
#[derive(Debug, Default)]
pub(crate) struct DamageCell(OnceLock<Mutex<Option<Damage>>>);

/// The offsets of the gaps that an iterator passes over, by table number.
#[derive(Clone, Debug, Default)]
pub(crate) struct SkippedGaps(BTreeMap<u64, Vec<Option<u64>>>);

impl Lsm {
    /// Returns whether a read has met damage since the last [`Lsm::examine`].
    pub fn has_suspects(&self) -> bool {
        !self.inner.context.cache.suspects.lock().is_empty()
    }

    /// Makes suspects of the tables with these numbers, such as those that were damaged before a
    /// restart.
    pub fn suspect(&self, numbers: &BTreeSet<u64>) {
        self.inner.context.cache.suspects.lock().extend(numbers);
    }

    /// Reads the tables in which reads have met damage, and returns all damaged tables.
    ///
    /// # Errors
    /// Fails if a read fails for another reason than damage. The suspects then remain.
    pub fn examine(&self) -> Result<Vec<DamagedTable>, LsmError> {
        let context = &self.inner.context;
        let mut suspects = context.cache.suspects.lock().clone();
        if suspects.is_empty() && !context.cache.was_damaged() {
            return Ok(Vec::new());
        }
        let version = self.inner.state().version.clone();
        let mut damaged = Vec::new();
        let mut examined = BTreeSet::new();
        for file in version.all_files() {
            let is_suspect = suspects.contains(&file.meta().number);
            let interval = if is_suspect {
                EXAMINE_INTERVAL_MIN
            } else {
                EXAMINE_INTERVAL_MAX
            };
            let is_old = |known: Damage| known.examined_at + interval <= context.env.now();
            let has_news = |it: &Arc<TableFile>| {
                examined.contains(&it.meta().number)
                    || it.damage.get().is_some() && file.damage.get().is_none()
            };
            if file.damage.get().map_or(is_suspect, is_old) || file.values.iter().any(has_news) {
                examined.insert(file.meta().number);
                self.examine_table(file)?;
                suspects.insert(file.meta().number);
            }
            damaged.extend(
                file.damage
                    .get()
                    .filter(|_| version.locate(file.meta()).is_some())
                    .map(|damage| DamagedTable {
                        file: Arc::clone(file),
                        damage,
                    }),
            );
        }
        context
            .cache
            .suspects
            .lock()
            .retain(|it| !suspects.contains(it));
        Ok(damaged)
    }

    /// Lets compactions drop a table's unreadable parts, unless further parts have failed since
    /// `table` was returned. Any key that the table [lacks](Snapshot::lacks_range) may then
    /// disappear or return to an older value.
    pub fn abandon(&self, table: &DamagedTable) {
        table.file.damage.update(|known| {
            if known.gaps == table.damage.gaps {
                known.stage = Stage::Abandoned;
            }
        });
        self.inner.context.changes.note();
    }

    /// Reads a whole table, and records its damage.
    pub(crate) fn examine_table(&self, file: &TableFile) -> Result<(), LsmError> {
        let mut findings = Findings::default();
        if let Some(table) = reopen(file, &mut findings)? {
            for partition in 0..table.partition_count() {
                table.check_partition(partition, &mut findings)?;
            }
            add_lost_values(file, table, &mut findings)?;
        }
        if findings.error.is_some() {
            self.inner.context.cache.on_damage();
        }
        file.damage.set(findings, self.inner.context.env.now());
        self.inner.context.changes.note();
        Ok(())
    }
}

impl DamagedTable {
    /// Returns the number of the damaged file, which may hold large values of several tables.
    pub fn number(&self) -> u64 {
        let damaged = self.file.values.iter().find(|it| it.damage.get().is_some());
        damaged.unwrap_or(&self.file).meta().number
    }

    /// Returns the first error in the file.
    pub fn error(&self) -> &LsmError {
        &self.damage.error
    }

    /// Returns whether the table only waits to be rewritten.
    pub fn is_abandoned(&self) -> bool {
        self.damage.stage == Stage::Abandoned
    }
}

impl Snapshot {
    /// Returns whether the unreadable parts of `table` may hold current data of `lower..upper`. An
    /// empty `upper` means no upper bound. May open tables.
    pub fn lacks_range(&self, table: &DamagedTable, lower: &[u8], upper: &[u8]) -> bool {
        let gaps = || table.damage.gaps.iter();
        let is_replaced = |gap: &Gap| {
            gap.offset == LOST_VALUE && self.lookup(&gap.keys.start, ReadPolicy::FileOnly).is_ok()
        };
        in_bounds(&table.file.meta().range, lower, upper)
            && gaps().any(|gap| in_bounds(&gap.keys, lower, upper))
            && self.state.version.locate(table.file.meta()).is_some()
            && gaps()
                .filter(|gap| in_bounds(&gap.keys, lower, upper) && !is_replaced(gap))
                .any(self.gap_filter(&table.file, lower, upper))
    }

    /// Like [`Snapshot::lacks_range`] for one key, but also `false` if a newer version is readable.
    pub fn lacks_key(&self, table: &DamagedTable, key: &[u8]) -> bool {
        table.damage.gaps.iter().any(|gap| gap.keys.contains(key))
            && self.lookup(key, ReadPolicy::FileOnly).is_err()
    }

    /// Returns a test for whether a gap of `file` can affect a read of `lower..upper`.
    pub(crate) fn gap_filter(
        &self,
        file: &TableFile,
        lower: &[u8],
        upper: &[u8],
    ) -> impl Fn(&Gap) -> bool {
        let files = self
            .state
            .version
            .files_in(lower, upper)
            .map(|(_, file)| file);
        // Leaving out the deletes of an unreadable table can only make more gaps count.
        let parts: Vec<_> = files
            .filter(|it| it.meta().range_tombstones > 0)
            .filter_map(|it| Some(Arc::clone(it.table().ok()?.tombstones())))
            .chain(self.state.memtables().map(|it| it.fragments()))
            .collect();
        let deletes = Fragments::merge(parts.iter().map(Arc::as_ref), self.sequence().0);
        move |gap| {
            if !in_bounds(&gap.keys, lower, upper) {
                return false;
            }
            let mut keys = gap.keys.clone();
            keys.start = keys.start.max(Bytes::copy_from_slice(lower));
            if !upper.is_empty() && !keys.ends_before(upper) {
                (keys.end, keys.end_excluded) = (Bytes::copy_from_slice(upper), true);
            }
            !deletes.covers_all(&keys, file.meta().largest_sequence)
        }
    }
}

impl DamageCell {
    pub(crate) fn gaps(&self) -> Option<Arc<[Gap]>> {
        Some(self.get()?.gaps)
    }

    pub(crate) fn abandoned_gaps(&self) -> Option<Arc<[Gap]>> {
        Some(self.get().filter(|it| it.stage == Stage::Abandoned)?.gaps)
    }

    pub(crate) fn blocks_compactions(&self) -> bool {
        self.get().is_some_and(|it| it.stage == Stage::Blocking)
    }

    pub(crate) fn on_failed_compaction(&self) {
        self.update(|known| {
            if known.stage == Stage::Examined {
                known.stage = Stage::Blocking;
            }
        });
    }

    fn get(&self) -> Option<Damage> {
        self.0.get()?.lock().clone()
    }

    fn update(&self, change: impl FnOnce(&mut Damage)) {
        if let Some(cell) = self.0.get()
            && let Some(known) = cell.lock().as_mut()
        {
            change(known);
        }
    }

    /// Records an examination. The stage starts again if the gaps have changed.
    fn set(&self, findings: Findings, now: Duration) {
        let mut known = self.0.get_or_init(Mutex::default).lock();
        let same = known.take().filter(|it| *it.gaps == *findings.gaps);
        *known = findings.error.map(|error| Damage {
            error,
            gaps: findings.gaps.into(),
            examined_at: now,
            stage: same.map_or(Stage::Examined, |it| it.stage),
        });
    }
}

impl SkippedGaps {
    pub(crate) fn add<'a>(&mut self, file: &TableFile, gaps: impl Iterator<Item = &'a Gap>) {
        self.0
            .insert(file.meta().number, gaps.map(|it| it.offset).collect());
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns whether the whole table is skipped.
    pub(crate) fn has_table(&self, file: &TableFile) -> bool {
        self.0
            .get(&file.meta().number)
            .is_some_and(|it| *it == [None])
    }

    pub(crate) fn blocks_of(&self, file: &TableFile) -> Box<[u64]> {
        let offsets = self.0.get(&file.meta().number);
        offsets.map_or_else(Box::default, |it| it.iter().flatten().copied().collect())
    }

    pub(crate) fn apply_to(&self, sources: &mut [Source]) {
        if !self.is_empty() {
            sources.iter_mut().for_each(|it| it.skip(self));
        }
    }
}

/// Adds the known damage of a table's value files to its own.
fn add_lost_values(
    file: &TableFile,
    table: Arc<Table>,
    findings: &mut Findings,
) -> Result<(), LsmError> {
    let Some(damage) = file.values.iter().find_map(|it| it.damage.get()) else {
        return Ok(());
    };
    findings.error.get_or_insert(damage.error);
    let entries = TableIter::new(table, ReadPolicy::ReadOnce)
        .skipping(findings.gaps.iter().filter_map(|it| it.offset).collect());
    values::for_each_reference(file, entries, &[], &[], &mut |user, _, values| {
        if values.damage.gaps().is_some_and(|all| {
            all.iter()
                .any(|it| it.offset.is_none() || it.keys.contains(user))
        }) {
            let keys =
                KeyRange::half_open(Bytes::copy_from_slice(user), [user, &[0]].concat().into());
            findings.gaps.push(Gap {
                offset: LOST_VALUE,
                keys,
            });
        }
        Ok(())
    })
}

/// Opens a table from its file. If its metadata is damaged, a copy in memory still leads to all
/// blocks. Without one, the whole table is a gap.
pub(crate) fn reopen(
    file: &TableFile,
    findings: &mut Findings,
) -> Result<Option<Arc<Table>>, LsmError> {
    let table = findings
        .record(file.open())?
        .or_else(|| file.table_if_open().cloned());
    if table.is_none() {
        findings.gaps.push(Gap {
            offset: None,
            keys: file.meta().range.clone(),
        });
    }
    Ok(table)
}
