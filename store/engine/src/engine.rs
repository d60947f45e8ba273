//! The engine handle, which all threads of a store may share.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use tinykv_env::{DirLock, Env};
use tinykv_lsm::{AppliedChange, Ingest, Lsm, OriginId, Sequence, WriteBatch};
use tinykv_raft::{Entry, EntryId, Fetch, GroupId, LogIndex};
use tinykv_sync::Mutex;
use tinykv_wal::{ReadError, Spill, WalReader};

use crate::open::open;
use crate::{EngineError, EngineOptions, Job, Recovery};

/// A handle to an open engine. Clones refer to the same engine.
///
/// The log writer is separate because it has a single owner, which takes it from
/// [`Recovery::writer`].
#[derive(Clone, Debug)]
pub struct Engine {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    dir: PathBuf,
    lsm: Lsm,
    log: WalReader,
    spill: Spill,
    /// The applied indexes that a pending flush must reach. The flush was requested for groups that
    /// pin the log, and no other is requested until it completes.
    flush_awaited: Mutex<Vec<(GroupId, u64)>>,
    /// Groups that retain their log for a peer that is catching up, each with the index after which
    /// entries are retained.
    kept_logs: Mutex<BTreeMap<GroupId, LogIndex>>,
    /// The directory lock, released when the last clone is dropped.
    _lock: Box<dyn DirLock>,
}

impl Engine {
    /// Opens or creates the engine in `dir` (`dir/wal`, `dir/lsm`), and recovers it.
    ///
    /// The caller must finish any interrupted snapshot installation, because only the caller can
    /// interpret its payload. Such an installation is reported in
    /// [`tinykv_wal::RecoveredGroup::installing`] and must be repeated with [`Engine::install`]
    /// before the group is used.
    ///
    /// # Errors
    /// See [`EngineError::kind`]. Damage to individual groups is reported in the [`Recovery`], not
    /// as an error.
    pub fn open(
        env: Arc<dyn Env>,
        dir: &Path,
        options: EngineOptions,
    ) -> Result<(Engine, Recovery), EngineError> {
        open(env, dir, options)
    }

    /// Returns the LSM tree, for snapshots, write pressure and statistics. Writes must go through
    /// [`Engine::write`].
    pub fn lsm(&self) -> &Lsm {
        &self.shared.lsm
    }

    /// Returns a reader for the entries in the log.
    pub fn log_reader(&self) -> WalReader {
        self.shared.log.clone()
    }

    /// Returns the copies of entries that peers still lack. [`Engine::maintain`] requests them.
    pub fn spill(&self) -> &Spill {
        &self.shared.spill
    }

    /// Reads entries from the log, or from the spill if the log was truncated. Returns no entries if
    /// neither has the first one.
    pub fn fetch(&self, group: GroupId, fetch: &Fetch) -> Result<Vec<Entry>, ReadError> {
        let Fetch {
            from,
            upto,
            bytes_max,
            ..
        } = *fetch;
        match self.shared.log.entries(group, from, upto, bytes_max) {
            Err(ReadError::Truncated { .. }) => Ok(self
                .spill()
                .entries(group, from, upto, bytes_max)
                .unwrap_or_default()),
            other => other,
        }
    }

    /// Returns the engine's directory.
    pub fn dir(&self) -> &Path {
        &self.shared.dir
    }

    /// Applies a batch to the tree. The batch is visible immediately, and the log makes it durable.
    /// Several threads may write at the same time.
    ///
    /// # Panics
    /// Panics if the batch changes no applied index (invariant 1), or advances one beyond the
    /// durable end of the local log (invariant 6).
    pub fn write(&self, batch: &WriteBatch) -> Result<Sequence, EngineError> {
        assert!(
            !batch.applied_changes().is_empty(),
            "a batch of {} operations moves no applied index",
            batch.len()
        );
        let advance = |(origin, change): &(OriginId, AppliedChange)| match change {
            AppliedChange::Advance(index) => Some((GroupId(origin.0), LogIndex(*index))),
            AppliedChange::Forget => None,
        };
        let advanced = batch.applied_changes().iter().filter_map(advance);
        // All writers would queue behind the log's thread, so a release build skips a contended check.
        let not_durable = if cfg!(debug_assertions) {
            self.shared.log.first_not_durable(advanced)
        } else {
            self.shared.log.try_first_not_durable(advanced)
        };
        if let Some((group, index)) = not_durable {
            self.panic_not_durable(OriginId(group.0), index.0, "applied");
        }
        Ok(self.shared.lsm.write(batch)?)
    }

    /// Replaces a group's data with a snapshot. Does nothing if the snapshot is already durable, so
    /// the call can be repeated after a crash (invariant 5).
    ///
    /// The caller must sync the group's `Installing` record before the call, and append `Installed`
    /// to the log after it. The snapshot's files are left in place for the caller to remove.
    ///
    /// # Panics
    /// Panics if `ingest.applied` is not this group at the snapshot's index, or if the log has no
    /// `Installing` record for the snapshot.
    pub fn install(
        &self,
        group: GroupId,
        snapshot: EntryId,
        ingest: &Ingest,
    ) -> Result<(), EngineError> {
        self.install_over(group, snapshot, &[], ingest)
    }

    /// Like [`Engine::install`], with the copied tables of [`Lsm::ingest_over`].
    pub fn install_over(
        &self,
        group: GroupId,
        snapshot: EntryId,
        copies: &[PathBuf],
        ingest: &Ingest,
    ) -> Result<(), EngineError> {
        let origin = OriginId(group.0);
        assert_eq!(
            ingest.applied,
            Some((origin, snapshot.index.0)),
            "group {group}: the ingest of snapshot {snapshot} moves another applied index"
        );
        assert_eq!(
            self.shared.log.installing(group),
            Some(snapshot),
            "group {group}: the log does not say that snapshot {snapshot} is being installed"
        );
        if self.flushed(group) >= snapshot.index {
            return Ok(());
        }
        Ok(self.shared.lsm.ingest_over(copies, ingest)?)
    }

    /// Returns the group's flushed applied index, which survives a crash. This store never needs
    /// the entries up to that index again.
    pub fn flushed(&self, group: GroupId) -> LogIndex {
        LogIndex(self.shared.lsm.flushed_of(OriginId(group.0)))
    }

    /// Returns the group's applied index as visible to readers.
    pub fn applied(&self, group: GroupId) -> LogIndex {
        LogIndex(self.shared.lsm.applied(OriginId(group.0)))
    }

    /// Seals the active memtable, so that the next [`Engine::plan`] flushes everything applied so
    /// far.
    pub fn flush_soon(&self) -> Result<(), EngineError> {
        self.shared.lsm.rotate()?;
        Ok(())
    }

    /// Claims and returns the most urgent unclaimed background job. Any thread may run it.
    pub fn plan(&self) -> Option<Job> {
        let job = self.shared.lsm.plan()?;
        Some(Job::new(self.clone(), job))
    }

    /// Claims a job that must not wait behind a long compaction; see [`Lsm::plan_brief`]. Intended
    /// for a dedicated thread, or for a thread that is pausing during a compaction.
    pub fn plan_brief(&self) -> Option<Job> {
        let job = self.shared.lsm.plan_brief()?;
        Some(Job::new(self.clone(), job))
    }

    pub(crate) fn new(
        dir: &Path,
        lock: Box<dyn DirLock>,
        lsm: Lsm,
        log: WalReader,
        spill: Spill,
    ) -> Engine {
        Engine {
            shared: Arc::new(Shared {
                dir: dir.to_owned(),
                lsm,
                log,
                spill,
                flush_awaited: Mutex::default(),
                kept_logs: Mutex::default(),
                _lock: lock,
            }),
        }
    }

    /// Returns whether the origin's log is durable up to `index`. Always true for a group that has
    /// been removed from the log.
    pub(crate) fn is_durable(&self, origin: OriginId, index: u64) -> bool {
        let durable = self.shared.log.durable_index(GroupId(origin.0));
        durable.is_none_or(|durable| index <= durable.0)
    }

    pub(crate) fn assert_durable(&self, origin: OriginId, index: u64, what: &str) {
        if !self.is_durable(origin, index) {
            self.panic_not_durable(origin, index, what);
        }
    }

    fn panic_not_durable(&self, origin: OriginId, index: u64, what: &str) -> ! {
        panic!(
            "group {}: {what} up to {index}, but its log is durable up to {:?}",
            origin.0,
            self.shared.log.durable_index(GroupId(origin.0))
        );
    }

    /// Makes [`Engine::maintain`] retain a group's entries after `index`, because a peer is
    /// receiving a snapshot that ends there.
    ///
    /// The entries are retained only while the log uses less than three quarters of its files.
    /// Retention ends when the group has truncated its own log past `index` and does not keep the
    /// log above its target size.
    pub fn keep_log(&self, group: GroupId, index: LogIndex) {
        self.shared.kept_logs.lock().insert(group, index);
    }

    /// Returns the groups for which [`Engine::keep_log`] still applies. `pinned` lists the groups
    /// that keep the log above its target size.
    pub(crate) fn kept_logs(&self, pinned: &[(GroupId, LogIndex)]) -> Vec<GroupId> {
        let mut kept = self.shared.kept_logs.lock();
        kept.retain(|group, index| {
            let truncated = self.shared.log.truncated(*group);
            truncated.is_some_and(|it| it.index <= *index || pinned.iter().any(|it| it.0 == *group))
        });
        kept.keys().copied().collect()
    }

    /// Requests a flush up to the current applied indexes of `groups`, unless an earlier request is
    /// still pending.
    pub(crate) fn request_flush(&self, groups: &[GroupId]) -> Result<bool, EngineError> {
        let mut awaited = self.shared.flush_awaited.lock();
        // The tree forgets a destroyed group, so no flush would ever reach that group's index.
        awaited.retain(|(group, index)| {
            self.flushed(*group).0 < *index && self.applied(*group).0 >= *index
        });
        if !awaited.is_empty() || groups.is_empty() {
            return Ok(false);
        }
        let reached = |group: &GroupId| (*group, self.applied(*group).0);
        *awaited = groups.iter().map(reached).collect();
        Ok(self.shared.lsm.rotate()?)
    }
}

#[cfg(test)]
mod tests {
    use tinykv_env::SimEnv;
    use tinykv_raft::{Entry, HardState, Payload, Term};
    use tinykv_wal::{Batch, Record, Wal};

    use super::*;

    /// Creates a group with one applied entry.
    fn live(engine: &Engine, wal: &mut Wal, id: u64) {
        let group = GroupId(id);
        let entry = Entry {
            id: EntryId {
                term: Term(1),
                index: LogIndex(1),
            },
            payload: Payload::Empty,
        };
        let records = vec![
            Record::Birth {
                group,
                birth: bytes::Bytes::new(),
                hard_state: HardState::default(),
                truncated: EntryId::default(),
            },
            Record::Entries {
                group,
                entries: vec![entry],
            },
        ];
        wal.append(&Batch::from(records)).expect("append");
        wal.sync().expect("sync");
        let mut batch = WriteBatch::new();
        batch.put("key", "value").applied(OriginId(id), 1);
        engine.write(&batch).expect("write");
    }

    #[test]
    fn a_destroyed_group_does_not_block_later_flush_requests() {
        let env = SimEnv::new(1);
        let options = EngineOptions::default();
        let (engine, recovery) =
            Engine::open(env.shared(), Path::new("engine"), options).expect("open");
        let mut wal = recovery.writer;
        live(&engine, &mut wal, 3);
        let asked = |id: u64| engine.request_flush(&[GroupId(id)]).expect("asked");
        assert!(asked(3));
        assert!(!asked(3), "it is under way");
        let mut death = WriteBatch::new();
        death.forget(OriginId(3));
        engine.write(&death).expect("write");
        engine.lsm().flush().expect("flush");
        live(&engine, &mut wal, 4);
        assert!(asked(4));
    }
}
