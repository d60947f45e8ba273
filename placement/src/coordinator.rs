//! The coordinator: the placement leader's handling of heartbeats, without I/O.
//!
//! The coordinator holds the view, the running operators and the recently ended ones. It turns its
//! inputs (heartbeats, splits, manual operators, time) into [`Order`]s for region leaders. It has
//! no clock and sends nothing: its owner, the leader loop, passes in `now` and the replicated
//! [`State`], proposes the commands, and delivers the orders to the stores. A lost order is
//! harmless, because it is resent until a heartbeat shows its effect.
//!
//! A region heartbeat is handled in three steps. [`State::route_update`] rejects the report or
//! decides whether a command must be replicated first. The owner then gets that command applied.
//! Finally, [`Coordinator::on_region_heartbeat`] records the report and returns orders. Planning is
//! similar: [`Coordinator::plan_if_due`] returns decisions, the owner allocates ids for each, and
//! [`Coordinator::admit`] starts its operator. [`Coordinator::resend_orders`] handles timeouts and
//! retries.
//!
//! All of this state is volatile and is dropped when the leadership ends, including manual
//! operators. Their completed steps stay in effect, but [`Coordinator::find`] cannot return them
//! afterwards.

mod drains;
mod history;
mod recreations;
mod refusals;
mod scatters;
mod tombstones;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_raft::GroupId;
use tinykv_replica::{Region, StoreId};

use crate::schedule::{
    Action, CancelCause, Decision, DrainBacklog, EndedOperator, ManualRefusal, ManualRequest,
    Operator, OperatorIds, OperatorOutcome, Order, Progress, Rule, Step, backlog, decide, plan,
};
use crate::schedule::{Cluster, ClusterModel, LoadSplit, LoadSplits, NoMemory, WINDOW_REGIONS};
use crate::state::{Settings, State};
use crate::view::{ClusterView, Purpose, RegionReport, StaleTerm, StoreState, StoreStats};

pub use drains::DrainProgress;
pub use history::{CancelRefusal, OperatorRef, OperatorSelector};
pub(crate) use recreations::Recreations;
pub(crate) use refusals::RefusalRecord;
pub use tombstones::{TombstoneReport, TombstoneResponse};

use drains::Drains;
use history::History;
use tombstones::TombstoneCollector;

/// Time after which an order is resent if no heartbeat has shown its effect.
const RESEND_AFTER: Duration = Duration::from_secs(1);

/// Interval between plans in the absence of events. Some decisions depend on elapsed time alone.
const PLAN_INTERVAL: Duration = Duration::from_secs(1);

/// The leader's volatile state of stores, regions and operators. See the module documentation.
#[derive(Clone, Debug)]
pub struct Coordinator {
    view: ClusterModel,
    history: History,
    refusals: VecDeque<RefusalRecord>,
    drains: Drains,
    pub(crate) recreations: Recreations,
    tombstones: TombstoneCollector,
    /// Whether an event since the last plan calls for a new one.
    replan: bool,
    /// The number of regions that no plan has examined since the last such event.
    unexamined: usize,
    /// The time of the last plan.
    planned_at: Duration,
    /// The splits by load that the last plan requests.
    load_splits: LoadSplits,
}

/// The result of processing a heartbeat or a split.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReportOutcome {
    /// Orders to send to region leaders.
    pub orders: Vec<Order>,
    /// Whether a route, a leader or a store's state changed, so that waiting requests should check
    /// again.
    pub changed: bool,
}

impl Coordinator {
    /// Creates a coordinator that has received no heartbeats yet.
    pub fn new(state: &State, now: Duration) -> Coordinator {
        Coordinator {
            view: ClusterModel::new(ClusterView::new(state, now)),
            history: History::default(),
            refusals: VecDeque::new(),
            drains: Drains::default(),
            recreations: Recreations::default(),
            tombstones: TombstoneCollector::default(),
            replan: true,
            unexamined: 0,
            planned_at: now,
            load_splits: LoadSplits::new(),
        }
    }

    /// Returns the view of stores, regions and running operators.
    pub fn view(&self) -> &ClusterModel {
        &self.view
    }

    /// Updates the view after a command changed stores, settings or, at bootstrap, regions.
    pub fn sync_view(&mut self, state: &State) {
        self.view.sync_stores(state, self.planned_at);
        if self.view.regions.is_empty() {
            for region in state.routes().regions() {
                self.view.sync_region(region, &[], self.planned_at);
            }
        }
        self.tombstones.on_cluster_change(self.planned_at);
        self.replan = true;
    }

    /// Updates the view's pins. A change can be applied after its request has ended without a result.
    pub(crate) fn sync_pins(&mut self, state: &State) {
        self.view.pins = Arc::clone(state.pins());
    }

    /// Handles a store heartbeat. Returns the store's state and whether the heartbeat changed it.
    pub fn on_store_heartbeat(
        &mut self,
        store: StoreId,
        stats: StoreStats,
        settings: &Settings,
        now: Duration,
    ) -> (StoreState, bool) {
        let cannot_write = |view: &ClusterModel| {
            let known = view.stores.get(&store);
            known.is_some_and(|known| known.stats.cannot_write())
        };
        let before = self.view.store_state(store, settings, now);
        let could_not_write = cannot_write(&self.view);
        self.view.on_store_heartbeat(store, stats, settings, now);
        let after = self.view.store_state(store, settings, now);
        self.replan |= before != after || could_not_write != cannot_write(&self.view);
        (after, before != after)
    }

    /// Handles the report on removed peers in a store's heartbeat. Returns the tombstones that the
    /// store may delete.
    pub fn on_tombstone_report(
        &mut self,
        store: StoreId,
        remains: &TombstoneReport,
        now: Duration,
    ) -> TombstoneResponse {
        self.tombstones.on_report(store, remains, &self.view, now)
    }

    /// Handles the end of a store's heartbeat stream.
    pub fn on_stream_ended(&mut self, store: StoreId) {
        self.view.on_stream_ended(store);
        self.replan = true;
    }

    /// Handles the heartbeat of a region whose description is already in the routes of `state`.
    /// `removed` lists the regions that it replaced. The heartbeat is dropped if a newer route has
    /// superseded it in the meantime.
    pub fn on_region_heartbeat(
        &mut self,
        report: RegionReport,
        removed: &[GroupId],
        state: &State,
        now: Duration,
    ) -> Result<ReportOutcome, StaleTerm> {
        let id = report.region.id;
        self.sync_pins(state);
        self.remove_replaced(removed, state);
        if !removed.is_empty() {
            self.tombstones.on_cluster_change(now);
        }
        let Some(route) = state.routes().region(id) else {
            return Ok(self.advance_operators(&[], removed, state.settings(), now));
        };
        if let Some(known) = self.view.regions.get(&id) {
            known.check_term(&report)?;
        }
        let epoch = |view: &ClusterModel| view.regions.get(&id).map(|known| known.region.epoch);
        let epoch_before = epoch(&self.view);
        let before = self.visible_state(id);
        self.recreations.on_region(route, report.leader.store);
        self.view.sync_region(route, &[], now);
        self.view.on_region_heartbeat(report, now)?;
        if epoch_before != epoch(&self.view) {
            self.tombstones.on_cluster_change(now);
        }
        let changed = before != self.visible_state(id);
        self.replan |= changed;
        let mut heard = self.advance_operators(&[id], removed, state.settings(), now);
        heard.changed |= changed;
        Ok(heard)
    }

    /// See [`ClusterModel::permit_split`].
    pub(crate) fn permit_split(
        &mut self,
        region: &Region,
        keys: &[Bytes],
        purpose: Purpose,
        settings: &Settings,
        now: Duration,
    ) -> Result<(), NoMemory> {
        self.view.permit_split(region, keys, purpose, settings, now)
    }

    /// Handles a split. All of its `parts` are already in the routes of `state`.
    pub fn on_split(
        &mut self,
        parts: &[Region],
        removed: &[GroupId],
        state: &State,
        now: Duration,
    ) -> ReportOutcome {
        self.remove_replaced(removed, state);
        let mut ids = Vec::new();
        for part in parts {
            if let Some(route) = state.routes().region(part.id) {
                self.view.sync_region(route, &[], now);
                ids.push(part.id);
            }
        }
        self.tombstones.on_cluster_change(now);
        self.replan = true;
        let mut heard = self.advance_operators(&ids, removed, state.settings(), now);
        heard.changed = true;
        heard
    }

    /// Removes replaced regions from the view, except those that are in the routes again.
    fn remove_replaced(&mut self, removed: &[GroupId], state: &State) {
        for id in removed {
            if state.routes().region(*id).is_none() {
                self.view.regions.remove(id);
            }
        }
    }

    /// Returns the externally visible state of a region: leader, epoch, and pending and down peers.
    fn visible_state(&self, id: GroupId) -> Option<impl PartialEq + use<>> {
        let known = self.view.regions.get(&id)?;
        let pending = known.pending.clone();
        Some((known.leader, known.region.epoch, pending, known.down.len()))
    }

    /// Advances the operators of these regions, and the split operators that wait for new regions.
    fn advance_operators(
        &mut self,
        ids: &[GroupId],
        removed: &[GroupId],
        settings: &Settings,
        now: Duration,
    ) -> ReportOutcome {
        let splits = self.view.operators.splits().filter(|operator| {
            let split = matches!(operator.remaining_steps().first(), Some(Step::Split { .. }));
            // Only operators whose region has split are waiting. The others would repeat an order.
            split
                && self
                    .view
                    .regions
                    .get(&operator.region)
                    .is_none_or(|region| has_split(operator, region.region.epoch.version))
        });
        let mut asked: Vec<GroupId> = splits.map(|operator| operator.region).collect();
        asked.extend(ids.iter().chain(removed));
        asked.sort_unstable();
        asked.dedup();
        let orders = asked
            .into_iter()
            .filter_map(|id| self.advance(id, settings, now));
        ReportOutcome {
            orders: orders.collect(),
            changed: !removed.is_empty(),
        }
    }

    /// Returns whether an event since the last plan calls for a new one.
    pub fn wants_plan(&self) -> bool {
        self.replan || self.unexamined > 0
    }

    /// Returns new decisions if a plan is due. Work that is already in progress is not included.
    pub fn plan_if_due(&mut self, settings: &Settings, now: Duration) -> Vec<Decision> {
        let due = now.saturating_sub(self.planned_at) >= PLAN_INTERVAL;
        if !self.wants_plan() && !due {
            return Vec::new();
        }
        if std::mem::take(&mut self.replan) {
            self.unexamined = self.view.regions.len();
        }
        self.unexamined = self.unexamined.saturating_sub(WINDOW_REGIONS);
        self.view.advance_patrol(now);
        self.planned_at = now;
        let planned = plan(&self.view, settings, now);
        self.view.end_scatters(settings, now);
        self.load_splits = Cluster::new(&self.view, settings, now).load_splits();
        planned
    }

    /// Returns the splits by load that a store should attempt.
    pub(crate) fn load_splits(&self, store: StoreId) -> &[LoadSplit] {
        self.load_splits.get(&store).map_or(&[], Vec::as_slice)
    }

    /// Starts an operator for a decision and returns its first order. Does nothing if the region
    /// has changed or become busy since the decision.
    pub fn admit(
        &mut self,
        decision: Decision,
        ids: OperatorIds,
        settings: &Settings,
        now: Duration,
    ) -> Option<Order> {
        let region = decision.region;
        let mut about = [Some(region), decision.action.target()]
            .into_iter()
            .flatten();
        if about.any(|region| self.view.operators.contains_key(&region)) {
            return None;
        }
        let known = self.view.regions.get(&region)?;
        let was_whole = known.voters().count() >= self.view.voters_wanted(known) as usize;
        let mut operator = Operator::new(ids, decision, &self.view, settings, now)?;
        operator.had_all_voters = was_whole;
        tracing::info!(
            operator = operator.id,
            %region,
            kind = operator.action.name(),
            reason = %operator.reason,
            "operator begins"
        );
        self.view.operators.begin(operator);
        self.advance(region, settings, now)
    }

    /// Starts a manual operator and returns its first order. The operator can then be found by its
    /// id, whether it is running or has already ended. A goal that is already met gets no operator,
    /// but the same pause as after one.
    pub fn admit_manual(
        &mut self,
        region: GroupId,
        request: &ManualRequest,
        ids: OperatorIds,
        settings: &Settings,
        now: Duration,
    ) -> Result<Option<Order>, ManualRefusal> {
        let refusal = match decide(&self.view, settings, region, request, now) {
            Ok(decision) => return Ok(self.admit(decision, ids, settings, now)),
            Err(ManualRefusal::AlreadyMet { .. }) => {
                self.view.extend_cooldown(region, now);
                return Ok(None);
            }
            Err(refusal) => refusal,
        };
        let (kind, stores) = match *request {
            ManualRequest::Split { .. } => ("split", Vec::new()),
            ManualRequest::Merge { .. } => ("merge", Vec::new()),
            ManualRequest::TransferLeader { to } => ("transfer-leader", vec![to]),
            ManualRequest::AddPeer { to } => ("add-replica", vec![to]),
            ManualRequest::RemovePeer { from } => ("remove-peer", vec![from]),
            ManualRequest::MovePeer { from, to } => {
                ("replace-replica", from.into_iter().chain(to).collect())
            }
        };
        self.record_refusal(kind, Some(region), stores, refusal.to_string(), now);
        Err(refusal)
    }

    /// Cancels an operator. Its completed steps stay in effect, and it sends no further orders.
    pub fn cancel(
        &mut self,
        which: OperatorSelector,
        now: Duration,
    ) -> Result<EndedOperator, CancelRefusal> {
        let running = self.view.operators.values().find(|operator| match which {
            OperatorSelector::Operator(id) => operator.id == id,
            OperatorSelector::Region(region) => operator.involves(region),
        });
        let Some(region) = running.map(|operator| operator.region) else {
            return Err(self.history.cancel_refusal(which));
        };
        let operator = self.view.operators.take(region).expect("it was found");
        let ended = self.end_operator(
            operator,
            OperatorOutcome::Cancelled(CancelCause::ByHand),
            now,
        );
        self.view.start_cooldown_after_removal(region, now);
        Ok(ended)
    }

    /// Ends operators that have timed out, and returns the orders to resend because they have had
    /// no effect yet.
    pub fn resend_orders(&mut self, settings: &Settings, now: Duration) -> Vec<Order> {
        let waiting: Vec<GroupId> = self
            .view
            .operators
            .values()
            .filter(|operator| now.saturating_sub(operator.advanced_at) >= RESEND_AFTER)
            .map(|operator| operator.region)
            .collect();
        waiting
            .into_iter()
            .filter_map(|region| self.advance(region, settings, now))
            .collect()
    }

    /// Advances the region's operator, if any, and returns its next order. A finished operator is
    /// moved to the history.
    fn advance(&mut self, region: GroupId, settings: &Settings, now: Duration) -> Option<Order> {
        let mut operator = self.view.operators.take(region)?;
        match operator.advance(&self.view, settings, now) {
            Progress::Order(order) => {
                let is_due = operator.may_send(&order, now);
                self.view.operators.begin(operator);
                is_due.then_some(order)
            }
            Progress::Wait => {
                self.view.operators.begin(operator);
                None
            }
            Progress::Ended(ending) => {
                self.end_operator(operator, ending, now);
                None
            }
        }
    }

    fn end_operator(
        &mut self,
        operator: Operator,
        ending: OperatorOutcome,
        now: Duration,
    ) -> EndedOperator {
        if operator.reason.rule == Rule::Manual {
            match operator.action {
                // No rule can undo a split or a merge.
                Action::Split { .. } | Action::Merge { .. } => {}
                // Only if the region had all its replicas. Otherwise it also lacks replicas that
                // were not removed manually, and may not accept writes yet.
                Action::RemovePeer { .. } if operator.had_all_voters => {
                    self.view.start_cooldown_after_removal(operator.region, now);
                }
                _ => self.view.start_cooldown(operator.region, now),
            }
        }
        let is_stuck = matches!(
            ending,
            OperatorOutcome::Timeout
                | OperatorOutcome::Cancelled(CancelCause::StoreUnreachable { .. })
        );
        if let Some(store) = operator.awaited_store().filter(|_| is_stuck) {
            self.view.avoid(operator.region, store, now);
        }
        self.view.scatters.on_operator_ended(&operator, now);
        self.view.record_arrivals(&operator);
        let ended = EndedOperator {
            operator,
            ending,
            ended_at: now,
        };
        tracing::info!(
            operator = ended.operator.id,
            region = %ended.operator.region,
            kind = ended.operator.action.name(),
            ending = %ended.ending,
            outcome = ended.failure_message(),
            "operator ends"
        );
        self.replan = true;
        self.history.push(ended.clone());
        ended
    }

    /// Checks the draining stores. Returns those that have been empty long enough to become
    /// tombstones.
    pub fn check_drains(&mut self, state: &State, now: Duration) -> Vec<StoreId> {
        self.drains.check(state, &self.view, now)
    }

    /// Returns the data left on a store and the pace of its drain.
    pub fn drain_status(
        &self,
        store: StoreId,
        settings: &Settings,
        now: Duration,
    ) -> (DrainBacklog, DrainProgress) {
        let left = backlog(&self.view, settings, store, now);
        let pace = self.drains.progress(store, left.regions, now);
        (left, pace)
    }

    /// Returns the ended operators, oldest first.
    pub fn ended_operators(&self) -> impl DoubleEndedIterator<Item = &EndedOperator> {
        self.history.iter()
    }

    /// Finds an operator by id among the running ones and in the history.
    pub fn find(&self, id: u64) -> Option<OperatorRef<'_>> {
        let mut running = self.view.operators.values();
        match running.find(|operator| operator.id == id) {
            Some(operator) => Some(OperatorRef::Running(operator)),
            None => self.history.find(id).map(OperatorRef::Ended),
        }
    }
}

/// Returns whether the region of a split operator has split since the operator was created.
fn has_split(operator: &Operator, version: u64) -> bool {
    operator
        .remaining_steps()
        .iter()
        .any(|step| matches!(step, Step::Split { version: before, .. } if version > *before))
}

#[cfg(test)]
mod tests;
