//! Runs a watcher against regions that split and merge at random. Its responses are delayed, and it
//! often resumes from its position. Keys are single bytes, and writes are numbered by their commit.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use crate::retry::Random;
use crate::watch::cursor::{Cursor, CursorCollector};
use crate::watch::cursors::{Cursors, Progress};
use crate::watch::read::{Advance, Listing, Read};

/// The number of keys. As a bound, it means unbounded.
const KEYS: u8 = 12;

const INTERVAL: Option<Duration> = Some(Duration::from_millis(5));

/// A region at one version.
struct Region {
    keys: Range<u8>,
    version: u64,
    /// The commits. Each writes all keys of the region.
    journal: Vec<u64>,
    /// The regions that replaced this one.
    successors: Vec<usize>,
}

struct Cluster {
    random: Random,
    regions: Vec<Region>,
    /// The commits of each key.
    history: Vec<Vec<u64>>,
    last_commit: u64,
}

struct Response {
    read: Read,
    advance: Advance,
    writes: Vec<(u8, u64)>,
    values: Vec<(u8, u64)>,
}

struct Watcher {
    cursors: Cursors,
    in_flight: BTreeMap<Bytes, Response>,
    /// The commits that each key has shown.
    seen: Vec<Vec<u64>>,
    /// The commits that have arrived as writes.
    delivered: BTreeSet<u64>,
    /// The keys whose values have arrived, and the latest commit among them.
    listed: Vec<u8>,
    listed_max: u64,
    resolved: u64,
}

fn bound(key: u8) -> Bytes {
    match key {
        0 | KEYS => Bytes::new(),
        _ => vec![key].into(),
    }
}

fn first_key(start: &Bytes) -> u8 {
    start.first().copied().unwrap_or(0)
}

impl Region {
    /// Returns a cursor after `count` commits, for the part of `keys` in this region.
    fn cursor(&self, keys: &Range<u8>, count: usize) -> Option<Cursor> {
        let (start, end) = (keys.start.max(self.keys.start), keys.end.min(self.keys.end));
        (start < end).then(|| Cursor {
            start: bound(start),
            end: bound(end),
            anchor: bound(self.keys.start),
            mark: [&self.version.to_be_bytes()[..], &[count as u8]]
                .concat()
                .into(),
            region_end: (count == 0).then(|| bound(self.keys.end)),
        })
    }
}

impl Cluster {
    fn new(seed: u64) -> Cluster {
        let mut cluster = Cluster {
            random: Random::new(seed),
            regions: Vec::new(),
            history: vec![vec![0]; KEYS.into()],
            last_commit: 0,
        };
        cluster.add(0..KEYS, &[]);
        (0..20).for_each(|_| cluster.step());
        cluster
    }

    fn below(&mut self, limit: u8) -> u8 {
        (self.random.next_u64() % u64::from(limit)) as u8
    }

    fn region_of(&self, key: u8) -> usize {
        let found = self.regions.iter().rposition(|it| it.keys.contains(&key));
        found.expect("regions cover all keys")
    }

    fn add(&mut self, keys: Range<u8>, predecessors: &[usize]) {
        let (index, mut version) = (self.regions.len(), 1);
        for &old in predecessors {
            self.regions[old].successors.push(index);
            version = version.max(self.regions[old].version + 1);
        }
        self.regions.push(Region {
            keys,
            version,
            journal: Vec::new(),
            successors: Vec::new(),
        });
    }

    /// Splits, merges or writes.
    fn step(&mut self) {
        let key = self.below(KEYS);
        let index = self.region_of(key);
        let keys = self.regions[index].keys.clone();
        match self.below(4) {
            0 if key > keys.start => {
                self.add(keys.start..key, &[index]);
                self.add(key..keys.end, &[index]);
            }
            1 if keys.end < KEYS => {
                let right = self.region_of(keys.end);
                self.add(keys.start..self.regions[right].keys.end, &[index, right]);
            }
            _ => {
                self.last_commit += 1;
                self.regions[index].journal.push(self.last_commit);
                keys.for_each(|key| self.history[usize::from(key)].push(self.last_commit));
            }
        }
    }

    fn open(&mut self, keys: &Range<u8>) -> Vec<Cursor> {
        let mut opening = CursorCollector::new(bound(keys.start), bound(keys.end));
        while let Some(key) = opening.next_key() {
            (0..4).for_each(|_| self.step());
            let region = &self.regions[self.region_of(first_key(&key))];
            let cursor = region.cursor(keys, region.journal.len()).expect("a part");
            opening.on_cursor(cursor).expect("a valid cursor");
        }
        opening.into_cursors()
    }

    fn serve(&mut self, read: Read) -> Response {
        let (size, lag, cursor) = (1 + self.below(3), self.below(4), &read.cursor);
        let keys = first_key(&cursor.start)..cursor.end.first().copied().unwrap_or(KEYS);
        let unlisted = read.unlisted.as_ref().map_or(KEYS, first_key);
        let id = (first_key(&cursor.anchor), cursor.version());
        let mut regions = self.regions.iter();
        let region = regions
            .find(|it| (it.keys.start, Some(it.version)) == id)
            .expect("a journal");
        let from = usize::from(cursor.mark[8]);
        let to = region.journal.len().min(from + usize::from(size));
        let shown = |&commit| keys.clone().map(move |key| (key, commit));
        let writes = region.journal[from..to].iter().flat_map(shown).collect();
        let mut advance = Advance {
            cursors: Vec::from_iter(region.cursor(&keys, to)),
            listing: None,
            resolved: None,
        };
        let mut values = Vec::new();
        if to == region.journal.len() && !region.successors.is_empty() {
            let successors = region.successors.iter().map(|&it| &self.regions[it]);
            advance.cursors = successors.filter_map(|it| it.cursor(&keys, 0)).collect();
        } else if to == region.journal.len() && keys.contains(&unlisted) {
            let end = keys.end.min(unlisted + size);
            let value = |key| Some((key, *self.history[usize::from(key)].last()?));
            values.extend((unlisted..end).filter_map(value));
            advance.listing = Some(Listing {
                end: bound(end),
                commit_ts_max: values.iter().map(|it| it.1).max().expect("a value"),
            });
        } else if to == region.journal.len() && read.confirm {
            advance.resolved = Some(self.last_commit.saturating_sub(lag.into()));
        }
        Response {
            read,
            advance,
            writes,
            values,
        }
    }
}

impl Watcher {
    /// Sends all reads, and receives one response.
    fn step(&mut self, cluster: &mut Cluster, now: Duration, seed: u64) {
        while let Some(read) = self.cursors.next_read(now) {
            let start = read.cursor.start.clone();
            let earlier = self.in_flight.insert(start, cluster.serve(read));
            assert!(earlier.is_none(), "seed {seed}: two reads of one cursor");
        }
        assert!(!self.in_flight.is_empty(), "seed {seed}: all cursors wait");
        let index = cluster.below(self.in_flight.len() as u8).into();
        let start = self.in_flight.keys().nth(index).expect("a read").clone();
        let response = self.in_flight.remove(&start).expect("a read");
        for start in self.cursors.on_page(&response.read, response.advance) {
            assert!(self.in_flight.remove(&start).is_some(), "seed {seed}");
        }
        for commit in BTreeSet::from_iter(response.writes.iter().map(|it| it.1)) {
            assert!(self.delivered.insert(commit), "seed {seed}: a torn write");
            assert!(commit > self.resolved, "seed {seed}: a late write");
        }
        for (key, commit) in response.writes {
            self.seen[usize::from(key)].push(commit);
        }
        for (key, commit) in response.values {
            let seen = &mut self.seen[usize::from(key)];
            assert_eq!(seen.pop().unwrap_or(commit), commit, "seed {seed}");
            seen.push(commit);
            self.listed.push(key);
            self.listed_max = self.listed_max.max(commit);
        }
        if let Some(resolved) = self.cursors.take_resolved() {
            assert!(resolved > self.resolved, "seed {seed}");
            assert!(resolved >= self.listed_max, "seed {seed}");
            self.resolved = resolved;
        }
    }
}

fn run(seed: u64) {
    let mut cluster = Cluster::new(seed);
    let keys = cluster.below(4)..KEYS - cluster.below(4);
    let with_values = seed.is_multiple_of(2);
    let progress = Progress {
        cursors: cluster.open(&keys),
        unlisted: with_values.then(|| bound(keys.start)),
        resolved_min: 0,
    };
    let opened_at = cluster.last_commit;
    let mut watcher = Watcher {
        cursors: Cursors::new(progress, INTERVAL),
        in_flight: BTreeMap::new(),
        seen: vec![Vec::new(); KEYS.into()],
        delivered: BTreeSet::new(),
        listed: Vec::new(),
        listed_max: 0,
        resolved: 0,
    };
    let mut step = 0;
    while step < 150 || watcher.resolved < cluster.last_commit {
        if step < 150 && cluster.below(2) == 0 {
            cluster.step();
        }
        if step < 150 && cluster.below(30) == 0 {
            watcher.cursors = Cursors::new(watcher.cursors.progress(), INTERVAL);
            watcher.in_flight.clear();
        }
        watcher.step(&mut cluster, Duration::from_millis(step), seed);
        step += 1;
        assert!(step < 5_000, "seed {seed}: the watcher does not catch up");
    }
    let listed = Vec::from_iter(keys.clone().filter(|_| with_values));
    assert_eq!(watcher.listed, listed, "seed {seed}");
    for key in keys.map(usize::from) {
        let (history, seen) = (&cluster.history[key], &watcher.seen[key]);
        let required = history.iter().filter(|it| **it > opened_at).count();
        let is_exact = history.ends_with(seen) && seen.len() >= required;
        assert!(is_exact, "seed {seed}, key {key}: {seen:?} of {history:?}");
    }
}

#[test]
fn each_key_shows_exactly_its_writes_through_splits_merges_and_resumptions() {
    (0..300).for_each(run);
}
