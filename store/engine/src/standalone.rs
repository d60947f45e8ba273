//! The single-node store: a log and a tree with one local group and no consensus.
//!
//! Each write is encoded once and becomes one entry in the local group's log. The tree stores that
//! entry's index as its applied index. Writes that arrive during a commit are committed together
//! afterwards, with one append, one fsync and one insertion. A calling thread leads each commit
//! (`commit`), so writes need no handoff to a dedicated writer thread. A write that meets no other
//! is encoded straight into the log's buffer.

mod background;
mod checkpoint;
mod command;
mod commit;
mod scan;
mod write;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tinykv_sync::thread::JoinHandle;

use bytes::Bytes;
use tinykv_env::{Env, OsEnv};
use tinykv_lsm::{Snapshot, Statistics, WriteBatch};
use tinykv_raft::{EntryId, GroupId, HardState, LogIndex, Term};
use tinykv_sync::Mutex;
use tinykv_wal::{Batch, Record};

use crate::{Engine, EngineError, Recovery, StandaloneOptions};

use commit::{Committer, Log};
pub use scan::{Direction, Scan};
use write::Write;

/// The only group in a standalone store's log.
const LOCAL_GROUP: GroupId = GroupId(1);
/// The only term, since there are no elections.
const TERM: Term = Term(1);

/// The point at which a write is acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// Acknowledged once it is on disk. The write survives power loss.
    Synced,
    /// Acknowledged once it is passed to the operating system. The write survives a process crash,
    /// but may not survive power loss. The surviving writes are always a prefix of all writes.
    Buffered,
}

/// An embedded, durable, ordered key-value store. Threads can share it by reference or in an `Arc`.
///
/// Dropping the store stops its threads. [`Standalone::close`] also syncs the log and reports
/// errors.
#[derive(Debug)]
pub struct Standalone {
    inner: Arc<Inner>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

/// State shared by callers and background threads.
#[derive(Debug)]
struct Inner {
    env: Arc<dyn Env>,
    engine: Engine,
    options: StandaloneOptions,
    committer: Committer,
    /// The time at which the last compaction filter pass was scheduled; initially the time of
    /// opening.
    last_filter_pass: Mutex<Duration>,
}

/// A point-in-time view of the store. It remains readable regardless of later changes to the store.
#[derive(Clone, Debug)]
pub struct StandaloneSnapshot {
    snapshot: Snapshot,
}

impl Standalone {
    /// Opens or creates a store in a local directory, such as `"db"`. [`Standalone::open`] does the
    /// same in any environment.
    pub fn open_dir(
        dir: impl AsRef<Path>,
        options: StandaloneOptions,
    ) -> Result<Standalone, EngineError> {
        Standalone::open(OsEnv::shared(), dir.as_ref(), options)
    }

    /// Opens or creates a store in `dir`, and replays the writes that were not flushed.
    ///
    /// # Errors
    /// See [`EngineError::kind`]. Returns `Damaged` if acknowledged writes are unreadable, because
    /// there is no replica to restore them from.
    pub fn open(
        env: Arc<dyn Env>,
        dir: &Path,
        options: StandaloneOptions,
    ) -> Result<Standalone, EngineError> {
        options.validate()?;
        let (engine, recovery) = Engine::open(env.clone(), dir, options.engine.clone())?;
        let log = init_log(&engine, recovery)?;
        let inner = Arc::new(Inner {
            last_filter_pass: Mutex::new(env.now()),
            env,
            engine,
            committer: Committer::new(log, &options),
            options,
        });
        inner.replay()?;
        let threads = background::start(&inner)?;
        Ok(Standalone {
            inner,
            threads: Mutex::new(threads),
        })
    }

    /// Sets the value of a key.
    pub fn put(
        &self,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
        durability: Durability,
    ) -> Result<(), EngineError> {
        let write = Write::put(key.into(), value.into());
        self.inner.write(write, durability)
    }

    /// Removes a key. Removing a missing key is not an error.
    pub fn delete(&self, key: impl Into<Bytes>, durability: Durability) -> Result<(), EngineError> {
        self.inner.write(Write::delete(key.into()), durability)
    }

    /// Writes a batch atomically: all of it becomes visible at once, and a crash preserves all of
    /// it or none.
    ///
    /// # Errors
    /// After a `Refused` or `Retry` error, nothing was written. After `Failed`, the batch may or
    /// may not have been applied, and every later write fails with the same error (D4).
    pub fn write(&self, batch: WriteBatch, durability: Durability) -> Result<(), EngineError> {
        self.inner.write(Write::Batch(batch), durability)
    }

    /// Returns the value of a key, or `None` if the key does not exist.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.snapshot()?.get(key)
    }

    /// Returns the values of several keys from one snapshot, in the order of `keys`.
    pub fn multi_get<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<Bytes>>, EngineError> {
        self.snapshot()?.multi_get(keys)
    }

    /// Returns an iterator over the keys and values in `start..end`, read from one snapshot in the
    /// given direction. An empty `end` means no upper bound.
    pub fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Scan, EngineError> {
        self.snapshot()?.scan(start, end, direction)
    }

    /// Returns a snapshot of the store's current state.
    pub fn snapshot(&self) -> Result<StandaloneSnapshot, EngineError> {
        self.inner.committer.check_open()?;
        Ok(StandaloneSnapshot {
            snapshot: self.inner.engine.lsm().snapshot(),
        })
    }

    /// Copies the store's current state to `dir`, sharing tables through hard links. `dir` must not
    /// exist and must be on the same file system. The copy can be opened like any other store.
    pub fn checkpoint(&self, dir: &Path) -> Result<(), EngineError> {
        self.inner.checkpoint(dir)
    }

    /// Makes all earlier writes durable, including buffered ones.
    pub fn sync(&self) -> Result<(), EngineError> {
        self.inner.sync()
    }

    /// Flushes the memtables and truncates the log, so that reopening the store has nothing to
    /// replay.
    pub fn flush(&self) -> Result<(), EngineError> {
        self.inner.flush()
    }

    /// Runs one background job on the calling thread, and returns whether one was due. Intended for
    /// stores without background threads.
    pub fn run_job(&self) -> Result<bool, EngineError> {
        self.inner.run_job()
    }

    /// Stores values of at least `bytes_min` beside the tree from now on, so that compactions do not
    /// copy them. 4,096 suits most programs. Call this after each opening.
    ///
    /// Older releases refuse to open a directory that has such values.
    pub fn separate_values(&self, bytes_min: usize) {
        self.inner.engine.lsm().separate_values(bytes_min);
    }

    /// Returns the statistics of the LSM tree.
    pub fn statistics(&self) -> Statistics {
        self.inner.engine.lsm().statistics()
    }

    /// Syncs the log and stops the background threads. Later operations fail with
    /// [`EngineError::Closed`]. The directory stays locked until the store is dropped.
    pub fn close(&self) -> Result<(), EngineError> {
        let synced = self.inner.sync();
        self.stop();
        match synced {
            Err(EngineError::Closed) => Ok(()),
            other => other,
        }
    }

    fn stop(&self) {
        self.inner.committer.close();
        for thread in std::mem::take(&mut *self.threads.lock()) {
            thread.join().expect("background threads do not panic");
        }
        self.inner.engine.lsm().close();
    }
}

impl Drop for Standalone {
    fn drop(&mut self) {
        self.stop();
    }
}

impl StandaloneSnapshot {
    /// Returns the value of a key, or `None` if the key does not exist.
    pub fn get(&self, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Ok(self.snapshot.get(key)?)
    }

    /// Returns the values of several keys, in the order of `keys`.
    pub fn multi_get<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<Bytes>>, EngineError> {
        Ok(self.snapshot.multi_get(keys)?)
    }

    /// Returns an iterator over the keys and values in `start..end`. An empty `end` means no upper
    /// bound.
    pub fn scan(
        &self,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Scan, EngineError> {
        Ok(Scan::new(self.snapshot.iter(start, end)?, direction))
    }
}

/// Takes over the recovered log, creating the local group if it does not exist. Fails if the local
/// group is damaged or the log contains other groups.
fn init_log(engine: &Engine, mut recovery: Recovery) -> Result<Log, EngineError> {
    if let Some(group) = recovery.groups.keys().find(|group| **group != LOCAL_GROUP) {
        return Err(EngineError::NotStandalone {
            dir: engine.dir().to_owned(),
            group: *group,
        });
    }
    let last = match recovery.groups.remove(&LOCAL_GROUP) {
        Some(found) if found.log.damaged => {
            let first = recovery.damaged.first();
            return Err(EngineError::Damaged {
                path: first.map_or(engine.dir().to_owned(), |damage| damage.path.clone()),
                what: first.map_or("an earlier start found it damaged".to_owned(), |damage| {
                    format!("{} (at offset {})", damage.what, damage.offset)
                }),
            });
        }
        Some(found) => found.log.last.index,
        None => {
            let birth = birth_record(LogIndex(0));
            recovery.writer.append(&Batch::from(vec![birth]))?;
            recovery.writer.sync()?;
            LogIndex(0)
        }
    };
    Ok(Log {
        wal: recovery.writer,
        last,
        apply_batch: WriteBatch::new(),
    })
}

/// Returns the `Birth` record of a local group whose tree holds everything up to `index`.
fn birth_record(index: LogIndex) -> Record {
    Record::Birth {
        group: LOCAL_GROUP,
        birth: Bytes::new(),
        hard_state: HardState {
            term: TERM,
            ..HardState::default()
        },
        truncated: EntryId { term: TERM, index },
    }
}
