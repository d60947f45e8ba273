//! MVCC transactions: the store's side of the Percolator protocol that TiKV's clients speak.
//!
//! `calls` turns requests into the reads and `commands` of one region, which `tinykv-transaction`
//! decides, and `errors` explains a refusal. `pessimistic` locks keys before the commit, and `deadlocks`
//! reports the waits to placement. `resolve` finishes the transactions of dead clients.
//!
//! For one-phase and asynchronous commits the store chooses the timestamp. `ordering` keeps that
//! consistent with readers, using the open `commits` and `timestamps` from placement. `gc` removes
//! versions that no reader needs. A `follower` registers its readers at the leader.

mod calls;
pub(crate) mod commands;
pub(crate) mod commits;
pub(crate) mod deadlocks;
pub(crate) mod errors;
mod follower;
pub(crate) mod gc;
pub(crate) mod ordering;
mod pessimistic;
mod resolve;
mod timestamps;

use std::ops::Deref;
use std::sync::Arc;

use tinykv_process::security::Session;

use crate::serve::Calls;
use crate::serve::call::Service;
use crate::serve::lock_waits::LockWaits;
use commits::OpenCommits;
use timestamps::Timestamps;

/// The state of the transactions on a store that is not replicated.
#[derive(Default)]
struct State {
    commits: Arc<OpenCommits>,
    timestamps: Timestamps,
    /// The transactions that wait for locks on this store.
    lock_waits: Arc<LockWaits>,
}

/// Executes the calls of MVCC transactions.
#[derive(Clone)]
pub struct MvccService {
    calls: Calls,
    state: Arc<State>,
}

impl MvccService {
    pub(crate) fn new(calls: Calls) -> MvccService {
        MvccService {
            calls,
            state: Arc::default(),
        }
    }

    /// Returns the commits whose timestamps this store has chosen, and whose outcome is not known yet.
    pub(crate) fn commits(&self) -> &Arc<OpenCommits> {
        &self.state.commits
    }
}

impl Service for MvccService {
    fn calls(&self) -> &Calls {
        &self.calls
    }

    fn on_behalf_of(&self, session: Option<Session>) -> MvccService {
        MvccService {
            calls: self.calls.on_behalf_of(session),
            state: Arc::clone(&self.state),
        }
    }
}

impl Deref for MvccService {
    type Target = Calls;

    fn deref(&self) -> &Calls {
        &self.calls
    }
}
