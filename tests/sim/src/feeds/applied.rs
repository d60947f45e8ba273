//! The writes of each user key, derived from the engine writes of the entries that replicas apply.
//!
//! Entries are numbered when the first replica applies them. Every replica applies the writes of one key
//! in the same order, also across splits and merges, so the numbers give that order.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::journal::{Family, Span};
use tinykv_command::value::{StoredValue, ValueError};
use tinykv_keys::engine::{self, Kind};
use tinykv_raft::{GroupId, LogIndex, Term};
use tinykv_replica::{KeyRange, ObservedEntry, Write};
use tinykv_transaction::record::{self, Lock, Newest, Value, Version};

/// The effect of a write on one key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Effect {
    pub(super) content: Content,
    /// The placement time at which the key expires in milliseconds, if it does.
    pub(super) expires_at_ms: Option<u64>,
    pub(super) commit: Option<u64>,
}

/// The content of a key after a write.
#[derive(Clone, Default, PartialEq, Eq)]
pub(super) enum Content {
    Value(Bytes),
    /// A collection of the type with this name.
    Collection(String),
    #[default]
    Deleted,
    RangeDeleted,
}

/// A write of a key or of a range.
#[derive(Debug)]
pub(super) struct AppliedWrite {
    /// The number of the write's entry.
    pub(super) entry: usize,
    pub(super) effect: Effect,
    /// Whether a range delete followed an earlier lock of the transaction on this key. A repeated prewrite
    /// can then commit at any time, which W5 does not cover.
    pub(super) is_relocked: bool,
}

/// All writes of a run.
#[derive(Default)]
pub(super) struct AppliedWrites {
    numbers: BTreeMap<(GroupId, LogIndex), usize>,
    /// For each entry, the time at which the leader that proposed it applied it, if it did.
    answered: Vec<Option<Duration>>,
    /// The times at which clients learned that values were committed. They may still have been in locks.
    acknowledged: BTreeMap<Bytes, Duration>,
    keys: [BTreeMap<Bytes, Vec<AppliedWrite>>; 2],
    ranges: [Vec<(Span, AppliedWrite)>; 2],
    /// The newest version of each transactional key.
    versions: BTreeMap<Bytes, Version>,
    /// All long values by engine key, including the removed ones.
    bodies: BTreeMap<Bytes, Bytes>,
    removed_bodies: BTreeSet<Bytes>,
    /// The last contents of each page by engine key. Pages are written before their head.
    pages: BTreeMap<Bytes, Bytes>,
    /// For each key and transaction that locked it, whether a range delete followed.
    locks: BTreeMap<(Bytes, u64), bool>,
}

impl AppliedWrites {
    /// Records an entry that a replica has applied. `led` is the replica's term if it is the leader.
    pub(super) fn on_entry(&mut self, now: Duration, observed: &ObservedEntry, led: Option<Term>) {
        let next = self.entries();
        let number = *self
            .numbers
            .entry((observed.group, observed.entry.index))
            .or_insert(next);
        if number == next {
            self.add_entry(&observed.writes);
        }
        if led == Some(observed.entry.term) {
            self.answered[number].get_or_insert(now);
        }
    }

    pub(super) fn on_acknowledged(&mut self, now: Duration, value: Bytes) {
        self.acknowledged.insert(value, now);
    }

    /// Returns the number of entries so far.
    pub(super) fn entries(&self) -> usize {
        self.answered.len()
    }

    /// Returns whether the write's leader had applied it before `time`.
    pub(super) fn is_answered(&self, write: &AppliedWrite, time: Duration) -> bool {
        self.answered[write.entry].is_some_and(|at| at < time)
    }

    /// Returns whether the write's client may have learned of its success before `time`.
    pub(super) fn is_acknowledged(&self, write: &AppliedWrite, time: Duration) -> bool {
        let is_known = |value| self.acknowledged.get(value).is_some_and(|at| *at < time);
        // A new expiry repeats the value, which was acknowledged without one.
        let is_first = write.effect.expires_at_ms.is_none();
        self.is_answered(write, time)
            || matches!(&write.effect.content, Content::Value(value) if is_first && is_known(value))
    }

    pub(super) fn is_body_removed(&self, key: &[u8], start: u64) -> bool {
        self.removed_bodies.contains(&engine::body(key, start)[..])
    }

    /// Returns the written keys, and the bounds of the deleted ranges.
    pub(super) fn keys(&self, family: Family) -> impl Iterator<Item = &Bytes> {
        let ranges = self.ranges[family as usize].iter();
        self.keys[family as usize]
            .keys()
            .chain(ranges.flat_map(|(it, _)| [&it.start, &it.end]))
    }

    /// Returns the writes of a key, oldest first.
    pub(super) fn writes(&self, family: Family, key: &[u8]) -> Vec<&AppliedWrite> {
        let ranges = self.ranges[family as usize]
            .iter()
            .filter(|(it, _)| it.contains(key));
        let own = self.keys[family as usize].get(key).into_iter().flatten();
        let mut writes = Vec::from_iter(own.chain(ranges.map(|(_, write)| write)));
        writes.sort_by_key(|write| write.entry);
        writes
    }

    fn add_entry(&mut self, writes: &[Write]) {
        let unpack = |write: &Write| match write {
            Write::Ingest(table) => {
                let pairs = table.pairs().expect("it was checked").into_iter();
                pairs.map(|(key, value)| Write::Put(key, value)).collect()
            }
            other => vec![other.clone()],
        };
        let mut writes = Vec::from_iter(writes.iter().flat_map(unpack));
        // A version may precede its long value.
        writes.sort_by_key(
            |it| !matches!(it, Write::Put(key, _) if Kind::of(key) == Some(Kind::Body)),
        );
        for write in writes {
            match write {
                Write::Put(key, value) => self.put(key, value),
                Write::Delete(key) => match Kind::of(&key) {
                    Some(Kind::Raw) => {
                        self.push(Family::Raw, key.slice(1..), self.write(Effect::default()))
                    }
                    Some(Kind::Body) => drop(self.removed_bodies.insert(key)),
                    _ => {}
                },
                Write::DeleteRange(range) => self.delete_range(&range),
                Write::Ingest(_) => unreachable!("tables were unpacked"),
            }
        }
        self.answered.push(None);
    }

    fn put(&mut self, engine_key: Bytes, stored: Bytes) {
        let key = engine_key.slice(1..);
        match Kind::of(&engine_key) {
            Some(Kind::Raw) => {
                let value = StoredValue::decode(&stored).expect("a store wrote it");
                let value = value
                    .assemble::<ValueError>(|id| Ok(self.pages.get(&id.engine_key(&key)).cloned()))
                    .expect("a string has all its pages");
                let expires_at_ms = value.ends_at().map(|it| it.0);
                let content = match value.collection {
                    Some(head) => Content::Collection(head.kind.name().to_owned()),
                    None => Content::Value(value.payload),
                };
                self.push(
                    Family::Raw,
                    key,
                    self.write(Effect {
                        content,
                        expires_at_ms,
                        commit: None,
                    }),
                );
            }
            Some(Kind::Newest) => {
                // A commit that only locked the key stores the same version again.
                if let Some(version) = Newest::decode(&stored).expect("a store wrote it").version
                    && self.versions.insert(key.clone(), version.clone()).as_ref() != Some(&version)
                {
                    self.commit(key, version);
                }
            }
            Some(Kind::Lock) => {
                let start = Lock::decode(&stored).expect("a store wrote it").start;
                self.locks.entry((key, start.0)).or_default();
            }
            Some(Kind::Page) => drop(self.pages.insert(engine_key, stored)),
            Some(Kind::Body) => drop(self.bodies.insert(engine_key, stored)),
            _ => {}
        }
    }

    fn commit(
        &mut self,
        key: Bytes,
        Version {
            commit,
            start,
            change,
        }: Version,
    ) {
        let content = match change {
            record::Change::Delete => Content::Deleted,
            record::Change::Put(Value::Inline(value)) => Content::Value(value),
            record::Change::Put(Value::Body { .. }) => {
                Content::Value(self.bodies[&engine::body(&key, start.0)[..]].clone())
            }
        };
        let mut write = self.write(Effect {
            content,
            expires_at_ms: None,
            commit: Some(commit.0),
        });
        write.is_relocked = self.locks.get(&(key.clone(), start.0)) == Some(&true);
        self.push(Family::Transactional, key, write);
    }

    fn delete_range(&mut self, range: &KeyRange) {
        let span = Span {
            start: range.start.slice(1..),
            end: range.end.slice(1..),
        };
        let write = self.write(Effect {
            content: Content::RangeDeleted,
            ..Effect::default()
        });
        match Kind::of(&range.start) {
            Some(Kind::Raw) => self.ranges[Family::Raw as usize].push((span, write)),
            Some(Kind::Newest) => {
                self.versions.retain(|key, _| !span.contains(key));
                for ((key, _), is_deleted) in &mut self.locks {
                    *is_deleted |= span.contains(key);
                }
                self.ranges[Family::Transactional as usize].push((span, write));
            }
            Some(Kind::Body) => {
                let removed = self.bodies.keys().filter(|key| range.contains(key));
                self.removed_bodies.extend(removed.cloned());
            }
            _ => {}
        }
    }

    /// Returns a write of the entry that is being added.
    fn write(&self, effect: Effect) -> AppliedWrite {
        AppliedWrite {
            entry: self.entries(),
            effect,
            is_relocked: false,
        }
    }

    fn push(&mut self, family: Family, key: Bytes, write: AppliedWrite) {
        self.keys[family as usize]
            .entry(key)
            .or_default()
            .push(write);
    }
}

/// Shows only the start of a value.
impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Content::Value(value) => write!(f, "{:?}", value.slice(..value.len().min(32))),
            Content::Collection(name) => f.write_str(name),
            Content::Deleted => f.write_str("deleted"),
            Content::RangeDeleted => f.write_str("range deleted"),
        }
    }
}
