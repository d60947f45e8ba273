//! Opens the log and the tree, and checks that they are consistent.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use tinykv_env::{Env, create_dir_durably};
use tinykv_lsm::Lsm;
use tinykv_raft::{GroupId, LogIndex};
use tinykv_wal::{Damage, RecoveredGroup, Spill, Wal};

use crate::{Engine, EngineError, EngineOptions};

/// The state recovered at startup, and the log writer.
#[derive(Debug)]
pub struct Recovery {
    /// The log writer, which has a single owner.
    pub writer: Wal,
    /// All live groups in this engine.
    pub groups: BTreeMap<GroupId, GroupRecovery>,
    /// The payloads of the tombstones that have not been forgotten.
    pub tombstones: BTreeMap<GroupId, Bytes>,
    /// Damage found at this startup. Groups that may be affected have [`RecoveredGroup::damaged`]
    /// set, at this and every later startup (D6).
    pub damaged: Vec<Damage>,
    /// A flipped bit at the end of the log that this startup has corrected. Nothing was lost.
    pub corrected: Option<Damage>,
    /// The number of log frames discarded after a torn tail. They were never acknowledged as
    /// durable.
    pub torn_frames: u64,
}

/// A group's recovered state, from both the log and the tree.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct GroupRecovery {
    /// The state recovered from the log.
    pub log: RecoveredGroup,
    /// The applied index that is durable in the tree. Later entries are applied again. It is 0 for
    /// a group that has yet to be created by replaying another group's entry (invariant 7).
    pub applied: LogIndex,
}

/// See [`Engine::open`].
pub(crate) fn open(
    env: Arc<dyn Env>,
    dir: &Path,
    options: EngineOptions,
) -> Result<(Engine, Recovery), EngineError> {
    options.validate()?;
    if dir.as_os_str().is_empty() {
        let what = "the path of the directory is empty; `.` is the current one";
        return Err(EngineError::InvalidOptions(what.to_owned()));
    }
    create_dir_durably(&*env, dir)?;
    let lock = env.lock_dir(dir).map_err(|e| match e.kind() {
        io::ErrorKind::WouldBlock => EngineError::InUse {
            dir: dir.to_owned(),
        },
        _ => EngineError::from(e),
    })?;
    let (wal_dir, lsm_dir) = (dir.join("wal"), dir.join("lsm"));
    // Inspect the tree first, because opening the log or the tree writes to disk.
    let tree = Lsm::look(&env, &lsm_dir)?;
    let tree_is_used = tree.as_ref().is_some_and(|applied| !applied.is_empty());
    if tree_is_used && !Wal::exists(&*env, &wal_dir)? {
        return Err(missing_dir_error(
            wal_dir,
            "the tree holds data from the log",
        ));
    }
    let (mut writer, recovered) = Wal::open(env.clone(), &wal_dir, options.wal)?;
    if tree.is_none() && !(recovered.groups.is_empty() && recovered.tombstones.is_empty()) {
        return Err(missing_dir_error(lsm_dir, "the log contains groups"));
    }
    let lsm = Lsm::open(env, &lsm_dir, options.lsm)?;
    let spill = Spill::open(writer.reader(), dir.join("spill"))?;
    let engine = Engine::new(dir, lock, lsm, writer.reader(), spill);

    let mut damaged = recovered.damaged;
    let with_tree = |(group, log): (GroupId, RecoveredGroup)| {
        let applied = engine.flushed(group);
        (group, GroupRecovery { log, applied })
    };
    let mut groups: BTreeMap<_, _> = recovered.groups.into_iter().map(with_tree).collect();
    // If the tree has a group with neither a birth nor a tombstone in the log, the log has lost all
    // of that group's records.
    for (origin, applied) in engine.lsm().flushed() {
        let (group, applied) = (GroupId(origin.0), LogIndex(applied));
        if !recovered.tombstones.contains_key(&group) {
            let log = RecoveredGroup::default();
            groups
                .entry(group)
                .or_insert(GroupRecovery { log, applied });
        }
    }
    let found = mark_inconsistent_groups(&engine, &mut groups);
    if !found.is_empty() {
        let hit: Vec<GroupId> = groups
            .iter()
            .filter_map(|(group, found)| found.log.damaged.then_some(*group))
            .collect();
        writer.mark_damaged(&hit)?;
        damaged.extend(found);
    }
    let recovery = Recovery {
        writer,
        groups,
        tombstones: recovered.tombstones,
        damaged,
        corrected: recovered.corrected,
        torn_frames: recovered.torn_frames,
    };
    Ok((engine, recovery))
}

/// Returns the error for a missing log or tree directory.
fn missing_dir_error(path: PathBuf, though: &str) -> EngineError {
    EngineError::Damaged {
        path,
        what: format!("it is missing, though {though}"),
    }
}

/// Marks groups as damaged if their log and tree states contradict each other, which means that
/// acknowledged data is lost. Returns the damage found.
///
/// This also detects two losses that the watermark cannot: the log's last frames, if the tree has
/// flushed their contents, and groups that are missing from the log entirely.
fn mark_inconsistent_groups(
    engine: &Engine,
    groups: &mut BTreeMap<GroupId, GroupRecovery>,
) -> Vec<Damage> {
    let mut damage = Vec::new();
    for found in groups.values_mut() {
        let (log, applied) = (&mut found.log, found.applied);
        let what = if applied > log.last.index {
            "the log of a group ends before the tree's applied index"
        } else if applied.0 > 0 && applied < log.truncated.index && log.installing.is_none() {
            "the log of a group is truncated beyond the tree's applied index"
        } else {
            continue;
        };
        if !log.damaged {
            damage.push(Damage {
                path: engine.dir().to_owned(),
                offset: 0,
                what,
            });
            log.damaged = true;
        }
    }
    damage
}
