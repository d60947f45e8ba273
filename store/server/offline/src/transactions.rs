//! Reads the transactional keys of a stopped store.
//!
//! A key's value is its newest committed version. A lock counts as committed if its primary key is on this
//! store and is committed there.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use tinykv_keys::engine::{self, Kind};
use tinykv_lsm::LsmError;
use tinykv_machine::space;
use tinykv_replica::Region;
use tinykv_transaction::Timestamp;
use tinykv_transaction::record::{Change, Lock, Newest, Past, Value};

use crate::{OfflineError, StoppedStore, pieces, unreadable_error};

/// A change that a transaction has committed.
struct CommittedChange {
    change: Change,
    /// The start timestamp of the transaction.
    start: Timestamp,
}

impl StoppedStore {
    /// Passes every transactional key of a range and its value to `each`, in order, until that breaks.
    /// Keys of keyspaces keep their prefix. Returns the number of changes that were left out because the
    /// outcome of their transaction is unknown.
    ///
    /// # Errors
    /// [`OfflineError::Unreadable`] if reading fails for another reason than damage.
    pub fn read_transactional<B>(
        &self,
        lower: &[u8],
        upper: &[u8],
        each: impl FnMut(&[u8], &Bytes) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B, u64>, OfflineError> {
        let read = self.read_versions(lower, upper, each);
        read.map_err(|cause| unreadable_error(&self.dir, &cause))
    }

    /// Returns whether the store holds raw keys of keyspaces, which neither reader returns.
    ///
    /// # Errors
    /// [`OfflineError::Unreadable`] if reading fails for another reason than damage.
    pub fn has_keyspace_raw_keys(&self) -> Result<bool, OfflineError> {
        let range = Kind::KeyspaceRaw.range();
        let first = self.first(&range.start, &range.end);
        Ok(first
            .map_err(|cause| unreadable_error(&self.dir, &cause))?
            .is_some())
    }

    fn read_versions<B>(
        &self,
        lower: &[u8],
        upper: &[u8],
        mut each: impl FnMut(&[u8], &Bytes) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B, u64>, LsmError> {
        let (mut locked, undecided) = self.committed_locks(lower, upper)?;
        let mut pass = |key: &[u8], committed| -> Result<_, LsmError> {
            let value = self.value_after(key, committed)?;
            Ok(value.map_or(ControlFlow::Continue(()), |value| each(key, &value)))
        };
        let mut flow = self.visit(Kind::Newest, lower, upper, |key, record| {
            while let Some(entry) = locked.first_entry().filter(|entry| *entry.key() < key) {
                let (key, committed) = entry.remove_entry();
                if let ControlFlow::Break(end) = pass(&key, committed)? {
                    return Ok(ControlFlow::Break(end));
                }
            }
            let newest = Newest::decode(record)
                .ok()
                .and_then(|newest| newest.version);
            let newest = newest.map(|it| CommittedChange {
                change: it.change,
                start: it.start,
            });
            match locked.remove(&key).or(newest) {
                Some(committed) => pass(&key, committed),
                None => Ok(ControlFlow::Continue(())),
            }
        })?;
        while let (true, Some((key, committed))) = (flow.is_continue(), locked.pop_first()) {
            flow = pass(&key, committed)?;
        }
        Ok(flow.map_continue(|()| undecided))
    }

    /// Returns the changes in the locks of committed transactions, and the number of undecided ones.
    fn committed_locks(
        &self,
        lower: &[u8],
        upper: &[u8],
    ) -> Result<(BTreeMap<Vec<u8>, CommittedChange>, u64), LsmError> {
        let (mut committed, mut undecided) = (BTreeMap::new(), 0);
        let _: ControlFlow<()> = self.visit(Kind::Lock, lower, upper, |key, record| {
            if let Ok(lock) = Lock::decode(record)
                && let Some(change) = lock.intent.change()
            {
                match self.is_committed(&lock)? {
                    Some(true) => {
                        let change = CommittedChange {
                            change: change.clone(),
                            start: lock.start,
                        };
                        committed.insert(key, change);
                    }
                    Some(false) => {}
                    None => undecided += 1,
                }
            }
            Ok(ControlFlow::Continue(()))
        })?;
        Ok((committed, undecided))
    }

    /// Returns the outcome of a lock's transaction, if its primary key has one on this store.
    fn is_committed(&self, lock: &Lock) -> Result<Option<bool>, LsmError> {
        let newest = self.get(&engine::newest(&lock.primary))?;
        let version = newest.and_then(|record| Newest::decode(&record).ok()?.version);
        if version.is_some_and(|version| version.start == lock.start) {
            return Ok(Some(true));
        }
        let past = self.get(&engine::past(&lock.primary, lock.start.0))?;
        Ok(past.and_then(|record| Some(Past::decode(&record).ok()? != Past::RolledBack)))
    }

    /// Returns the value that a change leaves. A body in a damaged table is missing, and is reported as damage.
    fn value_after(
        &self,
        key: &[u8],
        CommittedChange { change, start }: CommittedChange,
    ) -> Result<Option<Bytes>, LsmError> {
        match change {
            Change::Delete => Ok(None),
            Change::Put(Value::Inline(value)) => Ok(Some(value)),
            Change::Put(Value::Body { .. }) => self.get(&engine::body(key, start.0)),
        }
    }

    /// Passes the user key and the record of every entry of one kind to `each`.
    fn visit<B>(
        &self,
        kind: Kind,
        lower: &[u8],
        upper: &[u8],
        mut each: impl FnMut(Vec<u8>, &Bytes) -> Result<ControlFlow<B>, LsmError>,
    ) -> Result<ControlFlow<B>, LsmError> {
        let clamp = |region: &Region| {
            let mut ranges = space::transactional_ranges(region, lower, upper).into_iter();
            ranges.find(|range| Kind::of(&range.start) == Some(kind))
        };
        let snapshot = self.lsm.snapshot();
        for piece in pieces::split_range_by(&self.regions, self.has_unknown_regions, &clamp) {
            let mut iter = snapshot.salvage(&piece.range.start, &piece.range.end, &self.losses)?;
            while iter.next()? {
                if let Some(key) = engine::user_key(iter.key()).map(<[u8]>::to_vec)
                    && let ControlFlow::Break(end) = each(key, &iter.value())?
                {
                    return Ok(ControlFlow::Break(end));
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    pub(crate) fn get(&self, engine_key: &[u8]) -> Result<Option<Bytes>, LsmError> {
        self.first(engine_key, &[engine_key, &[0]].concat())
    }

    fn first(&self, start: &[u8], end: &[u8]) -> Result<Option<Bytes>, LsmError> {
        let mut iter = self.lsm.snapshot().salvage(start, end, &self.losses)?;
        Ok(iter.next()?.then(|| iter.value()))
    }
}
