//! Runs [`plan`] on a copy of the view until it produces no more decisions.
//!
//! The simulation assumes that every operator succeeds, no region grows, and live stores stay live,
//! catch up and elect leaders.
//! Time advances from the end of one operator to the end of the next, so the concurrency limits
//! apply as in the real cluster.

use std::time::Duration;

use tinykv_raft::{GroupId, PeerId};
use tinykv_replica::{Peer, StoreId};

use super::operator::replicas_copied;
use super::{Cluster, Decision, EndedOperator, Operator, OperatorIds, OperatorOutcome, Step, plan};
use super::{ClusterModel, Scatters, WINDOW_REGIONS};
use crate::state::Settings;
use crate::view::MANUAL_COOLDOWN;
use crate::view::{Flow, StoreState};

/// Limit on the number of plans times the number of regions, about a few seconds of work.
const WORK_MAX: usize = 4_000_000;

/// The fixed overhead of a move's steps, expressed as bytes to copy.
const MOVE_OVERHEAD_BYTES: u64 = 8 << 20;

/// The assumed speed of one move until a real one has been observed.
const BYTES_PER_SECOND: f64 = (16 << 20) as f64;

/// The duration of an operator that copies no data.
const STEP_TIME: Duration = Duration::from_millis(100);

/// The observed speed of one move in bytes per second, if any move has been observed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct MoveSpeed(pub(crate) Option<f64>);

impl MoveSpeed {
    pub(crate) fn of<'a>(ended: impl DoubleEndedIterator<Item = &'a EndedOperator>) -> MoveSpeed {
        let moves = ended
            .rev()
            .filter(|it| it.ending == OperatorOutcome::Success && it.operator.bytes > 0)
            .take(32);
        let (bytes, time) = moves.fold((0, Duration::ZERO), |(bytes, time), it| {
            (
                bytes + it.operator.bytes + MOVE_OVERHEAD_BYTES,
                time + it.ended_at.saturating_sub(it.operator.began_at),
            )
        });
        MoveSpeed((!time.is_zero()).then(|| bytes as f64 / time.as_secs_f64()))
    }

    /// Estimates the time at which an operator ends.
    pub(crate) fn estimate_end(self, operator: &Operator) -> Duration {
        let bytes = operator.bytes + replicas_copied(&operator.steps) * MOVE_OVERHEAD_BYTES;
        operator.began_at
            + STEP_TIME.max(Duration::from_secs_f64(
                bytes as f64 / self.0.unwrap_or(BYTES_PER_SECOND),
            ))
    }
}

/// A simulated run of the scheduler. See the module documentation.
#[derive(Debug)]
pub(crate) struct Simulation {
    pub(crate) view: ClusterModel,
    pub(crate) settings: Settings,
    pub(crate) now: Duration,
    pub(crate) speed: MoveSpeed,
    /// The first unused id.
    pub(crate) next_id: u64,
    /// The operators started by the simulation.
    pub(crate) begun: Vec<Operator>,
}

impl Simulation {
    /// Runs the simulation while `is_wanted` holds. Returns whether the scheduler converged.
    pub(crate) fn run(&mut self, is_wanted: impl Fn() -> bool) -> bool {
        // Scattering is not simulated, because the coordinator maintains its budgets.
        self.view.scatters = Scatters::default();
        // The forecast includes the moves that follow if no further store gets its labels.
        self.view.partly_labelled_at = None;
        self.clear_transient_state();
        let mut last_work = self.now;
        // An idle scheduler examines one window a second.
        let quiet = MANUAL_COOLDOWN
            + Duration::from_secs((self.view.regions.len() / WINDOW_REGIONS) as u64);
        for _ in 0..WORK_MAX / self.view.regions.len().clamp(200, WINDOW_REGIONS) {
            if !is_wanted() {
                break;
            }
            plan(&self.view, &self.settings, self.now)
                .into_iter()
                .for_each(|decision| self.begin(decision));
            match self
                .view
                .operators
                .values()
                .map(|it| self.speed.estimate_end(it))
                .min()
            {
                Some(end) => {
                    self.advance(end);
                    last_work = self.now;
                }
                None if self.now > last_work + quiet => return true,
                None => self.advance(self.now + Duration::from_secs(1)),
            }
        }
        false
    }

    pub(crate) fn begin(&mut self, decision: Decision) {
        let ids = OperatorIds {
            operator: 0,
            peer: PeerId(self.next_id),
        };
        self.next_id += u64::from(OperatorIds::COUNT);
        let is_busy = decision
            .action
            .target()
            .iter()
            .chain([&decision.region])
            .any(|it| self.view.operators.contains_key(it));
        if !is_busy
            && let Some(operator) =
                Operator::new(ids, decision, &self.view, &self.settings, self.now)
        {
            self.begun.push(operator.clone());
            self.view.operators.begin(operator);
        }
    }

    /// Returns the number of replicas copied.
    pub(crate) fn move_count(&self) -> u64 {
        self.begun.iter().map(|it| replicas_copied(&it.steps)).sum()
    }

    /// Ends the lags and elections of the moment, which would otherwise keep their regions from ever
    /// moving. Peers that are down, damaged or on a full disk stay unhealthy.
    fn clear_transient_state(&mut self) {
        for id in Vec::from_iter(self.view.regions.keys().copied()) {
            let mut region = self.view.regions[&id].clone();
            for peer in &region.region.peers {
                if self
                    .view
                    .stores
                    .get(&peer.store)
                    .is_some_and(|it| !it.stats.is_out_of_space)
                {
                    region.pending.remove(&peer.id);
                }
            }
            let cluster = Cluster::new(&self.view, &self.settings, self.now);
            if region.voters().all(|it| cluster.is_healthy(&region, it)) {
                let first = region.voters().next();
                region.leader = region.leader.or(first);
            }
            self.view.regions.update(id, |it| *it = region);
        }
    }

    pub(super) fn advance(&mut self, to: Duration) {
        let to = to.max(self.now);
        for store in self.view.stores.values_mut() {
            if matches!(
                store.state(&self.settings, self.now),
                StoreState::Joined | StoreState::Up | StoreState::Offline
            ) {
                store.heard_at = Some(to);
                store.steady_since.get_or_insert(self.now);
            }
        }
        self.now = to;
        self.view.advance_patrol(to);
        let over: Vec<GroupId> = self
            .view
            .operators
            .values()
            .filter(|it| self.speed.estimate_end(it) <= to)
            .map(|it| it.region)
            .collect();
        for region in over {
            let operator = self.view.operators.take(region).expect("it was listed");
            operator
                .remaining_steps()
                .iter()
                .for_each(|step| self.apply_step(region, step));
        }
    }

    fn resize_store(&mut self, store: StoreId, bytes: i64) {
        if let Some(stats) = self.view.stores.get_mut(&store).map(|it| &mut it.stats) {
            stats.used_bytes = stats.used_bytes.saturating_add_signed(bytes);
            stats.available_bytes = stats.available_bytes.saturating_sub_signed(bytes);
        }
    }

    fn apply_step(&mut self, id: GroupId, step: &Step) {
        let Some(mut region) = self.view.regions.remove(&id) else {
            return;
        };
        let peers = &mut region.region.peers;
        match step {
            Step::AddLearner { .. } => {}
            Step::Split { keys, .. } => {
                // Placement does not know where the data lies, so the parts get equal shares.
                region.stats.size_bytes /= keys.len() as u64 + 1;
                region.stats.keys /= keys.len() as u64 + 1;
                region.split_at = Some(self.now);
                let range = region.region.clone();
                for key in keys
                    .iter()
                    .rev()
                    .filter(|it| range.contains(it) && range.start != **it)
                {
                    let mut part = region.clone();
                    (part.region.id, part.flow) = (GroupId(self.next_id), Flow::default());
                    (region.region.end, part.region.start) = (key.clone(), key.clone());
                    self.view.regions.insert(part.region.id, part);
                    self.next_id += 1;
                }
            }
            Step::Promote { peer, store }
            | Step::Exchange {
                new: Peer {
                    id: peer, store, ..
                },
                ..
            } => {
                peers.retain(|it| it.id != *peer);
                peers.push(Peer::voter(*peer, *store));
                region.pending.remove(peer);
                self.resize_store(*store, region.stats.size_bytes.cast_signed());
            }
            Step::Remove { peer, store } => {
                self.resize_store(*store, -region.stats.size_bytes.cast_signed());
                peers.retain(|it| it.id != *peer);
                region.leader = region
                    .leader
                    .filter(|it| it.id != *peer)
                    .or(peers.first().copied());
            }
            Step::TransferLeader { to, peer } => {
                (region.leader, region.leader_since) = (Some(Peer::voter(*peer, *to)), self.now)
            }
            Step::Merge(merge) => {
                self.view.regions.update(merge.target, |target| {
                    target.stats.size_bytes += region.stats.size_bytes;
                    target.stats.keys += region.stats.keys;
                    if region.region.start < target.region.start {
                        target.region.start = region.region.start;
                    } else {
                        target.region.end = region.region.end;
                    }
                });
                return;
            }
        }
        self.view.regions.insert(id, region);
    }
}
