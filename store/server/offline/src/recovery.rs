//! Operator-initiated recovery of regions that have lost a majority of their voters.
//!
//! The replica to recover from, and the peers that remain, are chosen from the contents of all
//! directories together. Committed membership changes are then appended to that replica's log
//! ([`tinykv_replica::forced_removal_entries`]), and its damage mark, if any, is cleared. Each region is
//! recovered in one durable step, so rerunning an interrupted recovery completes it.
//!
//! The removed peers are not members of the new epoch, so their votes no longer count. If one
//! returns after all, it is informed of its removal and destroys itself.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use tinykv_engine::{Engine, EngineError, EngineOptions};
use tinykv_env::{Env, OsEnv};
use tinykv_keys::Bounds;
use tinykv_node::storage::Storage;
use tinykv_process::failure::Failure;
use tinykv_process::identity::{DataDir, Identity, Role};
use tinykv_raft::{Entry, EntryId, GroupId, HardState};
use tinykv_replica::{Peer, Region};
use tinykv_wal::{Batch, Record};

use crate::decision::{Decision, RegionPlan, ReplicaView, decide};
use crate::overlay::Overlay;
use crate::{OfflineError, StoppedStore, pieces, unreadable_error};

/// A recovery plan for the directories of some stopped stores.
#[derive(Debug)]
pub struct Recovery {
    /// Regions that will continue without a majority of their voters.
    pub recoverable: Vec<RecoverableRegion>,
    /// Regions that cannot be recovered from these directories.
    pub blocked: Vec<BlockedRegion>,
    /// Number of regions that need no recovery.
    pub with_quorum: usize,
    /// The region of each replica in these directories.
    known: Vec<Region>,
    /// The ids of the directories' stores.
    pub stores: Vec<u64>,
    /// The id of their cluster, unless no identity can be read.
    pub cluster_id: Option<u64>,
}

/// A region that will be recovered.
#[derive(Debug)]
pub struct RecoverableRegion {
    /// The region.
    pub region: u64,
    /// The region's range of user keys, or `None` if it has none. An empty end means unbounded.
    pub keys: Option<(Bytes, Bytes)>,
    /// The directory of the replica with the longest log.
    pub dir: PathBuf,
    /// The store of that replica.
    pub store: u64,
    /// The index and term of that replica's last entry.
    pub last: (u64, u64),
    /// Stores whose replicas remain members.
    pub survivors: Vec<u64>,
    /// Stores whose replicas are removed from the region.
    pub removed: Vec<u64>,
    /// Whether the replica was marked as damaged, in which case more than its last writes may be
    /// missing.
    pub was_damaged: bool,
    log_update: LogUpdate,
}

/// A region that cannot be recovered.
#[derive(Debug)]
pub struct BlockedRegion {
    /// The region.
    pub region: u64,
    /// As in [`RecoverableRegion::keys`].
    pub keys: Option<(Bytes, Bytes)>,
    /// The reason the region cannot be recovered.
    pub reason: String,
}

/// The changes to write to one region's log.
#[derive(Debug)]
struct LogUpdate {
    group: GroupId,
    /// The log's last entry at planning time. It must be unchanged when the step is written.
    log_last: EntryId,
    /// The entry up to which to truncate the log, if the tree is ahead of the log.
    truncate: Option<EntryId>,
    entries: Vec<Entry>,
    hard_state: HardState,
}

impl Recovery {
    /// Inspects the directories of stopped stores and plans their recovery, without modifying them.
    ///
    /// # Errors
    /// Fails if a directory cannot be read or is in use, or if the others show that it is foreign or
    /// outdated.
    pub fn plan(dirs: &[PathBuf]) -> Result<Recovery, OfflineError> {
        Recovery::plan_in(&Overlay::new_shared(), &EngineOptions::default(), dirs)
    }

    /// Like [`Recovery::plan`], but reads from `scratch`, whose contents are useless afterwards.
    ///
    /// # Errors
    /// See [`Recovery::plan`].
    pub fn plan_in(
        scratch: &Arc<dyn Env>,
        options: &EngineOptions,
        dirs: &[PathBuf],
    ) -> Result<Recovery, OfflineError> {
        let stores: Vec<StoppedStore> = dirs
            .iter()
            .map(|dir| StoppedStore::open_in(scratch, options, dir))
            .collect::<Result<_, _>>()?;
        let mut regions: BTreeMap<GroupId, Vec<(&StoppedStore, ReplicaView)>> = BTreeMap::new();
        for store in &stores {
            if store.replicas.is_empty() && !store.regions.is_empty() {
                let cause = "its log cannot be applied, so no region can be recovered from it; `export \
                             --data-dir` saves what the tables hold";
                return Err(unreadable_error(&store.dir, &cause));
            }
            for (group, view) in store.views() {
                regions.entry(group).or_default().push((store, view));
            }
        }
        let identities = check_identities(&stores)?;
        let mut recovery = Recovery {
            known: regions
                .values()
                .flatten()
                .map(|(_, it)| it.state.region.clone())
                .collect(),
            stores: identities.iter().map(|it| it.member_id).collect(),
            cluster_id: identities.first().map(|it| it.cluster_id),
            recoverable: Vec::new(),
            blocked: Vec::new(),
            with_quorum: 0,
        };
        let mut records = stores.iter().filter_map(|it| it.record.as_ref());
        let may_raise_epoch = records.any(|it| it.versions().allows_raised_epochs());
        for (group, found) in regions {
            let (stores, views): (Vec<&StoppedStore>, Vec<ReplicaView>) = found.into_iter().unzip();
            match decide(&views, &recovery.known, may_raise_epoch) {
                Decision::HasQuorum => recovery.with_quorum += 1,
                Decision::Blocked(reason) => recovery.blocked.push(BlockedRegion {
                    region: group.0,
                    keys: views
                        .first()
                        .and_then(|it| pieces::region_user_range(&it.state.region)),
                    reason,
                }),
                Decision::Recover(continuation) => {
                    let best = continuation.best;
                    match stores[best].plan_region(group, &views[best], continuation) {
                        Ok(continued) => recovery.recoverable.push(continued),
                        Err(blocked) => recovery.blocked.push(blocked),
                    }
                }
            }
        }
        Ok(recovery)
    }

    /// Returns whether a replica in the directories has some of these routing keys. An empty end means
    /// unbounded.
    pub fn has_keys(&self, start: &[u8], end: &[u8]) -> bool {
        let keys = Bounds::new(start, end);
        self.known
            .iter()
            .any(|it| keys.overlaps(&Bounds::new(&it.start, &it.end)))
    }

    /// Executes the plan durably. The stores can be started afterwards.
    ///
    /// # Errors
    /// Fails if a directory has changed since planning, or cannot be written. Completed steps
    /// remain in effect, and a new plan finishes the recovery.
    pub fn execute(&self) -> Result<(), Failure> {
        self.execute_in(&OsEnv::shared(), &EngineOptions::default())
    }

    /// Like [`Recovery::execute`], but writes to `env`.
    ///
    /// # Errors
    /// See [`Recovery::execute`].
    pub fn execute_in(&self, env: &Arc<dyn Env>, options: &EngineOptions) -> Result<(), Failure> {
        let mut by_dir: BTreeMap<&Path, Vec<&RecoverableRegion>> = BTreeMap::new();
        for continued in &self.recoverable {
            by_dir.entry(&continued.dir).or_default().push(continued);
        }
        by_dir
            .into_iter()
            .try_for_each(|(dir, regions)| write(env, options, dir, &regions))
    }
}

impl StoppedStore {
    /// Returns a view of every replica that has a region state.
    fn views(&self) -> impl Iterator<Item = (GroupId, ReplicaView)> {
        self.regions.iter().filter_map(|state| {
            let group = state.region.id;
            let replica = self.replicas.get(&group)?;
            let is_ahead = (replica.last).is_some_and(|last| replica.applied.index > last.index);
            // Applied and flushed data needs no log, so the log restarts after it.
            let problem = replica.problem.clone().filter(|_| !is_ahead);
            let view = ReplicaView {
                peer: replica.peer,
                state: state.clone(),
                settled: replica.settled.as_ref().unwrap_or(&state.region).clone(),
                last: match replica.last {
                    Some(last) if !is_ahead => last,
                    _ => replica.applied,
                },
                term: replica.term,
                is_damaged: replica.is_damaged || is_ahead || self.failed_sync.is_some(),
                problem,
            };
            Some((group, view))
        })
    }

    fn plan_region(
        &self,
        group: GroupId,
        view: &ReplicaView,
        continuation: RegionPlan,
    ) -> Result<RecoverableRegion, BlockedRegion> {
        let keys = pieces::region_user_range(&view.state.region);
        let log_last = self.replicas.get(&group).and_then(|replica| replica.last);
        let Some(log_last) = log_last else {
            let reason = "it comes from a split that its parent has yet to apply: start the stores \
                          once, stop them, and recover again";
            return Err(BlockedRegion {
                region: group.0,
                keys,
                reason: reason.to_owned(),
            });
        };
        let RegionPlan { entries, term, .. } = continuation;
        let end = entries.last().map_or(view.last, |entry| entry.id);
        let stores = |peers: &[Peer]| peers.iter().map(|peer| peer.store.0).collect();
        Ok(RecoverableRegion {
            region: group.0,
            keys,
            dir: self.dir.clone(),
            store: view.peer.store.0,
            last: (view.last.index.0, view.last.term.0),
            survivors: stores(&continuation.survivors),
            removed: stores(&continuation.removed),
            was_damaged: view.is_damaged,
            log_update: LogUpdate {
                group,
                log_last,
                truncate: (view.last.index > log_last.index).then_some(view.last),
                entries,
                hard_state: HardState {
                    term,
                    vote: None,
                    commit: end.index,
                },
            },
        })
    }
}

/// Returns the identities of the stores, provided that they are the current stores of one cluster.
fn check_identities(stores: &[StoppedStore]) -> Result<Vec<Identity>, OfflineError> {
    let records = || {
        stores
            .iter()
            .filter_map(|it| Some((&it.dir, it.record.as_ref()?)))
    };
    let mut identities: Vec<Identity> = Vec::new();
    for (dir, record) in records() {
        let Some(identity) = record.identity() else {
            continue;
        };
        let (store, starts) = (identity.member_id, record.starts());
        let known = || records().map(|(_, it)| it.registrations());
        let problem = if identities
            .iter()
            .any(|it| it.cluster_id != identity.cluster_id)
        {
            "it belongs to another cluster than the directory before it"
        } else if identities.iter().any(|it| it.member_id == store) {
            "another directory belongs to the same store: name only the one that ran last"
        } else if known().any(|it| it.departed.contains(&store)) {
            "its store was removed from the cluster: leave it out"
        } else if known().any(|it| it.starts.get(&store).is_some_and(|it| !starts.follows(*it))) {
            "its store has run on a newer copy: name that one, or leave it out"
        } else {
            identities.push(identity);
            continue;
        };
        return Err(OfflineError::Unfit {
            dir: dir.clone(),
            problem,
        });
    }
    Ok(identities)
}

/// Appends the recovery entries to the logs of the given regions in one store.
fn write(
    env: &Arc<dyn Env>,
    options: &EngineOptions,
    path: &Path,
    regions: &[&RecoverableRegion],
) -> Result<(), Failure> {
    let dir = DataDir::open(Arc::clone(env), path, Role::Store)?;
    // Open the storage as the next start would, which records any failed fsync in the log.
    drop(Storage::open(&dir, options.clone())?);
    let failed = |error: EngineError| Failure::storage(format!("{}: {error}", path.display()));
    let opened = Engine::open(Arc::clone(dir.env()), &dir.engine_dir(), options.clone());
    let (_engine, mut recovery) = opened.map_err(failed)?;
    let mut batch = Batch::default();
    for RecoverableRegion {
        log_update: step, ..
    } in regions
    {
        let found = recovery.groups.get(&step.group);
        if found.is_none_or(|found| found.log.last != step.log_last) {
            let what = "has changed since the plan was made: plan again";
            return Err(Failure::storage(format!("{} {what}", path.display())));
        }
        batch.extend(step.records());
    }
    let wal = &mut recovery.writer;
    let mut write = || {
        wal.append(&batch)?;
        wal.sync()?;
        let groups: Vec<GroupId> = regions.iter().map(|it| it.log_update.group).collect();
        wal.clear_damage(&groups)
    };
    write().map_err(|error| failed(error.into()))
}

impl LogUpdate {
    fn records(&self) -> Batch {
        let group = self.group;
        let truncated = self.truncate.map(|upto| Record::Truncated { group, upto });
        let entries = (!self.entries.is_empty()).then(|| Record::Entries {
            group,
            entries: self.entries.clone(),
        });
        let hard_state = Record::HardState {
            group,
            hard_state: self.hard_state,
        };
        let records = truncated.into_iter().chain(entries).chain([hard_state]);
        Batch::from(records.collect::<Vec<_>>())
    }
}
