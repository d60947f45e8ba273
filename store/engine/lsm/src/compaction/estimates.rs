//! The estimates for choosing a compaction that need to read tables. The choice itself does no I/O.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::neighbours::small_runs;
use super::targets::small_bytes_max;
use crate::range::KeyRange;
use crate::table::{ReadPolicy, TableIter};
use crate::version::{TableFile, Version};
use crate::{LsmError, LsmOptions, extent, key, reclaim};

/// Range tombstones are compacted early if that writes at most `1 / FREED_DIVISOR` of the bytes that
/// it frees. Otherwise they leave [garbage](crate::garbage), whose removal touches no other table.
const FREED_DIVISOR: u64 = 4;

/// Stores the missing estimates in a version and its tables. A compaction reports any read error.
pub(crate) fn prepare(version: &Version, options: &LsmOptions) {
    if version.append_cost.get().is_some() {
        return;
    }
    let deleting = version.summaries().iter().flat_map(|it| it.deleting.iter());
    for file in deleting.filter(|it| it.frees_enough.get().is_none()) {
        let is_enough = frees_enough(version, file, options).unwrap_or(true);
        file.frees_enough.get_or_init(|| is_enough);
    }
    if let Some(last) = version.summaries().last() {
        last.small_runs
            .get_or_init(|| small_runs(&last.files, options));
    }
    let cost = append_cost(version, options);
    version.append_cost.get_or_init(|| cost);
}

fn frees_enough(
    version: &Version,
    file: &TableFile,
    options: &LsmOptions,
) -> Result<bool, LsmError> {
    // A forced flush may hold nothing but a few deletes, such as those of a moved region's state.
    if file.meta().has_mostly_deletes()
        && reclaim::freed_by_deletes(version, file.meta().deletes)
            > reclaim::negligible_bytes(version, options)
    {
        return Ok(true);
    }

    // A compaction frees large values too, but writes only their references.
    let (mut freed, mut unwritten, mut touched) = (0, 0, BTreeMap::new());
    for range in file.table()?.tombstones().iter() {
        for (_, other) in version.files_in(&range.start, &range.end) {
            let meta = other.meta();
            touched.insert(meta.number, meta.size);
            if meta.smallest_sequence < file.meta().largest_sequence {
                let inside = extent::size_inside(other, &range.start, &range.end);
                freed += inside;
                unwritten += (inside as f64 * meta.size as f64 / other.weight() as f64) as u64;
            }
        }
    }
    if let Some((level, file)) = version.locate(file.meta()) {
        // A table of level 0 takes the other tables of that level along.
        let upper = if level == 0 {
            version.level(0)
        } else {
            std::slice::from_ref(file)
        };
        let size = |it: &TableFile| (it.meta().number, it.meta().size);
        touched.extend(upper.iter().map(|it| size(it)));
        if let Some(next) =
            (level + 1..version.level_count()).find(|it| !version.level(*it).is_empty())
        {
            let lower = touched_by(upper, version, next, u64::MAX)?;
            touched.extend(lower.into_values().map(size));
        }
    }
    let written = touched.values().sum::<u64>().saturating_sub(unwritten);
    Ok(written <= small_bytes_max(options).max(freed / FREED_DIVISOR))
}

/// See [`Version::append_cost`].
fn append_cost(version: &Version, options: &LsmOptions) -> Option<u64> {
    let (last, newest) = (version.level_count() - 1, &version.summaries()[0]);
    let hull = KeyRange::hull_of(newest.files.iter().map(|it| &it.meta().range))?;
    if newest.bytes < options.memtable_bytes_max / 2
        || !newest.deleting.is_empty()
        || (1..last).any(|it| version.overlaps(it, &hull))
    {
        return None;
    }
    let cost = touched_by(version.level(0), version, last, newest.bytes)
        .ok()?
        .values()
        .map(|it| it.weight())
        .sum();
    (cost <= newest.bytes).then_some(cost)
}

/// Returns the tables of a sorted level into whose range a key of `upper` falls, by number. Stops once
/// they exceed `bytes_max`.
fn touched_by<'a>(
    upper: &[Arc<TableFile>],
    version: &'a Version,
    level: usize,
    bytes_max: u64,
) -> Result<BTreeMap<u64, &'a TableFile>, LsmError> {
    let (mut touched, mut bytes) = (BTreeMap::new(), 0);
    for file in upper {
        let mut keys = TableIter::new(file.table()?, ReadPolicy::ReadOnce);
        let mut rest = version.overlapping(level, &file.meta().range);
        while let [next, later @ ..] = rest
            && bytes <= bytes_max
        {
            let meta = next.meta();
            keys.seek(&key::encode_seek(&meta.range.start, key::SEQUENCE_MAX))?;
            if !keys.valid() {
                break;
            }
            let user = key::user_key(keys.key());
            if meta.range.contains(user) && touched.insert(meta.number, &**next).is_none() {
                bytes += next.weight();
            }
            rest = &later[later.partition_point(|it| it.meta().range.ends_before(user))..];
        }
    }
    Ok(touched)
}
