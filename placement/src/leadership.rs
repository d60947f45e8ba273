//! The state that exists only during one term as the placement leader.
//!
//! The coordinator, the timestamps, the ids and the stores' streams are each a small pure core
//! behind its own lock. A lock is held only for in-memory work and never across an await. Two are
//! never held at once, except where documented. The replicated state is always locked before the
//! coordinator.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use tinykv_raft::{GroupId, Term};
use tinykv_replica::{Region, StoreId};
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::collection::Collection;
use crate::coordinator::{
    CancelRefusal, Coordinator, OperatorSelector, Recreations, ReportOutcome, TombstoneReport,
    TombstoneResponse,
};
use crate::deadlocks::LockWaits;
use crate::ids::IdRange;
use crate::machine::SharedState;
use crate::raise::Raise;
use crate::readiness::VersionReadiness;
use crate::schedule::{Decision, EndedOperator, ManualRefusal, ManualRequest, OperatorIds, Order};
use crate::state::{Settings, State, StoreLifecycle, StoreRecord};
use crate::timestamps::Oracle;
use crate::view::{RegionReport, StaleTerm, StoreState, StoreStats};

/// Maximum number of orders queued for one store. Further orders are dropped and resent later.
pub(crate) const ORDERS_PER_STREAM_MAX: usize = 256;

/// This member's state for one term as leader.
#[derive(Debug)]
pub struct Leadership {
    /// The Raft term of this leadership.
    pub term: Term,
    /// The source of timestamps.
    pub(crate) oracle: Mutex<Oracle>,
    /// The reserved ids. They are discarded with the leadership, so a later one starts above all
    /// allocated ids.
    pub(crate) ids: Mutex<IdRange>,
    /// Cancelled when the leadership ends, which ends all streams and waits.
    pub(crate) ended: CancellationToken,
    /// The processes' support for newer cluster versions.
    readiness: Mutex<VersionReadiness>,
    /// Set if this leadership only raises the cluster version. Locked after the replicated state.
    raise: Option<Mutex<Raise>>,
    /// The state of stores, regions and operators.
    coordinator: RwLock<Coordinator>,
    /// The order stream of each store.
    streams: Mutex<BTreeMap<StoreId, OrderStream>>,
    /// Incremented whenever a route or a leader becomes known. Region lookups wait on it.
    changes: watch::Sender<u64>,
    /// Wakes the leader loop.
    loop_wakeup: Notify,
    /// The number of the next stream.
    next_stream: AtomicU64,
    /// The lock waits between transactions, for deadlock detection.
    pub(crate) lock_waits: Mutex<LockWaits>,
    /// Whether a timestamp was allocated since the last safe point check, which indicates
    /// transactions.
    has_allocated_timestamps: AtomicBool,
    /// The progress of the safe point. No other lock is acquired while it is held.
    pub(crate) collection: Mutex<Collection>,
}

#[derive(Debug)]
struct OrderStream {
    number: u64,
    orders: mpsc::Sender<Order>,
}

impl Leadership {
    /// Creates a leadership that has received no heartbeats yet.
    pub(crate) fn new(term: Term, state: &State, oracle: Oracle, now: Duration) -> Leadership {
        Leadership {
            term,
            oracle: Mutex::new(oracle),
            ids: Mutex::new(IdRange::default()),
            ended: CancellationToken::new(),
            readiness: Mutex::default(),
            raise: None,
            coordinator: RwLock::new(Coordinator::new(state, now)),
            streams: Mutex::new(BTreeMap::new()),
            changes: watch::Sender::new(0),
            loop_wakeup: Notify::new(),
            next_stream: AtomicU64::new(1),
            lock_waits: Mutex::default(),
            has_allocated_timestamps: AtomicBool::new(false),
            collection: Mutex::default(),
        }
    }

    /// Creates a leadership that only raises the cluster version. It serves no timestamps.
    pub(crate) fn for_raise(term: Term, state: &State, now: Duration) -> Leadership {
        Leadership {
            raise: Some(Mutex::new(Raise::new(now))),
            ..Leadership::new(term, state, Oracle::default(), now)
        }
    }

    /// Returns the automatic raise, if this leadership exists only for that.
    pub(crate) fn raise(&self) -> Option<&Mutex<Raise>> {
        self.raise.as_ref()
    }

    /// Fails with UNAVAILABLE and the advice for the operator, if this leadership only raises the cluster
    /// version. The caller must not have locked `state`.
    pub(crate) fn check_raised(&self, state: &SharedState) -> Result<(), Status> {
        let Some(raise) = &self.raise else {
            return Ok(());
        };
        let state = state.read();
        Err(Status::unavailable(if state.awaits_raise() {
            raise.lock().describe(&state)
        } else {
            "the cluster version has just been raised".to_owned()
        }))
    }

    /// Records that timestamps were allocated.
    pub(crate) fn on_timestamps_allocated(&self) {
        self.has_allocated_timestamps.store(true, Ordering::Relaxed);
    }

    /// Returns whether a timestamp was allocated since the last call.
    pub(crate) fn take_timestamps_allocated(&self) -> bool {
        self.has_allocated_timestamps.swap(false, Ordering::Relaxed)
    }

    /// Locks the processes' reports on cluster versions. Always lock the replicated state first.
    pub(crate) fn readiness(&self) -> MutexGuard<'_, VersionReadiness> {
        self.readiness.lock()
    }

    /// Locks the coordinator for reading. Hold the guard briefly, and never across an await.
    pub fn coordinator(&self) -> RwLockReadGuard<'_, Coordinator> {
        self.coordinator.read()
    }

    /// Subscribes to future changes of routes and leaders.
    pub(crate) fn watch(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    /// Notifies subscribers that a route or a leader became known.
    fn notify_change(&self) {
        self.changes.send_modify(|count| *count += 1);
    }

    /// Resolves when the leader loop has work to do. Only that loop may call this.
    pub(crate) async fn wait_for_wakeup(&self) {
        self.loop_wakeup.notified().await;
    }

    /// Notifies the leader loop that it has work to do.
    pub(crate) fn wake_loop(&self) {
        self.loop_wakeup.notify_one();
    }

    /// Modifies the coordinator from outside the leader loop, and wakes the loop if a new plan is
    /// needed.
    pub(crate) fn update_coordinator<T>(&self, change: impl FnOnce(&mut Coordinator) -> T) -> T {
        let mut coordinator = self.coordinator.write();
        let changed = change(&mut coordinator);
        let wants_plan = coordinator.wants_plan();
        drop(coordinator);
        if wants_plan {
            self.wake_loop();
        }
        changed
    }

    /// Returns whether operators or drains are in progress. Both need periodic checks.
    pub(crate) fn has_work_in_progress(&self, state: &State) -> bool {
        let leaves = |store: &StoreRecord| store.life == StoreLifecycle::Leaving;
        let operates = self
            .coordinator
            .read()
            .view()
            .operators
            .values()
            .next()
            .is_some();
        operates || state.stores().values().any(leaves)
    }

    /// See [`Coordinator::sync_view`].
    pub(crate) fn sync_view(&self, state: &State) {
        self.update_coordinator(|coordinator| coordinator.sync_view(state));
        self.notify_change();
    }

    /// Handles a store heartbeat and returns the store's new state.
    pub(crate) fn on_store_heartbeat(
        &self,
        store: StoreId,
        stats: StoreStats,
        settings: &Settings,
        now: Duration,
    ) -> StoreState {
        let (state, changed) = self.update_coordinator(|coordinator| {
            coordinator.on_store_heartbeat(store, stats, settings, now)
        });
        if changed {
            self.notify_change();
        }
        state
    }

    /// See [`Coordinator::on_tombstone_report`].
    pub(crate) fn on_tombstone_report(
        &self,
        store: StoreId,
        remains: &TombstoneReport,
        now: Duration,
    ) -> TombstoneResponse {
        self.coordinator
            .write()
            .on_tombstone_report(store, remains, now)
    }

    /// Calls `access` with the replacements of lost regions.
    pub(crate) fn with_recreations<T>(&self, access: impl FnOnce(&mut Recreations) -> T) -> T {
        access(&mut self.coordinator.write().recreations)
    }

    /// See [`Coordinator::on_region_heartbeat`]; sends the orders.
    pub(crate) fn on_region_heartbeat(
        &self,
        report: RegionReport,
        removed: &[GroupId],
        state: &State,
        now: Duration,
    ) -> Result<(), StaleTerm> {
        let heard = self.update_coordinator(|coordinator| {
            coordinator.on_region_heartbeat(report, removed, state, now)
        });
        self.dispatch(heard?);
        Ok(())
    }

    /// See [`Coordinator::on_split`]; sends the orders.
    pub(crate) fn on_split(
        &self,
        parts: &[Region],
        removed: &[GroupId],
        state: &State,
        now: Duration,
    ) {
        let heard =
            self.update_coordinator(|coordinator| coordinator.on_split(parts, removed, state, now));
        self.dispatch(heard);
    }

    fn dispatch(&self, heard: ReportOutcome) {
        self.send(heard.orders);
        if heard.changed {
            self.notify_change();
        }
    }

    /// See [`Coordinator::plan_if_due`].
    pub(crate) fn plan_if_due(&self, settings: &Settings, now: Duration) -> Vec<Decision> {
        self.coordinator.write().plan_if_due(settings, now)
    }

    /// See [`Coordinator::admit`]; sends the order.
    pub(crate) fn admit(
        &self,
        decision: Decision,
        ids: OperatorIds,
        settings: &Settings,
        now: Duration,
    ) {
        let mut coordinator = self.coordinator.write();
        let order = coordinator.admit(decision, ids, settings, now);
        drop(coordinator);
        self.send(order);
    }

    /// See [`Coordinator::admit_manual`]; sends the order.
    pub(crate) fn admit_manual(
        &self,
        region: GroupId,
        request: &ManualRequest,
        ids: OperatorIds,
        settings: &Settings,
        now: Duration,
    ) -> Result<(), ManualRefusal> {
        let order = self.update_coordinator(|coordinator| {
            coordinator.admit_manual(region, request, ids, settings, now)
        });
        self.send(order?);
        Ok(())
    }

    /// See [`Coordinator::cancel`].
    pub(crate) fn cancel(
        &self,
        which: OperatorSelector,
        now: Duration,
    ) -> Result<EndedOperator, CancelRefusal> {
        self.update_coordinator(|coordinator| coordinator.cancel(which, now))
    }

    /// See [`Coordinator::check_drains`].
    pub(crate) fn check_drains(&self, state: &State, now: Duration) -> Vec<StoreId> {
        self.coordinator.write().check_drains(state, now)
    }

    /// See [`Coordinator::resend_orders`]; sends the orders.
    pub(crate) fn resend_orders(&self, settings: &Settings, now: Duration) {
        let orders = self.coordinator.write().resend_orders(settings, now);
        self.send(orders);
    }

    /// Queues each order on the stream of its leader's store. An order is dropped if the stream is
    /// full or missing; it is resent for as long as it is needed.
    fn send(&self, orders: impl IntoIterator<Item = Order>) {
        let streams = self.streams.lock();
        for order in orders {
            if let Some(stream) = streams.get(&order.leader.store) {
                // If the stream is full or closed, the order is resent later.
                let _dropped = stream.orders.try_send(order);
            }
        }
    }

    /// Registers a store's new stream, which replaces any older one. Returns the stream's number
    /// and its receiver.
    pub(crate) fn open_stream(&self, store: StoreId) -> (u64, mpsc::Receiver<Order>) {
        let (orders, receiver) = mpsc::channel(ORDERS_PER_STREAM_MAX);
        let number = self.next_stream.fetch_add(1, Ordering::Relaxed);
        self.streams
            .lock()
            .insert(store, OrderStream { number, orders });
        (number, receiver)
    }

    /// Unregisters a stream that has ended. Unless the store has opened a newer one, its leaders
    /// are marked as uncertain.
    pub(crate) fn close_stream(&self, store: StoreId, number: u64) {
        let mut streams = self.streams.lock();
        if streams
            .get(&store)
            .is_none_or(|stream| stream.number != number)
        {
            return;
        }
        streams.remove(&store);
        drop(streams);
        self.update_coordinator(|coordinator| coordinator.on_stream_ended(store));
        self.notify_change();
    }
}
