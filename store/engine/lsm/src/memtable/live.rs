//! Estimates the live and the obsolete parts of a memtable.

use bytes::Bytes;

use super::spans::ENTRY_OVERHEAD_BYTES;
use super::{Memtable, SAMPLE_INTERVAL_BYTES};
use crate::key::{self, Kind};
use crate::skiplist::Entry;
use crate::{CompactionFilter, Contents, DeadlineState, DueGarbage, DueSpan};

/// Maximum number of entries counted exactly before switching to an estimate.
const EXACT_COUNT_MAX: usize = 512;
/// Maximum number of samples in one estimate.
const SAMPLES_MAX: usize = 64;

impl Memtable {
    /// Returns the size of the entry that replaces an older version of a key, which is 0 for a delete.
    pub(crate) fn replacement_bytes(&self, user: &[u8], sequence: u64) -> Option<usize> {
        let covering = self.covering_sequence(user, u64::MAX);
        let entry = self.list.get(user, key::SEQUENCE_MAX);
        match entry.filter(|it| key::sequence(it.key()) > sequence.max(covering)) {
            Some(entry) if is_put(entry) => Some(user.len() + entry.value_bytes()),
            Some(_) => Some(0),
            None => (covering > sequence).then_some(0),
        }
    }

    /// See [`Lsm::live_in_memory`](crate::Lsm::live_in_memory).
    pub(crate) fn live_between(
        &self,
        start: &[u8],
        end: &[u8],
        filter: Option<&dyn CompactionFilter>,
    ) -> Contents {
        let is_inside = |key: &[u8]| key >= start && (end.is_empty() || key < end);
        let is_unexpired =
            |entry: &Entry<'_>| filter.is_none_or(|it| passed_deadline(*entry, it).is_none());
        let size =
            |entry: Entry<'_>| (key::user_key(entry.key()).len() + entry.value_bytes()) as u64;

        let first = self.list.seek(&key::encode_seek(start, key::SEQUENCE_MAX));
        let mut entries = std::iter::successors(first, |it| Entry::next(*it))
            .take_while(|it| is_inside(key::user_key(it.key())));
        let counted = entries
            .by_ref()
            .take(EXACT_COUNT_MAX)
            .filter(|it| self.is_current(*it) && is_unexpired(it));
        let mut live: Contents = counted
            .map(|it| Contents {
                bytes: size(it),
                entries: 1,
            })
            .sum();
        if let Some(next) = entries.next() {
            let (sampled, weight) =
                self.current_samples(|it| it >= key::user_key(next.key()) && is_inside(it));
            for bytes in sampled.into_iter().filter(is_unexpired).map(size) {
                live.bytes += weight * bytes / (bytes + ENTRY_OVERHEAD_BYTES);
            }
            // Those samples are drawn by size, so they may miss any number of small entries.
            let counted = next
                .thinned()
                .take_while(|(it, _)| is_inside(key::user_key(it.key())))
                .filter(|(it, _)| self.is_current(*it) && is_unexpired(it));
            live.entries += counted.map(|(_, weight)| weight).sum::<u64>();
        }
        for table in self
            .tables()
            .iter()
            .filter(|it| is_inside(&it.range().start))
        {
            live.bytes += table.image.meta().size;
            live.entries += table.image.meta().entries;
        }
        live
    }

    /// Returns the sampled entries whose deadline has passed. They are worth a flush if they are the majority.
    pub(crate) fn due_garbage(&self, filter: &dyn CompactionFilter) -> DueGarbage {
        let (mut sampled, _) = self.current_samples(|_| true);
        sampled.sort_by_key(|it| key::user_key(it.key()));
        let key_at = |at: usize| {
            Bytes::copy_from_slice(key::user_key(sampled[at.min(sampled.len() - 1)].key()))
        };
        let spans = Vec::from_iter(sampled.iter().enumerate().filter_map(|(at, entry)| {
            let deadline = passed_deadline(*entry, filter)?;
            Some(DueSpan {
                key: key_at(at),
                deadline,
                bounds: [key_at(at.saturating_sub(1)), key_at(at + 1)],
            })
        }));
        DueGarbage {
            is_worth_removing: 2 * spans.len() > sampled.len(),
            spans,
        }
    }

    /// Returns some sampled values that were not replaced, and the memory that each one represents.
    fn current_samples(&self, is_wanted: impl Fn(&[u8]) -> bool) -> (Vec<Entry<'_>>, u64) {
        let samples = self.samples.lock();
        let wanted = Vec::from_iter(samples.iter().filter(|(key, _)| is_wanted(key)));
        let stride = wanted.len().div_ceil(SAMPLES_MAX).max(1);
        let chosen = Vec::from_iter(wanted.into_iter().step_by(stride).cloned());
        drop(samples);
        let entries = chosen.iter().filter_map(|(user, sequence)| {
            let newest = self.list.get(user, key::SEQUENCE_MAX)?;
            (key::sequence(newest.key()) == *sequence && self.is_current(newest)).then_some(newest)
        });
        (entries.collect(), stride as u64 * SAMPLE_INTERVAL_BYTES)
    }

    fn is_current(&self, entry: Entry<'_>) -> bool {
        is_put(entry)
            && self
                .replacement_bytes(key::user_key(entry.key()), key::sequence(entry.key()))
                .is_none()
    }
}

fn is_put(entry: Entry<'_>) -> bool {
    key::split_trailer(entry.key()).is_some_and(|(_, kind)| kind == Kind::Put as u8)
}

fn passed_deadline(entry: Entry<'_>, filter: &dyn CompactionFilter) -> Option<u64> {
    let user = key::user_key(entry.key());
    filter
        .deadline(user, &entry.value())
        .filter(|it| filter.deadline_state(user, *it) != DeadlineState::Future)
}
