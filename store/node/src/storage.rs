//! Opens and recovers a process's log and engine.

pub mod fatal_errors;
pub mod flushed;
pub(crate) mod install;
pub(crate) mod intake;
pub mod leader_priority;
pub mod reserve;
pub(crate) mod spare_segment;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tinykv_engine::{Engine, EngineError, EngineOptions, ErrorKind, GroupRecovery, Recovery};
use tinykv_env::is_shortage;
use tinykv_lsm::{Lsm, LsmError};
use tinykv_process::failure::Failure;
use tinykv_process::identity::{DataDir, lost_part};
use tinykv_raft::{Entry, GroupId, LogIndex};
use tinykv_replica::{InstallRecord, RecoveredReplica, RecoveredTombstone, StateMachine};
use tinykv_wal::{Batch, Record, RecoveredGroup, Wal, WalError, WalReader};

use crate::transport::snapshot::SnapshotFiles;
use fatal_errors::is_resource_shortage;
use install::Ingestion;

/// Maximum number of entries per group that are loaded into memory at startup.
const TAIL_ENTRIES: u64 = 64;
/// Maximum total size of those entries, in bytes.
const TAIL_BYTES: usize = 256 << 10;

/// The open log and engine of a process.
#[derive(Debug)]
pub struct Storage {
    pub(crate) engine: Engine,
    pub(crate) wal: Wal,
    groups: BTreeMap<GroupId, GroupRecovery>,
    tombstones: BTreeMap<GroupId, bytes::Bytes>,
}

/// The replicas, tombstones and snapshot files found by recovery.
pub(crate) struct RecoveredState {
    pub(crate) groups: Vec<RecoveredReplica>,
    pub(crate) tombstones: Vec<RecoveredTombstone>,
    pub(crate) files: SnapshotFiles,
}

impl Storage {
    /// Opens the log and the engine in the data directory, creating them if necessary. If an
    /// earlier process had a failed fsync, all its replicas are marked as damaged (D4, D6).
    ///
    /// # Errors
    /// [`Failure::Storage`] if they are lost, outdated, damaged, in a newer format or in use,
    /// [`Failure::FailedSync`] if they cannot be made durable, [`Failure::Configuration`] if
    /// options contradict each other, [`Failure::Shortage`] if the disk has no room to open them.
    pub fn open(dir: &DataDir, options: EngineOptions) -> Result<Storage, Failure> {
        dir.check_engine()?;
        let opened = Engine::open(Arc::clone(dir.env()), &dir.engine_dir(), options);
        let (engine, recovery) = opened.map_err(|error| match error {
            EngineError::Damaged { .. }
            | EngineError::Wal(WalError::Unusable { .. })
            | EngineError::Lsm(LsmError::Corruption { .. }) => lost_part(&error),
            _ => to_process_failure(&error),
        })?;
        match dir.claim_engine() {
            Ok(()) => {}
            // A full disk must not prevent the start that can free it.
            Err(error) if is_shortage(&error) && !recovery.groups.is_empty() => {
                tracing::warn!("cannot record this start in the engine: {error}");
            }
            Err(error) => return Err(Failure::data_directory(error)),
        }
        let Recovery {
            writer: mut wal,
            mut groups,
            tombstones,
            damaged,
            corrected,
            ..
        } = recovery;
        if let Some(flip) = corrected {
            tracing::warn!(
                file = %flip.path.display(),
                offset = flip.offset,
                "{}, and has been corrected: check the disk",
                flip.what
            );
        }
        for damage in &damaged {
            tracing::error!(
                file = %damage.path.display(),
                offset = damage.offset,
                "acknowledged data is damaged: {}",
                damage.what
            );
        }
        if let Some(marker) = dir.failed_sync_marker() {
            tracing::error!(
                replicas = groups.len(),
                "an earlier fsync failed ({marker}): the replicas that are here are damaged and \
                 wait to be replaced"
            );
            let hit: Vec<GroupId> = groups.keys().copied().collect();
            wal.mark_damaged(&hit)
                .map_err(|error| to_process_failure(&EngineError::from(error)))?;
            for found in groups.values_mut() {
                found.log.damaged = true;
            }
            dir.remove_marker().map_err(Failure::data_directory)?;
        }
        Ok(Storage {
            engine,
            wal,
            groups,
            tombstones,
        })
    }

    /// Returns the engine, for example to read a state machine's stored data.
    pub fn lsm(&self) -> &Lsm {
        self.engine.lsm()
    }

    /// Returns whether acknowledged data in the log was ever found damaged. If so, the caller must
    /// declare which peers are new
    /// ([`NodeHandle::new_peers_from`](crate::handle::NodeHandle::new_peers_from)).
    pub fn was_damaged(&self) -> bool {
        self.wal.was_damaged()
    }

    /// Returns whether there are no groups and no tombstones, which means that the process has not
    /// been bootstrapped.
    pub fn is_empty(&self) -> bool {
        self.groups.is_empty() && self.tombstones.is_empty()
    }

    /// Completes snapshot installations interrupted by a crash, and collects the shards' initial
    /// state.
    pub(crate) fn recover<S: StateMachine>(
        &mut self,
        dir: &DataDir,
    ) -> Result<RecoveredState, Failure> {
        let installing = self.unfinished_installs()?;
        let keep: BTreeSet<_> = installing.values().map(|record| record.handle).collect();
        let files = SnapshotFiles::open(
            Arc::clone(dir.env()),
            dir.snapshot_dir(),
            self.lsm().options().clone(),
            &keep,
        )
        .map_err(Failure::data_directory)?;
        for (group, record) in &installing {
            self.redo_install::<S>(*group, record, &files)?;
        }
        let reader = self.engine.log_reader();
        let found = self.groups.iter().map(|(group, found)| RecoveredReplica {
            group: *group,
            log: found.log.clone(),
            tail: read_log_tail(&reader, *group, &found.log),
            applied: self.engine.applied(*group),
        });
        let tombstone = |(group, payload): (&GroupId, &bytes::Bytes)| RecoveredTombstone {
            group: *group,
            payload: payload.clone(),
            applied: self.engine.applied(*group),
        };
        Ok(RecoveredState {
            groups: found.collect(),
            tombstones: self.tombstones.iter().map(tombstone).collect(),
            files,
        })
    }

    /// Repeats a snapshot installation that a crash interrupted, and records its completion in the
    /// log. The result is the same as if the crash had happened just after the installation.
    fn redo_install<S: StateMachine>(
        &mut self,
        group: GroupId,
        record: &InstallRecord,
        files: &SnapshotFiles,
    ) -> Result<(), Failure> {
        let found = self.groups.get_mut(&group);
        let log = &mut found.expect("the record stands in this group's log").log;
        let Some((snapshot, payload)) = log.installing.take() else {
            return Ok(());
        };
        let drop: Vec<_> = record.dropped_regions().flat_map(S::ranges).collect();
        let ingestion = Ingestion {
            group,
            snapshot,
            state: &record.after,
            state_key: S::state_key(group),
            drop: &drop,
            handle: record.handle,
        };
        match install::ingest(&self.engine, files, &ingestion) {
            Ok(()) => {}
            // The received snapshot is unusable. Only this replica is damaged; the others continue
            // (D7).
            Err(error) if matches!(error.kind(), ErrorKind::Refused | ErrorKind::Unusable) => {
                tracing::error!(%group, %snapshot, "a snapshot cannot be installed: {error}");
                log.installing = Some((snapshot, payload));
                log.damaged = true;
                return Ok(());
            }
            Err(error) => return Err(to_process_failure(&error)),
        }
        let installed = Record::Installed {
            group,
            snapshot,
            payload: payload.clone(),
        };
        let appended = self.wal.append(&Batch::from(vec![installed]));
        appended
            .and_then(|_| self.wal.sync())
            .map_err(|error| to_process_failure(&EngineError::from(error)))?;
        log.installed = Some((snapshot, payload));
        files
            .discard(record.handle)
            .map_err(Failure::data_directory)?;
        tracing::info!(%group, %snapshot, "finished the installation of a snapshot");
        Ok(())
    }

    fn unfinished_installs(&self) -> Result<BTreeMap<GroupId, InstallRecord>, Failure> {
        let mut unfinished = BTreeMap::new();
        for (group, found) in &self.groups {
            if let Some((_, payload)) = &found.log.installing {
                let record = InstallRecord::decode(payload)
                    .map_err(|error| Failure::storage(format!("group {group}: {error}")))?;
                unfinished.insert(*group, record);
            }
        }
        Ok(unfinished)
    }
}

/// Reads the newest entries of a group's log, up to the in-memory limits. After a read error they
/// are read on demand instead, and the error is handled then.
fn read_log_tail(reader: &WalReader, group: GroupId, log: &RecoveredGroup) -> Vec<Entry> {
    let (truncated, last) = (log.truncated.index, log.last.index);
    let mut count = (last.0 - truncated.0).min(TAIL_ENTRIES);
    while count > 0 {
        let from = LogIndex(last.0 - count + 1);
        match reader.entries(group, from, last, TAIL_BYTES) {
            Ok(entries) if entries.last().is_some_and(|entry| entry.id == log.last) => {
                return entries;
            }
            Ok(_) => count /= 2,
            Err(error) => {
                tracing::warn!(%group, "cannot read the end of the log: {error}");
                return Vec::new();
            }
        }
    }
    Vec::new()
}

/// Converts an engine error into the failure with which the process exits.
pub(crate) fn to_process_failure(error: &EngineError) -> Failure {
    match error.kind() {
        ErrorKind::Refused => Failure::configuration(error),
        ErrorKind::Failed => Failure::FailedSync(error.to_string()),
        ErrorKind::Retry if is_resource_shortage(error) => Failure::Shortage(error.to_string()),
        ErrorKind::Retry | ErrorKind::Unusable | ErrorKind::Closed => Failure::storage(error),
    }
}

#[cfg(test)]
mod tests;
