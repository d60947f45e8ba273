//! Compares what a watch delivered with the applied writes.
//!
//! The changes of each key must be consecutive writes of that key. The first of them is not known
//! exactly, because writes may be in progress while the watch opens. So every possible *start* is tried.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::journal::{Family, Span};

use super::applied::{AppliedWrite, AppliedWrites, Content, Effect};

/// The keys and options of a watch.
#[derive(Clone, Debug)]
pub(super) struct Scope {
    pub(super) family: Family,
    pub(super) span: Span,
    pub(super) with_values: bool,
    pub(super) keys_only: bool,
    /// The interval of resolved timestamps or of `current_at`, if they are requested.
    pub(super) confirm_every: Option<Duration>,
}

/// The batches of one watch, over all processes that resumed it.
#[derive(Clone, Debug)]
pub(super) struct Transcript {
    pub(super) scope: Scope,
    /// The time at which the watch was requested.
    pub(super) requested: Duration,
    /// The number of applied entries when the watch was open.
    pub(super) entries: usize,
    pub(super) batches: Vec<Delivery>,
}

/// A batch, and the state of the run when it arrived.
#[derive(Clone, Debug, Default)]
pub(super) struct Delivery {
    pub(super) changes: Vec<Change>,
    pub(super) resolved: Option<u64>,
    pub(super) current_at: Option<Duration>,
    /// Whether more current values follow.
    pub(super) is_listing: bool,
    /// The highest expiry that a store may regard as passed.
    pub(super) time_ms_max: u64,
}

/// A delivered change or current value.
#[derive(Clone, Debug)]
pub(super) struct Change {
    pub(super) key: Bytes,
    /// The end of a deleted range.
    pub(super) end: Option<Bytes>,
    pub(super) effect: Effect,
    pub(super) is_listed: bool,
}

/// A change with the number of its batch.
type ReceivedChange<'a> = (usize, &'a Change);

/// The highest resolved timestamp and the latest `current_at` so far.
#[derive(Clone, Copy, Debug, Default)]
struct Watermarks {
    resolved: Option<u64>,
    current_at: Option<Duration>,
}

/// The state of one comparison.
struct Comparison<'a> {
    transcript: &'a Transcript,
    applied: &'a AppliedWrites,
    /// The claims before each batch, and after the last.
    watermarks: Vec<Watermarks>,
    /// The batch of each entry. An undelivered entry has the number of the next batch.
    batches: BTreeMap<usize, usize>,
}

impl Transcript {
    /// Checks W1, W2, W3 and W5. Describes a write that is not delivered yet, if there is one.
    pub(super) fn check(&self, applied: &AppliedWrites) -> Result<Option<String>, String> {
        let Scope { family, span, .. } = &self.scope;
        let changes = self.batches.iter().flat_map(|it| &it.changes);
        let bounds = changes.flat_map(|it| [&it.key].into_iter().chain(&it.end));
        let keys = BTreeSet::from_iter(
            applied
                .keys(*family)
                .chain(bounds)
                .chain([&span.start, &span.end]),
        );
        let mut received = BTreeMap::from_iter(keys.into_iter().map(|key| (key, Vec::new())));
        for (number, batch) in self.batches.iter().enumerate() {
            for change in &batch.changes {
                let affected = received
                    .range_mut::<&Bytes, _>(&change.key..)
                    .take_while(|(key, _)| change.reaches(key));
                affected.for_each(|(_, changes)| changes.push((number, change)));
            }
        }
        let mut comparison = Comparison {
            transcript: self,
            applied,
            watermarks: self.watermarks(),
            batches: BTreeMap::new(),
        };
        let is_listing = self.scope.with_values && self.listing_end().is_none();
        let mut missing = is_listing.then(|| "current values".to_owned());
        for (key, received) in received {
            let next = match (span.contains(key), received.first()) {
                (false, Some(change)) => Err(format!("W1: {change:?} is outside the range")),
                (false, None) => continue,

                (true, _) => comparison.check_key(key, &received),
            };
            let shown = || {
                format!(
                    "for {:?} in {:?} from {:?}",
                    key.slice(..key.len().min(64)),
                    self.scope,
                    self.requested
                )
            };
            let next = next.map_err(|violation| format!("{violation}, {}", shown()))?;
            missing = missing.or_else(|| Some(format!("{:?} {}", next?, shown())));
        }
        Ok(missing)
    }

    /// Describes the last resolved timestamp, if the watch requests them and has not reached `timestamp`.
    pub(super) fn unresolved(&self, timestamp: u64) -> Option<String> {
        self.scope
            .confirm_every
            .filter(|_| self.scope.family == Family::Transactional)?;
        let last = self
            .batches
            .iter()
            .rev()
            .find_map(|it| it.resolved)
            .unwrap_or_default();
        (last < timestamp).then(|| format!("the resolved timestamp {timestamp}, and has {last}"))
    }

    /// Returns the number of the batch that completed the listing, if any has.
    fn listing_end(&self) -> Option<usize> {
        self.batches.iter().position(|it| !it.is_listing)
    }

    fn watermarks(&self) -> Vec<Watermarks> {
        let after = self
            .batches
            .iter()
            .scan(Watermarks::default(), |claims, batch| {
                claims.resolved = claims.resolved.max(batch.resolved);
                claims.current_at = claims.current_at.max(batch.current_at);
                Some(*claims)
            });
        [Watermarks::default()].into_iter().chain(after).collect()
    }
}

impl Change {
    /// Returns whether the change affects a key that is not below its own.
    fn reaches(&self, key: &Bytes) -> bool {
        self.end
            .as_ref()
            .map_or(self.key == key, |end| end.is_empty() || key < end)
    }
}

impl<'a> Comparison<'a> {
    /// Checks the changes of one key, and returns its first undelivered write.
    fn check_key(
        &mut self,
        key: &[u8],
        received: &[ReceivedChange<'_>],
    ) -> Result<Option<&'a AppliedWrite>, String> {
        let (transcript, applied) = (self.transcript, self.applied);
        let writes = applied.writes(transcript.scope.family, key);
        let (all, mut received) = (received, received.to_vec());
        received.retain(|(_, change)| !change.is_listed);
        let answered = writes
            .iter()
            .rposition(|it| applied.is_answered(it, transcript.requested));
        let starts = answered.map_or(0, |at| at + 1)
            ..=writes.partition_point(|it| it.entry < transcript.entries);
        let matched = |start: &usize| {
            let pairs = writes[*start..].iter().zip(&received);
            pairs
                .take_while(|(write, (_, change))| self.is_same(write, change))
                .count()
        };
        let best = starts
            .clone()
            .max_by_key(matched)
            .expect("answered writes were applied");
        let count = matched(&best);
        if let Some(change) = received.get(count) {
            return Err(format!(
                "W2: change {count} is {change:?} instead of {:?}",
                writes.get(best + count)
            ));
        }
        let mut starts =
            starts.filter(|it| matched(it) == count && self.is_listed_correctly(&writes, *it, all));
        // The last start needs the fewest further changes.
        let Some(start) = starts.next_back() else {
            let listed = Vec::from_iter(all.iter().filter(|(_, change)| change.is_listed));
            return Err(format!(
                "W1: the listing {listed:?} is not the key's value at that point"
            ));
        };
        let is_certain = starts.next().is_none();
        for (at, write) in writes[start..].iter().enumerate() {
            let batch = received
                .get(at)
                .map_or(transcript.batches.len(), |(batch, _)| *batch);
            self.check_watermarks(write, batch)?;
            if is_certain && *self.batches.entry(write.entry).or_insert(batch) != batch {
                let other = self.batches[&write.entry];
                return Err(format!(
                    "W2: the entry of {write:?} is divided between the batches {other} and {batch}"
                ));
            }
        }
        let listed = all.iter().find(|(_, change)| change.is_listed);
        let first_resolved = self.watermarks.iter().find_map(|it| it.resolved);
        if let Some(((_, listed), resolved)) = listed.zip(first_resolved)
            && listed.effect.commit > Some(resolved)
        {
            return Err(format!(
                "W5: {listed:?} hides the state at the resolved timestamp {resolved}"
            ));
        }
        Ok(writes.get(start + count).copied())
    }

    /// Returns whether a key is listed once with its value at that point of the feed, or has no value to list.
    /// Its changes must be the writes from `start` on.
    fn is_listed_correctly(
        &self,
        writes: &[&AppliedWrite],
        start: usize,
        received: &[ReceivedChange<'_>],
    ) -> bool {
        let Transcript { scope, batches, .. } = self.transcript;
        let after = |count: usize| writes[..start + count].last();
        let mut listed = received.iter().enumerate().filter(|(_, it)| it.1.is_listed);
        if let Some((count, (_, value))) = listed.next() {
            return scope.with_values
                && listed.next().is_none()
                && after(count).is_some_and(|it| self.is_same(it, value));
        }
        let Some(end) = self.transcript.listing_end().filter(|_| scope.with_values) else {
            return true;
        };
        let is_absent = |it: &Effect| {
            matches!(it.content, Content::Deleted | Content::RangeDeleted)
                || it
                    .expires_at_ms
                    .is_some_and(|at| at <= batches[end].time_ms_max)
        };
        let count_max = received.partition_point(|(batch, _)| *batch <= end);
        (0..=count_max).any(|count| after(count).is_none_or(|it| is_absent(&it.effect)))
    }

    fn is_same(&self, write: &AppliedWrite, change: &Change) -> bool {
        match write.effect.content {
            Content::Value(_) if self.transcript.scope.keys_only => {
                change.effect
                    == Effect {
                        content: Content::Value(Bytes::new()),
                        ..write.effect
                    }
            }
            _ => change.effect == write.effect,
        }
    }

    /// Checks that no claim before a batch covers one of its writes.
    fn check_watermarks(&self, write: &AppliedWrite, batch: usize) -> Result<(), String> {
        let Watermarks {
            resolved,
            current_at,
        } = self.watermarks[batch];
        if let Some((commit, resolved)) = write.effect.commit.zip(resolved)
            && commit <= resolved
            && !write.is_relocked
        {
            return Err(format!(
                "W5: {write:?} follows the resolved timestamp {resolved}"
            ));
        }
        match current_at.filter(|at| self.applied.is_acknowledged(write, *at)) {
            Some(at) => Err(format!(
                "W1: {write:?} was acknowledged and undelivered at the confirmed time {at:?}"
            )),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests;
