//! The region snapshot that a backup reads, with the outcomes of the transactions that hold locks
//! in it.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use tinykv_command::effects::PageChange;
use tinykv_command::locking::{Intent, Serial};
use tinykv_command::value::{PlacementTime, ValueError};
use tinykv_keys::engine::{self, Kind};
use tinykv_lsm::{OriginId, Snapshot};
use tinykv_machine::mvcc::KeyRange;
use tinykv_machine::raw::read::{ReadTier, View, ViewError};
use tinykv_machine::space::{self, Space};
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::backup::Stamp;
use tinykv_proto::kvrpcpb as pb;
use tinykv_replica::{Region, read_pairs};
use tinykv_transaction::record::{Lock, Newest, Version};
use tinykv_transaction::{ReadResult, Reader, Timestamp};

use super::BackupService;
use crate::context::platform::{RegionAnswer, RegionCall};
use crate::mvcc::commits::ReadKeys;
use crate::serve::ServeError;
use crate::serve::call::Destination;
use crate::serve::read::FirstAttempt;
use crate::serve::routing::RegionError;

const LOCK_WAIT: Duration = Duration::from_millis(20);

pub(super) const LOCKED: RegionError = RegionError::Busy {
    reason: "a transaction has locked a key; see `tinykv-ctl txn locks`",
    wait: LOCK_WAIT,
};

/// A region's snapshot, prepared for a backup.
#[derive(Clone, Debug)]
pub(super) struct Source {
    pub(super) snapshot: Snapshot,
    pub(super) region: Region,
    /// The term and applied index of the snapshot, if they are known and fully determine its
    /// contents.
    pub(super) stamp: Option<Stamp>,
    /// The records that committed transactions have yet to write, by engine key. `None` is a
    /// pending removal.
    pub(super) pending: BTreeMap<Bytes, Option<Bytes>>,
}

impl Source {
    pub(super) fn view(&self) -> View<'_> {
        View {
            snapshot: &self.snapshot,
            region: &self.region,
            now: PlacementTime(0),
            depth: ReadTier::Disk,
            may_have_locks: false,
            memory: None,
        }
    }

    /// Returns a record as it will be after the pending writes.
    pub(super) fn get(&self, engine_key: &[u8]) -> Result<Option<Bytes>, ViewError> {
        match self.pending.get(engine_key) {
            Some(pending) => Ok(pending.clone()),
            None => Ok(self.snapshot.get(engine_key)?),
        }
    }

    /// Adds the pending writes of a raw key's committed lock, in the order in which they would be applied.
    pub(super) fn finish_lock(
        &mut self,
        key: &[u8],
        serial: Serial,
        intent: Intent,
    ) -> Result<(), ViewError> {
        let record = |page: PageChange| (page.id.engine_key(key), page.contents);
        let stored = match intent {
            Intent::Keep => return Ok(()),
            Intent::Put(stored) => Some(stored),
            Intent::Delete => None,
            Intent::Change { change, staged } => {
                for index in (0..staged).rev() {
                    let part = self.get(&serial.staged_page(index).engine_key(key))?;
                    let pages = PageChange::decode_all(&part.unwrap_or_default());
                    self.pending
                        .extend(pages.map_err(ValueError::from)?.into_iter().map(record));
                }
                self.pending.extend(change.pages.into_iter().map(record));
                change.stored
            }
        };
        self.pending.insert(engine::raw(key).into(), stored);
        Ok(())
    }

    /// Returns all records of one kind, with their user keys.
    pub(super) fn records<T, E: Into<ValueError>>(
        &self,
        kind: Kind,
        decode: fn(&Bytes) -> Result<T, E>,
    ) -> Result<Vec<(Bytes, T)>, ViewError> {
        let Some(range) = engine::region_range(kind, &space::bounds(&self.region)) else {
            return Ok(Vec::new());
        };
        let pairs = read_pairs(&self.snapshot, &space::key_range(range))?.into_iter();
        pairs
            .map(|(key, record)| Ok((key.slice(1..), decode(&record).map_err(Into::into)?)))
            .collect()
    }
}

impl BackupService {
    /// Takes a new snapshot in which no raw key is locked.
    pub(super) async fn source(
        &self,
        to: &Destination,
        version: Timestamp,
    ) -> Result<Source, ServeError> {
        self.mvcc
            .await_commits(to, version, &ReadKeys::Range(KeyRange::ALL))
            .await?;
        let before = self.stamp(to)?;
        let take = |view: &View<'_>| {
            if let Some(range) = Space::Plain.clamp(view.region, &[], &[]) {
                view.check_unlocked(&range)?;
            }
            Ok((view.snapshot.clone(), view.region.clone()))
        };
        let (snapshot, region) = self
            .read(
                &to.target,
                to.deadline,
                FirstAttempt::Disk,
                |_| Ok(()),
                take,
                |_, _| {},
            )
            .await?;
        let stamp = (self.stamp(to)? == before).then_some(before);
        self.resolve_locks(
            to,
            Source {
                snapshot,
                region,
                stamp,
                pending: BTreeMap::new(),
            },
            version,
        )
        .await
    }

    pub(super) fn stamp(&self, to: &Destination) -> Result<Stamp, RegionError> {
        let region_id = to.target.region.0;
        Ok(Stamp {
            region_id,
            term: self.check_local_leader(&to.target)?.view().term.0,
            applied_index: self.shared.platform.lsm().applied(OriginId(region_id)),
        })
    }

    /// Adds the pending writes of locks whose transactions committed at or before `version`.
    pub(super) async fn resolve_locks(
        &self,
        to: &Destination,
        mut source: Source,
        version: Timestamp,
    ) -> Result<Source, ServeError> {
        let same = source.clone();
        let locks = self.on_pool(move || {
            same.view().check_version(version)?;
            Ok(same.records(Kind::Lock, Lock::decode)?)
        });
        let (reader, mut commits) = (
            Reader {
                version,
                ..Reader::default()
            },
            BTreeMap::new(),
        );
        for (key, lock) in locks.await? {
            source.stamp = None;
            let (ReadResult::Locked(_), Some(change)) = (
                reader.read(&key, Some(&lock), &Newest::default()),
                lock.intent.change(),
            ) else {
                continue;
            };
            let commit = match commits.get(&lock.start) {
                Some(commit) => *commit,
                None => self.commit_timestamp(to, &lock, version).await?,
            };
            commits.insert(lock.start, commit);
            if let Some(commit) =
                commit.filter(|it| *it <= version && !planted(Mutant::BackupOverlooksLock))
            {
                tinykv_machine::probe::hit("backup_read_through_a_lock");
                let version = Some(Version {
                    commit,
                    start: lock.start,
                    change: change.clone(),
                });
                source.pending.insert(
                    engine::newest(&key).into(),
                    Some(
                        Newest {
                            version,
                            ..Newest::default()
                        }
                        .encode(),
                    ),
                );
            }
        }
        Ok(source)
    }

    /// Returns the commit timestamp of a lock's transaction. Returns `None` if it was rolled back,
    /// or if `version` is non-zero and the transaction can only commit after it.
    pub(super) async fn commit_timestamp(
        &self,
        to: &Destination,
        lock: &Lock,
        version: Timestamp,
    ) -> Result<Option<Timestamp>, ServeError> {
        let platform = &self.shared.platform;
        while platform.now() < to.deadline {
            let now = self.mvcc.allocate_timestamp(to).await?;
            let call = RegionCall::CheckTxnStatus(pb::CheckTxnStatusRequest {
                primary_key: lock.primary.clone(),
                lock_ts: lock.start.0,
                caller_start_ts: version.0,
                current_ts: now.0,
                rollback_if_not_exist: lock.is_expired(now),
                ..pb::CheckTxnStatusRequest::default()
            });
            let Some(RegionAnswer::CheckTxnStatus(status)) = platform
                .call_leader(lock.primary.clone(), call, to.deadline)
                .await
            else {
                break;
            };
            // The transaction may have committed. A retry with a newer snapshot will show it.
            if status.forgotten {
                break;
            }
            let is_later =
                version != Timestamp::ZERO && status.action() == pb::Action::MinCommitTsPushed;
            if status.error.is_none() && (status.lock_ttl == 0 || is_later) {
                return Ok((status.commit_version > 0).then_some(Timestamp(status.commit_version)));
            }
            platform.sleep(LOCK_WAIT).await;
        }
        Err(LOCKED.into())
    }
}
