//! Checks that replicas write the same records, and that stores keep them long enough (W4).

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};
use std::time::Duration;

use bytes::Bytes;
use tinykv_client::routing::Route;
use tinykv_command::journal::{Family, JournalId, Mark};
use tinykv_command::value::PlacementTime;
use tinykv_machine::{journal, probe};
use tinykv_proto::feed::{Cursor, ReadFeedResponse};
use tinykv_proto::pdpb::FeedSettings;
use tinykv_raft::{GroupId, LogIndex};
use tinykv_replica::{ObservedEntry, Region, Write};

/// The rate of the fastest simulated clock, rounded up.
const CLOCK_RATE_MAX: f64 = 1.2;

/// The records of a run, and the times at which watchers had read them. Records are named by engine key.
#[derive(Default)]
pub(super) struct Journals {
    /// The writes of each entry to journals.
    writes: BTreeMap<(GroupId, LogIndex), Vec<Write>>,
    /// The time and size of each record, except those of splits and merges.
    records: BTreeMap<Bytes, (Duration, u64)>,
    /// The latest time at which a watcher was up to date, by a record that it has reached since.
    current: BTreeMap<Bytes, Duration>,
    /// The highest version of each region.
    versions: BTreeMap<u64, u64>,
    /// The length of the longest region bound, by version. Hand-overs contain such bounds.
    bound_bytes: BTreeMap<u64, usize>,
    /// Times, each with the lead of a store's placement time over it in milliseconds.
    clocks: Vec<(Duration, u64)>,
    /// The highest placement time that a store has used, in milliseconds.
    pub(super) time_ms_max: u64,
}

/// A request that opens or follows a journal.
pub(super) struct Read<'a> {
    pub(super) family: Family,
    /// The cursor that is followed, if any.
    pub(super) cursor: Option<&'a Cursor>,
    pub(super) route: &'a Route,
    pub(super) sent: Duration,
}

impl Journals {
    /// Checks that an entry has the same effect on the journals of all replicas.
    pub(super) fn on_entry(
        &mut self,
        now: Duration,
        observed: &ObservedEntry,
    ) -> Result<(), String> {
        let is_journal = |write: &&Write| match write {
            Write::Put(key, _) | Write::Delete(key) => journal::is_record(key),
            Write::DeleteRange(range) => journal::is_record(&range.start),
            Write::Ingest(_) => false,
        };
        let writes = Vec::from_iter(observed.writes.iter().filter(is_journal).cloned());
        for write in &writes {
            if let Write::Put(key, record) = write {
                self.records
                    .entry(key.clone())
                    .or_insert((now, (key.len() + record.len()) as u64));
            }
        }
        let (group, index) = (observed.group, observed.entry.index);
        let first = self
            .writes
            .entry((group, index))
            .or_insert_with(|| writes.clone());
        if *first == writes {
            Ok(())
        } else {
            Err(format!(
                "W2: group {group} recorded {first:?} at index {index}, and now {writes:?}"
            ))
        }
    }

    pub(super) fn on_region(&mut self, region: &Region) {
        let version = self.versions.entry(region.id.0).or_default();
        *version = region.epoch.version.max(*version);
        let bytes = self.bound_bytes.entry(region.epoch.version).or_default();
        *bytes = region.start.len().max(region.end.len()).max(*bytes);
    }

    pub(super) fn on_clock(&mut self, now: Duration, time: PlacementTime) {
        if time != PlacementTime(0) {
            self.clocks.push((now, time.0 - now.as_millis() as u64));
            self.time_ms_max = self.time_ms_max.max(time.0);
        }
    }

    /// Notes when the watcher was last up to date, for each of a page's cursors.
    pub(super) fn on_page(&mut self, read: &Read<'_>, page: &ReadFeedResponse) {
        let mut current = read.sent;
        if let Some(cursor) = read
            .cursor
            .filter(|_| !page.is_current && page.resolved == 0)
        {
            let key = record_key(read.family, cursor);
            let is_idle = page.cursors.iter().all(|it| it.mark == cursor.mark)
                && self.versions.get(&read.route.region.0) == Some(&read.route.epoch.version)
                && self.later_sizes(&key).next().is_none();
            if !is_idle {
                current = self.current[&key];
            }
        }
        for cursor in &page.cursors {
            let known = self
                .current
                .entry(record_key(read.family, cursor))
                .or_default();
            *known = current.max(*known);
        }
    }

    /// Checks that one of the limits allows the removal of a cursor's record.
    pub(super) fn check_gone(
        &self,
        now: Duration,
        family: Family,
        cursor: &Cursor,
        settings: FeedSettings,
    ) {
        let key = record_key(family, cursor);
        // A trim leaves less than the limit, and the records of splits and merges are estimated.
        let bounds = self.bound_bytes.range(mark_of(cursor).version + 1..);
        let bytes: u64 = self
            .later_sizes(&key)
            .chain(bounds.map(|(_, bytes)| *bytes as u64))
            .sum();
        if bytes > settings.region_bytes_max / 2 {
            return probe::hit("history_gone_by_size");
        }
        let written = self.records.get(&key).map(|(at, _)| *at);
        let current = self.current[&key].max(written.unwrap_or_default());
        let elapsed = (now - current).mul_f64(CLOCK_RATE_MAX) + self.clock_spread(current);
        assert!(
            elapsed >= Duration::from_millis(settings.keep_ms),
            "W4: {cursor:?} was up to date at {current:?}, and is gone at {now:?} after {bytes} bytes: {settings:?}"
        );
        probe::hit("history_gone_by_age");
    }

    /// Returns the sizes of the records that follow one in its journal.
    fn later_sizes<'a>(&'a self, key: &'a Bytes) -> impl Iterator<Item = u64> + 'a {
        let later = self.records.range::<Bytes, _>((Excluded(key), Unbounded));
        let journal = &key[..key.len() - Mark::LEN];
        later
            .take_while(move |(it, _)| it.starts_with(journal))
            .map(|(_, (_, bytes))| *bytes)
    }

    /// Returns how far the stores' placement times have differed or jumped since `time`.
    fn clock_spread(&self, time: Duration) -> Duration {
        let recent = self.clocks.iter().filter(|(at, _)| *at >= time);
        let leads = recent.map(|(_, lead)| *lead);
        Duration::from_millis(
            leads.clone().max().unwrap_or_default() - leads.min().unwrap_or_default(),
        )
    }
}

fn mark_of(cursor: &Cursor) -> Mark {
    Mark::decode(cursor.mark[..].try_into().expect("a store made it"))
}

fn record_key(family: Family, cursor: &Cursor) -> Bytes {
    let mark = mark_of(cursor);
    journal::record_key(
        &JournalId {
            family,
            anchor: cursor.anchor.clone(),
        },
        mark,
    )
}
