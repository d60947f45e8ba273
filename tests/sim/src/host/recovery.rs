//! Recovers a process from its disk, as `store/node` does.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_engine::{Engine, EngineError, GroupRecovery, Recovery};
use tinykv_node::storage::flushed::FlushedIndexes;
use tinykv_raft::{GroupId, LogIndex};
use tinykv_replica::{
    Effects, Factory, InstallRecord, LivenessConfig, RangeOwners, RecoveredReplica, RecoveredShard,
    RecoveredTombstone, Shard, StateMachine, StoreLiveness, divide_recovered,
};
use tinykv_wal::{Batch, Damage, Record};

use super::super::event::Context;
use super::super::invariants::RecoveredLog;
use super::shards::{ShardThread, Shards};
use super::{DataLossFault, Host, ProcessState, with_reader};

/// Maximum size of the log tail passed to a replica at startup.
const TAIL_BYTES_MAX: usize = 256 << 10;

impl<S: StateMachine> Host<S> {
    /// Opens the engine and recovers the shards. The caller must execute the effects of each.
    pub(super) fn recover(
        &mut self,
        context: &mut Context,
        now: Duration,
        factory: impl Fn() -> Factory<S>,
    ) -> Result<Vec<Effects<S::Reply>>, EngineError> {
        let dir = Path::new("data");
        self.computer.failing_sync = None;
        let (engine, recovery) =
            Engine::open(self.computer.env.shared(), dir, self.options.clone())?;
        if recovery.torn_frames > 0 {
            context.report.probe("frames_cut_off");
        }
        if recovery.corrected.is_some() {
            context.report.probe("flipped_bit_corrected");
        }
        let Recovery {
            mut writer,
            mut groups,
            tombstones,
            damaged,
            ..
        } = recovery;
        let is_new = groups.is_empty() && tombstones.is_empty();
        self.check_damage(&groups, &damaged);
        if self.computer.data_loss == Some(DataLossFault::FailedSync) {
            // A real process does the same when it finds the failed-sync marker.
            let hit: Vec<GroupId> = groups.keys().copied().collect();
            writer.mark_damaged(&hit)?;
            for found in groups.values_mut() {
                found.log.damaged = true;
            }
        }
        self.check_recovered(context, &groups, &tombstones);
        let log = engine.log_reader();
        let (mut replicas, mut installed) = (Vec::new(), Batch::default());
        for (group, found) in groups {
            let mut recovered = RecoveredReplica {
                group,
                tail: Vec::new(),
                applied: found.applied,
                log: found.log,
            };
            self.finish_install(&engine, group, &mut recovered, &mut installed)?;
            let (first, last) = (
                recovered.log.truncated.index.next(),
                recovered.log.last.index,
            );
            if first <= last {
                // If this read fails, the entries are fetched later on demand.
                recovered.tail = log
                    .entries(group, first, last, TAIL_BYTES_MAX)
                    .unwrap_or_default();
                if recovered
                    .tail
                    .last()
                    .is_some_and(|entry| entry.id != recovered.log.last)
                {
                    recovered.tail.clear();
                }
            }
            replicas.push(recovered);
        }
        let tombstones = tombstones
            .into_iter()
            .map(|(group, payload)| RecoveredTombstone {
                group,
                payload,
                applied: engine.applied(group),
            })
            .collect();
        if !installed.is_empty() {
            writer.append(&installed)?;
            writer.sync()?;
        }
        self.config.log_was_damaged = writer.was_damaged();
        let found = divide_recovered(replicas, tombstones, self.shard_count);
        let (shards, effects) = self.recover_shards(&engine, found, factory, now);
        self.running = Some(ProcessState {
            is_new,
            engine,
            wal: writer,
            shards,
            next_waiter: self.life << 32,
            wal_queue: Vec::new(),
            wal_syncing: None,
            is_maintenance_due: false,
            noticed_at: Duration::ZERO,
            regions: BTreeMap::new(),
            reads: BTreeMap::new(),
            directory: context.leases.directory::<S>(self.id),
            leads: BTreeMap::new(),
            outcomes: Vec::new(),
            changed: Vec::new(),
            tails: Arc::default(),
            recordings: Arc::default(),
            next_snapshot: self.life << 32,
            flushed: FlushedIndexes::default(),
            idle_since: None,
            flush_wanted: false,
            log_is_stuck: false,
            is_log_retry_scheduled: false,
            roster: Arc::default(),
            supported: BTreeMap::new(),
            liveness: StoreLiveness::new(self.life, LivenessConfig::default()),
        });
        Ok(effects)
    }

    fn recover_shards(
        &self,
        engine: &Engine,
        found: Vec<RecoveredShard>,
        factory: impl Fn() -> Factory<S>,
        now: Duration,
    ) -> (Shards<S>, Vec<Effects<S::Reply>>) {
        let owners = Arc::<RangeOwners>::default();
        let (mut threads, mut elsewhere, mut all_effects) =
            (Vec::new(), BTreeMap::new(), Vec::new());
        for (number, part) in found.into_iter().enumerate() {
            elsewhere.extend(part.groups().map(|group| (group, number)));
            let (owners, config) = (Arc::clone(&owners), self.config.clone());
            let (shard, effects) = with_reader(&self.computer.env, engine.lsm(), |reader| {
                Shard::recover_in(owners, config, factory(), part, reader, now)
            })
            .unwrap_or_else(|error| panic!("store {} does not recover: {error}", self.id));
            threads.push(ShardThread {
                shard,
                inbox: Vec::new(),
                run_scheduled: false,
            });
            all_effects.push(effects);
        }
        (
            Shards {
                threads,
                moved_groups: elsewhere,
            },
            all_effects,
        )
    }

    /// Asserts that recovery detects real damage and reports no false damage.
    fn check_damage(&self, groups: &BTreeMap<GroupId, GroupRecovery>, damaged: &[Damage]) {
        match self.computer.data_loss {
            Some(DataLossFault::DamagedLog) => assert!(
                groups.values().all(|found| found.log.damaged),
                "D6: damage below the watermark is not seen: {groups:?}"
            ),
            Some(
                DataLossFault::FailedSync
                | DataLossFault::CrashedAtFailedSync
                | DataLossFault::LostTail,
            ) => {}
            None => assert!(
                damaged.is_empty(),
                "D5: a crash looks like damage: {damaged:?} in {:?}",
                Vec::from_iter(groups.iter().filter(|(_, it)| it.log.damaged))
            ),
        }
    }

    /// Checks that recovery lost no durable data (D3, R5).
    fn check_recovered(
        &self,
        context: &mut Context,
        groups: &BTreeMap<GroupId, GroupRecovery>,
        tombstones: &BTreeMap<GroupId, Bytes>,
    ) {
        let living = groups.iter().map(|(group, found)| (*group, &found.log));
        let found = RecoveredLog {
            groups: living.collect(),
            dead: tombstones.keys().copied().collect(),
            is_damaged: self.computer.data_loss == Some(DataLossFault::DamagedLog),
        };
        let applied = |group| {
            groups
                .get(&group)
                .map_or(LogIndex(0), |found| found.applied)
        };
        let durable = &mut context.invariants.durable;
        let checked = durable.on_recovered(self.id, &found, applied);
        checked.unwrap_or_else(|violation| panic!("{violation}"));
    }

    /// Repeats a snapshot installation that a crash interrupted.
    fn finish_install(
        &self,
        engine: &Engine,
        group: GroupId,
        recovered: &mut RecoveredReplica,
        installed: &mut Batch,
    ) -> Result<(), EngineError> {
        let Some((snapshot, payload)) = recovered.log.installing.take() else {
            return Ok(());
        };
        let record = InstallRecord::decode(&payload).expect("written by the shard");
        let ingest = self.ingest(group, snapshot.index, &record)?;
        engine.install(group, snapshot, &ingest)?;
        recovered.applied = engine.applied(group);
        recovered.log.installed = Some((snapshot, payload.clone()));
        installed.push(Record::Installed {
            group,
            snapshot,
            payload,
        });
        Ok(())
    }
}
