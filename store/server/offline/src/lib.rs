//! Reads and repairs a stopped store's data directory.
//!
//! * `overlay`, `pages`: an environment that opens a directory without modifying it.
//! * `replay`: reapplies the entries that were applied but not flushed.
//! * `clock`: relates expiries to the wall clock.
//! * `pieces`: assigns each key to the region it is read from. Pure.
//! * `transactions`, `collections`: read transactional keys and Redis's collections.
//! * [`StoppedStore`]: combines these and reports damage.
//! * [`Recovery`]: recovers regions that have lost a majority of their voters. `decision` is pure.
//!
//! A directory holds one replica of each of its regions, and that replica may be stale. Damaged
//! data is skipped and reported. If a table is damaged, older data that it may have replaced or
//! removed is hidden. If the log is damaged, a region is shown as it was before the damaged entry.

mod clock;
mod collections;
mod decision;
mod overlay;
mod pages;
mod pieces;
mod recovery;
mod replay;
mod transactions;

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use tinykv_command::value::{PlacementTime, StoredValue};
use tinykv_engine::{Engine, EngineError, EngineOptions};
use tinykv_env::{DirLock, Env};
use tinykv_lsm::{Losses, Lsm, LsmError};
use tinykv_machine::apply::MachineState;
use tinykv_machine::space::{self, Space};
use tinykv_process::identity::{DataDir, IdentityRecord, Role};
use tinykv_raft::GroupId;
use tinykv_replica::RegionState;

use overlay::Overlay;
use pieces::Piece;
use replay::Replica;

pub use recovery::{BlockedRegion, RecoverableRegion, Recovery};

/// Maximum number of in-memory log segments. Opening and replaying the log write some.
const SEGMENTS_MAX: u32 = 1 << 16;

/// Size of the block cache in bytes. Everything is read once, in order.
const CACHE_BYTES: u64 = 32 << 20;

/// An error that prevents reading a directory at all.
#[derive(Debug, thiserror::Error)]
pub enum OfflineError {
    /// The directory must not take part in a recovery.
    #[error("{} cannot take part: {problem}", dir.display())]
    Unfit {
        /// The directory.
        dir: PathBuf,
        /// The reason, with the remedy.
        problem: &'static str,
    },
    /// A running store is using the directory.
    #[error("{} is in use by a running process; stop the store first", .0.display())]
    InUse(PathBuf),
    /// The directory is not a store's data directory.
    #[error("{} is not a store's data directory", .0.display())]
    NotAStore(PathBuf),
    /// Neither the log nor the LSM tree can be opened.
    #[error("{dir}: nothing in it can be read: {cause}", dir = .dir.display())]
    Unreadable {
        /// The directory.
        dir: PathBuf,
        /// The underlying error.
        cause: String,
    },
}

/// A damaged location from which data is, or may be, missing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// The file or directory.
    pub path: PathBuf,
    /// The byte offset in the file.
    pub offset: u64,
    /// A description of the damage.
    pub what: String,
    /// The first and last affected user keys, if the damage is known to be confined to that range.
    /// An empty last key means the end of the key space.
    pub keys: Option<(Bytes, Bytes)>,
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}, byte {}: {}",
            self.path.display(),
            self.offset,
            self.what
        )
    }
}

/// A stopped store's directory, open for reading. It stays locked and is not modified.
#[derive(Debug)]
pub struct StoppedStore {
    dir: PathBuf,
    /// The directory's identity, unless it is damaged.
    record: Option<Arc<IdentityRecord>>,
    lsm: Lsm,
    /// The marker that an earlier process left after a failed fsync. If present, all replicas count
    /// as damaged.
    failed_sync: Option<String>,
    /// Damage found while opening the directory.
    damage: Vec<Damage>,
    /// Damage found while reading tables.
    losses: Losses,
    replicas: BTreeMap<GroupId, Replica>,
    /// The state of each region that has one.
    regions: Vec<RegionState>,
    /// Whether there may be regions whose states are lost.
    has_unknown_regions: bool,
    /// The cluster's time, had it kept running.
    now: PlacementTime,
    /// The distance by which that time is behind the wall clock.
    clock_lag_ms: u64,
    _engine: Option<Engine>,
    _lock: Box<dyn DirLock>,
}

impl StoppedStore {
    /// Opens a directory and replays its log, entirely in memory.
    ///
    /// # Errors
    /// See [`OfflineError`]. Partial damage is not an error; [`StoppedStore::damage`] reports it.
    pub fn open(dir: &Path) -> Result<StoppedStore, OfflineError> {
        StoppedStore::open_in(&Overlay::new_shared(), &EngineOptions::default(), dir)
    }

    fn open_in(
        env: &Arc<dyn Env>,
        options: &EngineOptions,
        dir: &Path,
    ) -> Result<StoppedStore, OfflineError> {
        let mut damage = Vec::new();
        let (record, failed_sync) = check_identity(env, dir, &mut damage)?;
        let lock = lock(&**env, dir)?;
        let engine_dir = dir.join("engine");
        let opened = open_and_replay(env, options.clone(), &engine_dir, &mut damage);
        let (engine, lsm, replicas) = match opened {
            Ok((engine, replicas)) => (Some(engine.clone()), engine.lsm().clone(), replicas),
            Err(EngineError::InUse { .. }) => return Err(OfflineError::InUse(dir.to_owned())),
            Err(error) => {
                damage.push(damage_from_error(&engine_dir, &error));
                let tree = open_tree(env, &engine_dir.join("lsm"), &mut damage);
                let lsm = tree.map_err(|cause| unreadable_error(dir, &cause))?;
                (None, lsm, BTreeMap::new())
            }
        };
        let losses = Losses::default();
        let states = read_states(&lsm, &losses);
        let (mut regions, all_known) = states.map_err(|cause| unreadable_error(dir, &cause))?;
        if engine.is_some() {
            // Data of removed peers may not have been dropped yet.
            regions.retain(|state| replicas.contains_key(&state.region.id));
        }
        let wall_ms = u64::try_from(env.wall_clock().as_millis()).unwrap_or(u64::MAX);
        let clock_lag_ms = clock::read_lag_ms(env, dir);
        Ok(StoppedStore {
            dir: dir.to_owned(),
            record,
            lsm,
            failed_sync,
            damage,
            has_unknown_regions: !all_known || !losses.all().is_empty(),
            losses,
            replicas,
            regions,
            now: PlacementTime(wall_ms.saturating_sub(clock_lag_ms)),
            clock_lag_ms,
            _engine: engine,
            _lock: lock,
        })
    }

    /// Calls `each` for every unexpired pair in a range of user keys, in order, until it breaks.
    /// A value may be the head of a collection or of a paged string. An empty `upper` means unbounded.
    ///
    /// # Errors
    /// Returns [`OfflineError::Unreadable`] for failures other than damaged contents.
    pub fn read<B>(
        &self,
        lower: &[u8],
        upper: &[u8],
        each: impl FnMut(&[u8], &StoredValue) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B>, OfflineError> {
        let read = self.read_pieces(lower, upper, each);
        read.map_err(|cause| unreadable_error(&self.dir, &cause))
    }

    fn read_pieces<B>(
        &self,
        lower: &[u8],
        upper: &[u8],
        mut each: impl FnMut(&[u8], &StoredValue) -> ControlFlow<B>,
    ) -> Result<ControlFlow<B>, LsmError> {
        let snapshot = self.lsm.snapshot();
        for piece in pieces::split_range(&self.regions, lower, upper, self.has_unknown_regions) {
            let Piece { range, time } = piece;
            let now = time.max(self.now);
            let mut iter = snapshot.salvage(&range.start, &range.end, &self.losses)?;
            while iter.next()? {
                let Ok(value) = StoredValue::decode(&iter.value()) else {
                    continue;
                };
                let key = Space::Plain.user_key(iter.key());
                if !value.expired_at(now)
                    && let ControlFlow::Break(end) = each(key, &value)
                {
                    return Ok(ControlFlow::Break(end));
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Returns all damage found so far.
    pub fn damage(&self) -> Vec<Damage> {
        let lost = self.losses.all().into_iter().map(|loss| Damage {
            path: loss.file,
            offset: loss.offset,
            what: loss.reason,
            keys: pieces::to_user_range(&loss.first, &loss.last),
        });
        let stuck = self.replicas.iter().filter_map(|(group, replica)| {
            let problem = replica.problem.as_ref()?;
            let state = self.regions.iter().find(|state| state.region.id == *group);
            Some(Damage {
                path: self.dir.join("engine"),
                offset: 0,
                what: format!(
                    "region {group} is shown as of entry {}: {problem}",
                    replica.applied.index
                ),
                keys: state.and_then(|state| pieces::region_user_range(&state.region)),
            })
        });
        self.damage
            .iter()
            .cloned()
            .chain(lost)
            .chain(stuck)
            .collect()
    }

    /// Returns the number of regions that have a replica in the directory.
    pub fn region_count(&self) -> usize {
        self.regions.len()
    }

    /// Returns the number of trailing log entries that were applied although their replica does not
    /// know them to be committed.
    pub fn uncertain_entries(&self) -> u64 {
        let replicas = self.replicas.values();
        let uncertain = |it: &Replica| it.applied.index.0.saturating_sub(it.committed.0);
        replicas.map(uncertain).sum()
    }
}

/// Checks that `dir` is a store's data directory and is not in use. Returns its identity, and the marker
/// of a failed fsync, if any.
fn check_identity(
    env: &Arc<dyn Env>,
    dir: &Path,
    damage: &mut Vec<Damage>,
) -> Result<(Option<Arc<IdentityRecord>>, Option<String>), OfflineError> {
    let not_a_store = || OfflineError::NotAStore(dir.to_owned());
    if !env.exists(&dir.join("engine")).unwrap_or(false) {
        return Err(not_a_store());
    }
    drop(lock(&**env, dir)?);
    let open = |role| DataDir::open(Arc::clone(env), dir, role);
    match open(Role::Store) {
        Ok(data_dir) => Ok((
            Some(data_dir.record()),
            data_dir.failed_sync_marker().map(str::to_owned),
        )),
        Err(_) if open(Role::Placement).is_ok() => Err(not_a_store()),
        Err(failure) => {
            damage.push(Damage {
                path: dir.to_owned(),
                offset: 0,
                what: failure.to_string(),
                keys: None,
            });
            Ok((None, None))
        }
    }
}

fn lock(env: &dyn Env, dir: &Path) -> Result<Box<dyn DirLock>, OfflineError> {
    env.lock_dir(dir).map_err(|error| match error.kind() {
        io::ErrorKind::WouldBlock => OfflineError::InUse(dir.to_owned()),
        _ => unreadable_error(dir, &error),
    })
}

fn unreadable_error(dir: &Path, cause: &dyn fmt::Display) -> OfflineError {
    OfflineError::Unreadable {
        dir: dir.to_owned(),
        cause: cause.to_string(),
    }
}

/// Opens the log and the LSM tree, and replays the log into the tree.
fn open_and_replay(
    env: &Arc<dyn Env>,
    mut options: EngineOptions,
    dir: &Path,
    damage: &mut Vec<Damage>,
) -> Result<(Engine, BTreeMap<GroupId, Replica>), EngineError> {
    options.wal.segments_max = SEGMENTS_MAX;
    options.lsm.cache_bytes_max = CACHE_BYTES;
    let (engine, recovery) = loop {
        match Engine::open(Arc::clone(env), dir, options.clone()) {
            Err(EngineError::Lsm(error)) => replace_missing(env, error, damage)?,
            other => break other?,
        }
    };
    let tinykv_engine::Recovery {
        mut writer,
        groups,
        tombstones,
        damaged,
        ..
    } = recovery;
    damage.extend(damaged.into_iter().map(|damaged| Damage {
        path: damaged.path,
        offset: damaged.offset,
        what: damaged.what.to_owned(),
        keys: None,
    }));
    let replicas = replay::replay(&engine, &mut writer, &groups, &tombstones)?;
    Ok((engine, replicas))
}

/// Opens only the LSM tree.
fn open_tree(env: &Arc<dyn Env>, dir: &Path, damage: &mut Vec<Damage>) -> Result<Lsm, LsmError> {
    loop {
        let options = EngineOptions::default().lsm;
        match Lsm::open(Arc::clone(env), dir, options) {
            Err(error) => replace_missing(env, error, damage)?,
            Ok(lsm) => return Ok(lsm),
        }
    }
}

/// Replaces a missing table with an empty file, so that the tree opens and the table is reported as
/// damaged when it is read.
fn replace_missing(
    env: &Arc<dyn Env>,
    error: LsmError,
    damage: &mut Vec<Damage>,
) -> Result<(), LsmError> {
    match &error {
        LsmError::Corruption { file, reason, .. }
            if file.extension().is_some_and(|it| it == "sst") && !env.exists(file)? =>
        {
            env.create(file)?;
            damage.push(Damage {
                path: file.clone(),
                offset: 0,
                what: reason.clone(),
                keys: None,
            });
            Ok(())
        }
        _ => Err(error),
    }
}

fn damage_from_error(dir: &Path, error: &EngineError) -> Damage {
    let (path, offset) = match error {
        EngineError::Lsm(LsmError::Corruption { file, offset, .. }) => (file.clone(), *offset),
        EngineError::Damaged { path, .. } => (path.clone(), 0),
        _ => (dir.to_owned(), 0),
    };
    Damage {
        path,
        offset,
        what: format!("the log was not applied: {error}"),
        keys: None,
    }
}

/// Reads the states of all regions in the tree. Also returns whether all of them could be decoded.
fn read_states(lsm: &Lsm, losses: &Losses) -> Result<(Vec<RegionState>, bool), LsmError> {
    let (mut states, mut all_known) = (Vec::new(), true);
    let range = space::region_state_range();
    let mut iter = lsm.snapshot().salvage(&range.start, &range.end, losses)?;
    while iter.next()? {
        if space::region_of_state(iter.key()).is_some() {
            match RegionState::decode(&iter.value()) {
                Ok(state) => states.push(state),
                Err(_) => all_known = false,
            }
        }
    }
    Ok((states, all_known))
}

/// Returns a region's replicated time.
fn region_time(state: &RegionState) -> PlacementTime {
    MachineState::decode(&state.machine)
        .unwrap_or_default()
        .time
}
