//! The identity that each process presents, and the newest state of placement that each store has seen.
//!
//! A member reads a store's mark without a message, as if at least one store with that mark were always
//! reachable.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tinykv_process::identity::{Identity, StartHistory};
use tinykv_proto::pdpb::{RequestHeader, StateMark};
use tinykv_replica::StoreId;

/// A table that all processes share.
#[derive(Clone, Debug, Default)]
pub(super) struct Identities(Arc<Mutex<Tables>>);

#[derive(Debug, Default)]
struct Tables {
    starts: BTreeMap<StoreId, (Identity, StartHistory)>,
    marks: BTreeMap<StoreId, StateMark>,
}

impl Identities {
    fn lock(&self) -> MutexGuard<'_, Tables> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn on_start(&self, identity: Identity, starts: StartHistory) {
        self.lock()
            .starts
            .insert(StoreId(identity.member_id), (identity, starts));
    }

    /// Returns the identity and the history of a process's last start.
    pub(super) fn last_start(&self, process: StoreId) -> Option<(Identity, StartHistory)> {
        self.lock().starts.get(&process).cloned()
    }

    pub(super) fn incarnation(&self, process: StoreId) -> Option<u64> {
        Some(self.lock().starts.get(&process)?.0.incarnation)
    }

    pub(super) fn mark(&self, store: StoreId) -> StateMark {
        self.lock().marks.get(&store).copied().unwrap_or_default()
    }

    /// Records a store's mark. Its generation must not decrease, even across restarts (M14).
    pub(super) fn set_mark(&self, store: StoreId, mark: StateMark) {
        let before = self.lock().marks.insert(store, mark).unwrap_or_default();
        assert!(
            before.generation <= mark.generation,
            "M14: store {store} returns from {before:?} to {mark:?}"
        );
    }

    /// Forgets the mark of a store that changes to another copy of its directory.
    pub(super) fn forget_mark(&self, store: StoreId) {
        self.lock().marks.remove(&store);
    }

    /// Returns the header of a store's calls, without the cluster's id.
    pub(super) fn header(&self, store: StoreId) -> RequestHeader {
        let (mark, tables) = (self.mark(store), self.lock());
        let (identity, starts) = &tables.starts[&store];
        RequestHeader {
            sender_id: identity.member_id,
            sender_incarnation: identity.incarnation,
            sender_start: identity.start_number,
            sender_process: starts.last().process,
            generation: mark.generation,
            state_mark: Some(mark),
            ..RequestHeader::default()
        }
    }
}
