//! The keys and values of a cache. All times are on the cluster's clock.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::time::SystemTime;

use bytes::Bytes;
use tinykv_keys::Bounds;

use crate::watch::ChangeKind;

/// The size that an entry counts beyond its key and value, in bytes.
const ENTRY_OVERHEAD_BYTES: usize = 128;

/// An ordered map whose entries expire.
#[derive(Debug, Default)]
pub(super) struct Contents {
    entries: BTreeMap<Bytes, Entry>,
    /// The keys that expire, earliest first.
    expiries: BTreeSet<(SystemTime, Bytes)>,
    /// The size of all entries, including expired ones that are not yet removed.
    bytes: usize,
}

#[derive(Debug)]
struct Entry {
    value: Bytes,
    expires_at: Option<SystemTime>,
}

impl Contents {
    pub(super) fn get(&self, key: &[u8], now: SystemTime) -> Option<Bytes> {
        self.entries.get(key)?.value_at(now)
    }

    pub(super) fn range(&self, bounds: Bounds<'_>, now: SystemTime) -> Vec<(Bytes, Bytes)> {
        self.entries_in(bounds)
            .filter_map(|(key, entry)| Some((key.clone(), entry.value_at(now)?)))
            .collect()
    }

    pub(super) fn len(&self, now: SystemTime) -> usize {
        let expired = self.expiries.iter().take_while(|(at, _)| *at <= now);
        self.entries.len() - expired.count()
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn apply(&mut self, key: &[u8], kind: &ChangeKind) {
        match kind {
            ChangeKind::Put { value, expires_at } => self.put(key, value, *expires_at),
            ChangeKind::Delete | ChangeKind::Collection { .. } => self.remove(key),
            ChangeKind::DeleteRange { end } => {
                let entries = self.entries_in(Bounds::new(key, end));
                let keys: Vec<Bytes> = entries.map(|(key, _)| key.clone()).collect();
                for key in keys {
                    self.remove(&key);
                }
            }
        }
    }

    pub(super) fn next_expiry(&self) -> Option<SystemTime> {
        self.expiries.first().map(|it| it.0)
    }

    pub(super) fn remove_expired(&mut self, now: SystemTime) {
        while let Some((_, key)) = self.expiries.first().filter(|it| it.0 <= now).cloned() {
            self.remove(&key);
        }
    }

    fn entries_in(&self, bounds: Bounds<'_>) -> impl Iterator<Item = (&Bytes, &Entry)> {
        self.entries
            .range::<[u8], _>((Bound::Included(bounds.start), Bound::Unbounded))
            .take_while(move |(key, _)| bounds.contains(key))
    }

    /// Copies the bytes, so that an entry does not keep the buffer of a whole page alive.
    fn put(&mut self, key: &[u8], value: &[u8], expires_at: Option<SystemTime>) {
        self.remove(key);
        let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        self.bytes += key.len() + value.len() + ENTRY_OVERHEAD_BYTES;
        self.expiries.extend(expires_at.map(|at| (at, key.clone())));
        self.entries.insert(key, Entry { value, expires_at });
    }

    fn remove(&mut self, key: &[u8]) {
        if let Some((key, entry)) = self.entries.remove_entry(key) {
            self.bytes -= key.len() + entry.value.len() + ENTRY_OVERHEAD_BYTES;
            if let Some(at) = entry.expires_at {
                self.expiries.remove(&(at, key));
            }
        }
    }
}

impl Entry {
    fn value_at(&self, now: SystemTime) -> Option<Bytes> {
        let is_live = self.expires_at.is_none_or(|at| now < at);
        is_live.then(|| self.value.clone())
    }
}
