//! The state machine of the placement group: [`State`] over the group's rows.
//!
//! The state is small and is held entirely in memory. Its rows are also stored in the engine, so
//! that it can be restored after a restart or from a snapshot. The shard thread is the only writer.
//! All other threads read through [`SharedState`], whose lock is held only for in-memory lookups.

use std::cell::Cell;
use std::ops::Deref;
use std::path::Path;
use std::sync::Arc;

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::{RwLock, RwLockReadGuard};
use tinykv_env::Env;
use tinykv_lsm::{Lsm, LsmOptions, WriteBatch};
use tinykv_process::failure::Failure;
use tinykv_process::identity::create_durably;
use tinykv_raft::{EntryId, GroupId};
use tinykv_replica::{
    ApplyContext, KeyRange, NeedsKeys, ReadError, Reader, Refusal, Region, RegionState,
    StateMachine,
};

use crate::state::{Command, Reply, Row, RowChange, State};

/// The id of the only Raft group in a placement process.
pub(crate) const GROUP: GroupId = GroupId(1);

/// First byte of the engine keys of rows.
const ROW_PREFIX: u8 = b'p';
/// First byte of the engine key of a group's description.
const GROUP_PREFIX: u8 = b'g';

/// The state as of the last applied entry: one writer, many readers.
#[derive(Clone, Debug, Default)]
pub struct SharedState {
    state: Arc<RwLock<State>>,
}

impl SharedState {
    /// Locks the state for reading. Hold the guard briefly and never across an await. Never lock
    /// again while holding it: that deadlocks if the writer starts waiting in between.
    ///
    /// # Panics
    /// In debug builds, if this thread already holds a guard.
    pub fn read(&self) -> StateGuard<'_> {
        debug_assert!(
            !HOLDS_GUARD.replace(true),
            "this thread looks at the state already: with a writer waiting, both wait for ever"
        );
        StateGuard {
            state: self.state.read(),
        }
    }
}

thread_local! {
    /// Whether this thread holds a [`StateGuard`].
    static HOLDS_GUARD: Cell<bool> = const { Cell::new(false) };
}

/// A read guard. The state does not change while it is held.
#[derive(Debug)]
pub struct StateGuard<'a> {
    state: RwLockReadGuard<'a, State>,
}

impl Deref for StateGuard<'_> {
    type Target = State;

    fn deref(&self) -> &State {
        &self.state
    }
}

impl Drop for StateGuard<'_> {
    fn drop(&mut self) {
        HOLDS_GUARD.set(false);
    }
}

/// The state machine that the driver replicates.
#[derive(Debug)]
pub struct Machine {
    shared: SharedState,
}

impl Machine {
    /// Creates a state machine whose state is readable through `shared`.
    pub fn new(shared: SharedState) -> Machine {
        Machine { shared }
    }
}

impl StateMachine for Machine {
    type Reply = Reply;
    type Command = Command;

    fn ranges(_region: &Region) -> Vec<KeyRange> {
        vec![row_range()]
    }

    fn state_key(group: GroupId) -> Bytes {
        let mut key = BytesMut::with_capacity(9);
        key.put_u8(GROUP_PREFIX);
        key.put_u64(group.0);
        key.freeze()
    }

    fn decode(command: &Bytes) -> Result<Command, Refusal> {
        Command::decode(command).map_err(|_| Refusal::Malformed {
            problem: "not a command of the placement group",
        })
    }

    fn check(_region: &Arc<Region>, _command: &Command) -> Result<(), Refusal> {
        Ok(())
    }

    fn restore(&mut self, _state: &RegionState, reader: &dyn Reader) -> Result<(), ReadError> {
        let pairs = reader.scan(&row_range())?;
        let stored = pairs.into_iter().map(|(key, value)| Row {
            key: key.slice(1..),
            value,
        });
        let restored = State::restore(stored).map_err(|error| ReadError(error.to_string()))?;
        *self.shared.state.write() = restored;
        Ok(())
    }

    fn apply(
        &mut self,
        _region: &Arc<Region>,
        _entry: EntryId,
        command: Command,
        context: &mut ApplyContext<'_>,
    ) -> Result<Reply, NeedsKeys> {
        let mut changes = Vec::new();
        let reply = self.shared.state.write().apply(command, &mut changes);
        for change in changes {
            match change {
                RowChange::Put(row) => context.put(engine_key(&row.key), row.value),
                RowChange::Delete { key } => context.delete(engine_key(&key)),
            }
        }
        Ok(reply)
    }
}

/// Writes rows into a new engine directory. A group that is created there begins with them.
pub(crate) fn seed_rows(
    env: Arc<dyn Env>,
    engine_dir: &Path,
    rows: impl IntoIterator<Item = RowChange>,
) -> Result<(), Failure> {
    let mut batch = WriteBatch::new();
    for change in rows {
        if let RowChange::Put(row) = change {
            batch.put(engine_key(&row.key), row.value);
        }
    }
    let dir = engine_dir.join("lsm");
    create_durably(env.as_ref(), &dir).map_err(Failure::storage)?;
    let lsm = Lsm::open(env, &dir, LsmOptions::default());
    lsm.and_then(|lsm| lsm.write(&batch).and_then(|_| lsm.flush()))
        .map_err(Failure::storage)
}

fn row_range() -> KeyRange {
    KeyRange {
        start: Bytes::from_static(&[ROW_PREFIX]),
        end: Bytes::from_static(&[ROW_PREFIX + 1]),
    }
}

fn engine_key(row: &[u8]) -> Bytes {
    let mut key = BytesMut::with_capacity(1 + row.len());
    key.put_u8(ROW_PREFIX);
    key.put_slice(row);
    key.freeze()
}
