//! The sampled entries of one table, and their states.

use std::ops::Range;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use tinykv_sync::Mutex;

use super::{DueSpan, Overlaps};
use crate::key::{self, Kind};
use crate::range::KeyRange;
use crate::snapshot::SuperVersion;
use crate::tree::Inner;
use crate::values::Reference;
use crate::version::TableFile;
use crate::{CompactionFilter, DeadlineState, LsmError};

/// Maximum number of samples of a table. A share of a fifth is then known to within 5 percentage points.
pub(super) const SAMPLES_MAX: u64 = 64;
/// Time after its sampling at which a table counts as old.
pub(crate) const OLD_AFTER: Duration = Duration::from_mins(2);
/// The cost of checking one sample, in bytes read: in memory, and in other tables.
const CHECK_COST: u64 = 256;
const LOOKUP_COST: u64 = 4 << 10;

/// The state of a sampled entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum State {
    Live,
    /// A delete that still hides something, or a value that a memtable replaces with a similar one.
    Waiting,
    /// A memtable deletes the value or replaces it with a much shorter one, so a flush frees space.
    Deleted,
    /// See [`DeadlineState::Due`].
    Due,
    /// A rewrite drops the entry. This state is final.
    Garbage,
}

/// A table's samples. It is empty until the survey, its only writer, reaches the table.
#[derive(Debug, Default)]
pub(crate) struct SampleCell(OnceLock<Samples>);

#[derive(Debug)]
struct Samples {
    /// The entries in key order. Each stands for the same number of bytes, so large ones repeat.
    entries: Vec<Sample>,
    drawn_at: Duration,
    /// A leaf lock.
    findings: Mutex<Findings>,
}

#[derive(Debug)]
struct Sample {
    key: Bytes,
    sequence: u64,
    /// `None` for a delete.
    value_bytes: Option<usize>,
    deadline: Option<u64>,
}

#[derive(Clone, Debug)]
struct Findings {
    /// The state of each entry.
    states: Vec<State>,
    /// The [`Overlaps::fingerprint`] of the tables in which the entries were looked up.
    overlaps: u64,
    is_old: bool,
}

impl State {
    /// The states other than `Live`.
    pub(super) const DEAD: [State; 4] =
        [State::Waiting, State::Deleted, State::Due, State::Garbage];
}

impl SampleCell {
    /// Returns the share of the table's bytes that is known to be in one of these states.
    pub(crate) fn share(&self, states: &[State]) -> f64 {
        self.0
            .get()
            .map_or(0.0, |it| share(&it.findings.lock().states, states))
    }

    pub(crate) fn is_old(&self) -> bool {
        self.0.get().is_some_and(|it| it.findings.lock().is_old)
    }

    /// Returns the live share of a range. A range without samples is judged by its two neighbours.
    pub(super) fn live_share(&self, range: &KeyRange) -> f64 {
        self.0.get().map_or(1.0, |it| {
            share(&it.findings.lock().states[it.around(range)], &[State::Live])
        })
    }

    /// Like [`SampleCell::live_share`], but leaves out the deletes.
    pub(super) fn live_share_of_values(&self, range: &KeyRange) -> f64 {
        self.0.get().map_or(1.0, |samples| {
            let findings = samples.findings.lock();
            let values = samples
                .around(range)
                .filter(|at| samples.entries[*at].value_bytes.is_some());
            share(
                &Vec::from_iter(values.map(|at| findings.states[at])),
                &[State::Live],
            )
        })
    }

    pub(super) fn due_spans(&self, table: &KeyRange) -> Vec<DueSpan> {
        let Some(samples) = self.0.get() else {
            return Vec::new();
        };
        let findings = samples.findings.lock();
        let due = samples
            .entries
            .iter()
            .enumerate()
            .filter(|(at, _)| findings.states[*at] == State::Due);
        due.filter_map(|(at, it)| {
            Some(DueSpan {
                key: it.key.clone(),
                deadline: it.deadline?,
                bounds: samples.bounds(at, table),
            })
        })
        .collect()
    }
}

/// Updates the states of a table's samples, which it draws at the first call. Returns the cost in bytes.
pub(super) fn update(
    inner: &Inner,
    tree: &SuperVersion,
    file: &Arc<TableFile>,
    now: Duration,
) -> Result<u64, LsmError> {
    let Some(mut overlaps) = Overlaps::new(&tree.version, file) else {
        return Ok(0);
    };
    let filter = inner.options.compaction_filter.as_deref();
    let (samples, bytes_read) = match file.samples.0.get() {
        Some(samples) => (samples, 0),
        None => {
            let (samples, bytes_read) = Samples::draw(file, filter, now)?;
            (file.samples.0.get_or_init(|| samples), bytes_read)
        }
    };
    let (mut findings, fingerprint) = (samples.findings.lock().clone(), overlaps.fingerprint());
    let has_new_overlaps = std::mem::replace(&mut findings.overlaps, fingerprint) != fingerprint;
    let mut resized = Vec::new();
    for (at, (sample, state)) in samples.entries.iter().zip(&mut findings.states).enumerate() {
        let new = if *state == State::Garbage
            || (has_new_overlaps && sample.is_unneeded(&mut overlaps))
        {
            State::Garbage
        } else {
            sample.state(tree, filter)
        };
        if (*state == State::Live) != (new == State::Live) {
            resized.push(samples.bounds(at, &file.meta().range));
        }
        *state = new;
    }
    findings.is_old = now >= samples.drawn_at + OLD_AFTER;
    *samples.findings.lock() = findings;
    resized
        .into_iter()
        .for_each(|it| inner.survey.on_resized(it));
    let cost = if has_new_overlaps {
        LOOKUP_COST
    } else {
        CHECK_COST
    };
    Ok(bytes_read + cost * samples.entries.len() as u64)
}

impl Samples {
    /// Returns the samples and the number of bytes read.
    fn draw(
        file: &TableFile,
        filter: Option<&dyn CompactionFilter>,
        now: Duration,
    ) -> Result<(Samples, u64), LsmError> {
        let (table, meta) = (file.table()?, file.meta());
        let count = SAMPLES_MAX.min(meta.entries.saturating_mul(4));
        // One offset in each of `count` equal parts. Fixed distances could match a pattern in the keys.
        let offsets = (0..count).map(|part| {
            let jitter =
                tinykv_env::Prng::new(meta.number << 8 | part).below(table.data_end().max(1));
            (part * table.data_end() + jitter) / count
        });
        let mut entries = Vec::new();
        let bytes_read = table.sample(offsets, |internal, value| {
            let (user, (sequence, kind)) = (
                key::user_key(internal),
                key::split_trailer(internal).unwrap_or_default(),
            );
            let reference = Reference::of(internal, value);
            let filter = filter
                .filter(|it| reference.is_none_or(|reference| reference.suffices_for(*it, user)));
            let value =
                (kind != Kind::Delete as u8).then(|| reference.map_or(value, |it| it.header));
            entries.push(Sample {
                key: Bytes::copy_from_slice(user),
                sequence,
                value_bytes: reference
                    .map(|it| it.len as usize)
                    .or(value.map(<[u8]>::len)),
                deadline: filter.and_then(|it| it.deadline(user, value?)),
            });
        })?;
        let findings = Mutex::new(Findings {
            states: vec![State::Live; entries.len()],
            overlaps: 0,
            is_old: false,
        });
        Ok((
            Samples {
                entries,
                drawn_at: now,
                findings,
            },
            bytes_read,
        ))
    }

    /// Returns the positions of a range's samples, or else of its two neighbours.
    fn around(&self, range: &KeyRange) -> Range<usize> {
        let from = self.entries.partition_point(|it| it.key < range.start);
        let to = self
            .entries
            .partition_point(|it| !range.ends_before(&it.key));
        if from < to {
            from..to
        } else {
            from.saturating_sub(1)..self.entries.len().min(from + 1)
        }
    }

    fn bounds(&self, at: usize, table: &KeyRange) -> [Bytes; 2] {
        let before = self.entries[..at].last().map_or(&table.start, |it| &it.key);
        let after = self.entries.get(at + 1).map_or(&table.end, |it| &it.key);
        [before.clone(), after.clone()]
    }
}

impl Sample {
    fn is_unneeded(&self, overlaps: &mut Overlaps<'_>) -> bool {
        overlaps.is_hidden(&self.key, self.sequence)
            || (self.value_bytes.is_none() && !overlaps.has_older(&self.key))
    }

    /// Returns the state of an entry that the other tables leave in force.
    fn state(&self, tree: &SuperVersion, filter: Option<&dyn CompactionFilter>) -> State {
        let Some(value_bytes) = self.value_bytes else {
            return State::Waiting;
        };
        match filter.and_then(|it| Some(it.deadline_state(&self.key, self.deadline?))) {
            Some(DeadlineState::Droppable) => State::Garbage,
            Some(DeadlineState::Due) => State::Due,
            Some(DeadlineState::Future) | None => {
                match tree
                    .memtables()
                    .find_map(|it| it.replacement_bytes(&self.key, self.sequence))
                {
                    None => State::Live,
                    Some(bytes) if 4 * bytes <= self.key.len() + value_bytes => State::Deleted,
                    Some(_) => State::Waiting,
                }
            }
        }
    }
}

fn share(all: &[State], wanted: &[State]) -> f64 {
    all.iter().filter(|it| wanted.contains(it)).count() as f64 / all.len().max(1) as f64
}
