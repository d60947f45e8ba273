//! Takes, sends, stores and installs snapshots, and deletes the data of removed peers.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use tinykv_engine::EngineError;
use tinykv_env::{Env, is_shortage};
use tinykv_lsm::{Ingest, LsmError, OriginId, WriteBatch};
use tinykv_raft::{GroupId, LogIndex};
use tinykv_replica::{
    DestroyRequest, Event, InstallRecord, KeyRange, RegionState, SnapshotHandle, SnapshotInstall,
    SnapshotSend, StateMachine, read_pairs,
};

use super::super::event::Context;
use super::work::SPACE_WAIT;
use super::{Host, HostError, Job, Work};

pub(super) const SNAPSHOTS: &str = "snapshots";
/// The names of a snapshot's two tables, for the keys below and above the region's state key.
const DATA: [&str; 2] = ["low", "high"];

impl<S: StateMachine> Host<S> {
    pub(super) fn send_snapshot(
        &mut self,
        context: &mut Context,
        send: SnapshotSend,
    ) -> Result<(), HostError> {
        context.report.probe("snapshot_sent");
        let Some(running) = &self.running else {
            return Ok(());
        };
        let engine = &running.engine;
        engine.keep_log(send.message.group, send.metadata.last.index);
        let snapshot = running.engine.lsm().snapshot();
        let mut data = Vec::new();
        let mut is_read = true;
        for range in &send.ranges {
            match read_pairs(&snapshot, range) {
                Ok(pairs) => data.extend(pairs),
                // This transfer fails, and the leader sends another snapshot.
                Err(LsmError::Io { source }) if is_shortage(&source) => is_read = false,
                Err(error) if self.computer.explains(&error) => is_read = false,
                Err(error) => return Err(self.failure(&error)),
            }
        }
        data.sort();
        let to = send.message.to;
        if is_read && self.destination(to.store).is_some() {
            context.send_snapshot(self.id, self.life, send, data);
        } else {
            context.snapshot_sent(self.id, self.life, send.message.group, to.id, false);
        }
        Ok(())
    }

    pub(super) fn keep_snapshot(
        &self,
        handle: SnapshotHandle,
        pairs: &[(Bytes, Bytes)],
    ) -> Result<(), EngineError> {
        let env = self.computer.env.shared();
        let dir = Path::new(SNAPSHOTS);
        env.create_dir_all(dir)?;
        env.sync_dir(Path::new(""))?;
        // The region's state key sorts in the middle of its data.
        let middle = pairs.partition_point(|(key, _)| *key < S::state_key(GroupId(0)));
        for (table, pairs) in DATA.into_iter().zip([&pairs[..middle], &pairs[middle..]]) {
            let path = snapshot_path(handle, table);
            let mut writer = tinykv_lsm::SstWriter::create(&env, &path, &self.options.lsm)?;
            for (key, value) in pairs {
                writer.add(key, value)?;
            }
            if writer.finish()?.is_none() && env.exists(&path)? {
                env.remove_file(&path)?;
            }
        }
        env.sync_dir(dir)?;
        Ok(())
    }

    /// Removes a snapshot's files from a small disk. Other disks have the room to keep them.
    pub(super) fn discard_snapshot(&self, handle: SnapshotHandle) {
        if self.small_disk.is_some() {
            for table in DATA.into_iter().chain(["meta"]) {
                // An empty table has no file.
                let _ = self.computer.env.remove_file(&snapshot_path(handle, table));
            }
        }
    }

    /// Installs a snapshot. Runs as a pool job, some time after the shard requested it.
    pub(super) fn install(
        &mut self,
        context: &mut Context,
        install: SnapshotInstall,
    ) -> Result<(), HostError> {
        let again = install.clone();
        let SnapshotInstall {
            group,
            peer,
            snapshot,
            state,
            drop,
            handle,
        } = install;
        let result = self
            .ingest_of(group, snapshot.index, &state, &drop, handle)
            .and_then(|ingest| match &self.running {
                Some(running) => running.engine.install(group, snapshot, &ingest),
                None => Ok(()),
            });
        if let Err(error) = result {
            return match self.engine_failure(&error) {
                Some(failure) => Err(failure),
                None => {
                    let job = Job::Install(Box::new(again));
                    context.after(SPACE_WAIT, self.id, self.life, Work::Job(job));
                    Ok(())
                }
            };
        }
        context.report.probe("snapshot_installed");
        self.discard_snapshot(handle);
        let event = Event::SnapshotInstalled {
            group,
            peer: peer.id,
            snapshot,
            result: Ok(()),
        };
        self.post(context, event);
        Ok(())
    }

    /// Builds the ingest that installs a received snapshot, from its record in the log.
    pub(super) fn ingest(
        &self,
        group: GroupId,
        index: LogIndex,
        record: &InstallRecord,
    ) -> Result<Ingest, EngineError> {
        let drop: Vec<KeyRange> = record.dropped_regions().flat_map(S::ranges).collect();
        self.ingest_of(group, index, &record.after, &drop, record.handle)
    }

    fn ingest_of(
        &self,
        group: GroupId,
        index: LogIndex,
        state: &RegionState,
        drop: &[KeyRange],
        handle: SnapshotHandle,
    ) -> Result<Ingest, EngineError> {
        let env = self.computer.env.shared();
        let meta = snapshot_path(handle, "meta");
        if env.exists(&meta)? {
            env.remove_file(&meta)?;
        }
        let mut writer = tinykv_lsm::SstWriter::create(&env, &meta, &self.options.lsm)?;
        writer.add(&S::state_key(group), &state.encode())?;
        writer.finish()?;
        env.sync_dir(Path::new(SNAPSHOTS))?;
        let mut files = vec![meta];
        for data in DATA.map(|table| snapshot_path(handle, table)) {
            if env.exists(&data)? {
                files.push(data);
            }
        }
        Ok(Ingest {
            drop: drop.iter().map(bounds).collect(),
            files,
            applied: Some((OriginId(group.0), index.0)),
        })
    }

    /// Deletes a removed peer's data. Runs as a pool job, like [`Host::install`].
    pub(super) fn destroy(
        &mut self,
        context: &mut Context,
        destroy: &DestroyRequest,
    ) -> Result<(), HostError> {
        let mut batch = WriteBatch::new();
        batch.delete(S::state_key(destroy.group));
        batch.forget(OriginId(destroy.group.0));
        let drop = destroy.drop.iter().map(bounds).collect();
        let done = self.engine(|running| {
            running.engine.write(&batch)?;
            let lsm = running.engine.lsm();
            lsm.ingest(&Ingest {
                drop,
                files: Vec::new(),
                applied: None,
            })?;
            lsm.flush()?;
            Ok(())
        })?;
        if !done {
            let job = Job::Destroy(Box::new(destroy.clone()));
            context.after(SPACE_WAIT, self.id, self.life, Work::Job(job));
            return Ok(());
        }
        let event = Event::Destroyed {
            group: destroy.group,
            peer: destroy.peer,
        };
        self.post(context, event);
        Ok(())
    }
}

fn bounds(range: &KeyRange) -> (Bytes, Bytes) {
    (range.start.clone(), range.end.clone())
}

fn snapshot_path(handle: SnapshotHandle, what: &str) -> PathBuf {
    Path::new(SNAPSHOTS).join(format!("{:016x}.{what}", handle.0))
}
