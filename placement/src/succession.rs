//! Detects that this member's state is obsolete: placement was rebuilt without it (M14), or it is an
//! older copy (M16).
//!
//! Stores refuse such a member, but a new client cannot recognise it. Each registration and heartbeat
//! of a store is therefore checked against the state, and once a second a member asks the stores from
//! which it gets none. It also does so before it begins to lead. A follower leaves this to its leader.
//!
//! A mark that is merely ahead of a leader's state may come from its successor. It proves an older copy
//! only after a later confirmation, and the leader serves no further call before it has one.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tinykv_mutants::{Mutant, planted};
use tinykv_process::failure::Failure;
use tinykv_process::process::Stop;
use tinykv_proto::pdpb::StateMark;
use tinykv_raft::Term;
use tinykv_replica::StoreId;

use crate::group::Group;
use crate::state::Obsolescence;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Time for which a heartbeat or a leader confirms the state. It outlasts an election, so a failover
/// does not wait for the stores.
const CONFIRMATION_LIFE: Duration = Duration::from_secs(3);

/// Timeout of the call to a store. Placement must be able to start before its stores.
const CALL_TIME_MAX: Duration = Duration::from_secs(1);

/// One member's knowledge of newer states.
#[derive(Debug, Default)]
pub(crate) struct Succession {
    /// The last time at which another member answered as the leader.
    leader_heard_at: Mutex<Option<Duration>>,
    /// The last time at which each store sent a heartbeat.
    stores_heard_at: Mutex<BTreeMap<StoreId, Duration>>,
    /// The last mark that was ahead of this leader's state, and its store, until it is judged.
    suspect: Mutex<Option<(StoreId, StateMark)>>,
    /// A store that knows a newer state.
    witness: OnceLock<(StoreId, Obsolescence)>,
}

impl Succession {
    /// Records that a member answered as the leader, and so has passed these checks. Raft's known
    /// leader may be outdated.
    pub(crate) fn on_leader_answer(&self, now: Duration) {
        *self.leader_heard_at.lock() = Some(now);
    }

    /// Records the heartbeat of a registered store whose mark has been checked.
    pub(crate) fn on_heartbeat(&self, store: StoreId, now: Duration) {
        self.stores_heard_at.lock().insert(store, now);
    }

    /// Checks the mark of a caller that is known to be a store.
    pub(crate) fn on_mark(&self, group: &Group, store: StoreId, mark: &StateMark) {
        let Err(reason) = group.check_mark(mark) else {
            return;
        };
        let may_only_lag = group.state().read().check_mark(mark, false).is_ok();
        if may_only_lag && !planted(Mutant::MarkUnconfirmed) {
            *self.suspect.lock() = Some((store, *mark));
        } else {
            self.witness.get_or_init(|| (store, reason));
        }
    }

    /// Like [`Group::confirm`], but also judges the mark that has arrived before, and fails if the state
    /// is obsolete.
    pub(crate) async fn confirm(&self, group: &Group, term: Term) -> bool {
        let suspect = *self.suspect.lock();
        if !group.confirm(term).await {
            return false;
        }
        if let Some((store, mark)) = suspect {
            if let Err(reason) = group.state().read().check_mark(&mark, true) {
                self.witness.get_or_init(|| (store, reason));
            }
            self.suspect.lock().take_if(|it| *it == (store, mark));
        }
        !self.is_obsolete()
    }

    /// Returns whether this member's state is obsolete, or a mark that may show this awaits a confirmation.
    pub(crate) fn is_in_doubt(&self) -> bool {
        self.suspect.lock().is_some() || self.is_obsolete()
    }

    /// Returns whether a store has shown that this member's state is obsolete.
    pub(crate) fn is_obsolete(&self) -> bool {
        self.witness.get().is_some()
    }

    /// Asks the stores, unless the state was confirmed a moment ago.
    pub(crate) async fn prepare_to_lead(&self, group: &Group) {
        let latest = self.stores_heard_at.lock().values().max().copied();
        if !is_recent(latest, group) {
            self.ask_silent_stores(group).await;
        }
        self.judge_suspect(group).await;
    }

    /// Runs until `stop` is requested.
    ///
    /// # Errors
    /// [`Failure::Storage`] once a newer state is found.
    pub(crate) async fn watch(&self, group: &Group, stop: &Stop) -> Result<(), Failure> {
        while group
            .with_timeout(POLL_INTERVAL, stop.requested())
            .await
            .is_none()
        {
            self.ask_silent_stores(group).await;
            self.judge_suspect(group).await;
            if let Some((store, reason)) = self.witness.get() {
                let remedy = match reason {
                    Obsolescence::Rebuilt => {
                        "start this member with an empty data directory, and it joins the new group"
                    }
                    Obsolescence::OldCopy => {
                        "mount the current ones, or else move these away and run `tinykv-ctl member rebuild`"
                    }
                };
                return Err(Failure::storage(format!(
                    "{reason}, according to store {store}: {remedy}"
                )));
            }
        }
        Ok(())
    }

    /// Judges a mark that is ahead, if there is one and this member can confirm that it leads.
    async fn judge_suspect(&self, group: &Group) {
        if self.suspect.lock().is_some() {
            self.confirm(group, group.known_leader().term).await;
        }
    }

    async fn ask_silent_stores(&self, group: &Group) {
        if self.is_obsolete()
            || is_recent(*self.leader_heard_at.lock(), group)
            || planted(Mutant::StoresUnasked)
        {
            return;
        }
        let (cluster, stores) = {
            let (state, heard_at) = (group.state().read(), self.stores_heard_at.lock());
            let Some(cluster) = state.cluster_id().filter(|_| state.revision() > 0) else {
                return;
            };
            let silent = state
                .present_stores()
                .filter(|id| !is_recent(heard_at.get(id).copied(), group));
            let stores = silent.map(|id| (id, state.stores()[&id].address.clone()));
            (cluster, stores.collect::<Vec<_>>())
        };
        let calls = stores.into_iter().map(|(store, address)| async move {
            if let Ok(mark) = group.platform().store_mark(cluster, store, &address).await {
                self.on_mark(group, store, &mark);
            }
        });
        group.with_timeout(CALL_TIME_MAX, join_all(calls)).await;
    }
}

fn is_recent(at: Option<Duration>, group: &Group) -> bool {
    at.is_some_and(|at| group.now() < at + CONFIRMATION_LIFE)
}
