//! Runs a seed's script of accidents and remedies, beside its random faults and commands.
//!
//! A step that waits for long gets a cluster without faults, and must then complete.

use std::collections::VecDeque;
use std::time::Duration;

use tinykv_env::CrashMode;
use tinykv_replica::{PeerRole, Region, StoreId};

use super::super::event::SimEvent;
use super::super::network::{Conditions, Cut};
use super::super::store::store_id;
use super::World;
use super::accidents::Accident;
use super::salvage::Salvage;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time for which faults may delay a step, and the step's time limit. That outlasts the pause of
/// placement's rules after a manual operator.
const FAULT_TIME_MAX: Duration = Duration::from_secs(4);
const STEP_TIME_MAX: Duration = Duration::from_secs(90);

/// The processes that a step concerns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Target {
    Store(usize),
    /// The members with the name of this founder.
    Member(usize),
    Stores,
    Members,
}

/// One action of the machines or of their operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// Waits for this many milliseconds.
    Wait(u64),
    /// Heals the cluster, and suspends the random faults until `Resume`.
    Calm,
    Resume,
    /// Waits until every region has three voters.
    AwaitReplicas,
    /// Cuts a store off, so that its replicas lag.
    Isolate(usize),
    Restart(Target),
    Copy(Target),
    Strike(Target, Accident),
    Remedy(Target),
    Discard(usize),
    SetReplicas(u64),
    /// Drains a store until placement has removed it.
    Remove(usize),
    /// Requests a drain, which may be refused or pause.
    TryDrain(usize),
    /// Makes a store low on space.
    Crowd(usize),
    /// Waits until placement moves nothing.
    Settle,
    /// Runs `member rebuild`, which may be refused.
    TryRebuild,
    /// Runs `member rebuild` until it succeeds.
    Rebuild,
    /// Runs `recover`, unless the directory of a surviving store is not at hand.
    TryRecover,
    /// Replaces the lost stores, with `recover` and `region give-up` where they are needed.
    Salvage,
}

/// The progress of a script.
#[derive(Debug, Default)]
pub(super) struct Script {
    steps: VecDeque<Step>,
    /// The time at which the first step began.
    began_at: Option<Duration>,
    is_calm: bool,
    /// The regions, and the time since which they have not changed.
    pub(super) unchanged: Option<(Vec<Region>, Duration)>,
    pub(super) salvage: Salvage,
}

impl Script {
    pub(super) fn new(steps: Vec<Step>) -> Script {
        Script {
            steps: steps.into(),
            ..Script::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }
}

impl World {
    /// Runs the steps that can complete now. The faults end soon after the last one.
    pub(super) fn poll_script(&mut self) -> Result<(), String> {
        let now = self.context.now();
        self.safety_until = now + Duration::from_secs(1);
        if let Some(member) = self
            .serving_member()
            .filter(|it| self.accidents.has(*it, Accident::OldCopy))
        {
            return Err(format!("M16: member {member} serves from an older copy"));
        }
        self.check_capacities()?;
        while let Some(step) = self.script.steps.front().copied() {
            let is_first = self.script.began_at.is_none();
            let waited = now.saturating_sub(*self.script.began_at.get_or_insert(now));
            if is_first {
                self.context.trace(format_args!("step {step:?}"));
            }
            if !self.run_step(step, is_first, waited)? {
                if waited >= STEP_TIME_MAX {
                    return Err(format!(
                        "liveness: {step:?} has no end; the regions are {:?}, and placement has {:?}",
                        self.newest_regions().values(),
                        self.placement_leader().map(|it| it.routes())
                    ));
                }
                if waited >= FAULT_TIME_MAX
                    && self.faults_left > 0
                    && !matches!(step, Step::Wait(_))
                {
                    self.calm();
                }
                self.context.schedule.after(POLL_INTERVAL, SimEvent::Script);
                break;
            }
            self.script.steps.pop_front();
            self.script.began_at = None;
            self.faults_left = if self.script.is_calm { 0 } else { u64::MAX };
        }
        Ok(())
    }

    /// Tries to run a step, and returns whether it is complete.
    fn run_step(&mut self, step: Step, is_first: bool, waited: Duration) -> Result<bool, String> {
        match step {
            Step::Wait(ms) => return Ok(waited >= Duration::from_millis(ms)),
            Step::Calm => {
                self.script.is_calm = true;
                self.calm();
                return Ok(
                    self.all_run(&self.unharmed(Target::Stores)) && self.serving_member().is_some()
                );
            }
            Step::Resume => self.script.is_calm = false,
            Step::AwaitReplicas => return Ok(self.has_three_voters_everywhere()),
            Step::Isolate(index) => {
                let mut addresses = vec![store_id(index).0];
                addresses.extend(
                    self.store_ids()
                        .map(|it| it.0)
                        .filter(|it| *it != store_id(index).0),
                );
                self.context
                    .network
                    .partition(Cut::Leader, &addresses, &mut self.context.random);
            }
            Step::Restart(target) => {
                for at in self.unharmed(target) {
                    self.crash(at, CrashMode::DropUnsynced);
                }
            }
            Step::Copy(target) => {
                let processes = self.unharmed(target);
                if !self.all_run(&processes) {
                    return Ok(false);
                }
                processes
                    .into_iter()
                    .try_for_each(|at| self.copy_directory(at))?;
            }
            Step::Strike(target, accident) => return self.try_to_strike(target, accident),
            Step::Remedy(target) => self.remedy(&self.processes(target))?,
            Step::Discard(index) => self.discard(store_id(index)),
            Step::SetReplicas(count) => return Ok(self.set_replica_count(count)),
            Step::Remove(index) => return Ok(self.remove_store(store_id(index))),
            Step::TryDrain(index) => drop(self.remove_store(store_id(index))),
            Step::Crowd(index) => return Ok(self.crowd(store_id(index)).is_some()),
            Step::Settle => return self.has_settled(),
            Step::TryRebuild | Step::Rebuild => {
                if is_first {
                    self.begin_rebuild(step == Step::Rebuild)?;
                }
                return Ok(self.rebuild.is_none());
            }
            Step::TryRecover => {
                if self
                    .store_ids()
                    .all(|it| !self.accidents.open.contains_key(&it))
                {
                    self.recover()?;
                }
            }
            Step::Salvage => return self.step_salvage(is_first),
        }
        Ok(true)
    }

    /// Waits until the accident can be detected, and then causes it. Skips one that no process could
    /// detect.
    fn try_to_strike(&mut self, target: Target, accident: Accident) -> Result<bool, String> {
        let processes = self.unharmed(target);
        let needs_copy = matches!(accident, Accident::OldCopy | Accident::OldPart(_));
        let is_possible = match (accident, target) {
            _ if needs_copy && !processes.iter().all(|it| self.has_copy(*it)) => false,
            (Accident::OldCopy, _) => self.accidents.open.is_empty(),
            (Accident::Empty, Target::Member(_)) => {
                let members = self.living_members();
                members.filter(|it| it.search.is_some()).count() + 1 < self.size.members as usize
            }
            _ => true,
        };
        let is_known = match (accident, target) {
            _ if !is_possible => return Ok(true),
            (Accident::OldCopy | Accident::Empty, Target::Members) => self.is_leadership_known(),
            (Accident::OldCopy, _) => processes.iter().all(|it| self.is_copy_known_as_old(*it)),
            _ => true,
        };
        if !is_known || !self.all_run(&processes) {
            return Ok(false);
        }
        self.strike(&processes, accident).map(|()| true)
    }

    /// Returns whether a store has a copy of placement's state from the current leadership.
    fn is_leadership_known(&self) -> bool {
        let leader = self.serving_member().and_then(|it| self.member_index(it));
        let leadership = leader.map(|index| self.members[index].state.read().leadership());
        self.unharmed(Target::Stores)
            .into_iter()
            .any(|it| Some(self.context.identities.mark(it).leadership) == leadership)
    }

    fn has_three_voters_everywhere(&self) -> bool {
        let regions = self.newest_regions();
        let mut voters = regions.values().map(|it| {
            it.peers
                .iter()
                .filter(|it| it.role == PeerRole::Voter)
                .count()
        });
        !regions.is_empty()
            && voters.all(|count| count >= 3)
            && self.all_run(&self.unharmed(Target::Stores))
    }

    fn calm(&mut self) {
        self.faults_left = 0;
        self.context.network.heal(Some(Conditions::HEALTHY));
        self.distribute_contacts();
        for at in self.addresses() {
            self.host(at).computer().clear_faults();
        }
    }

    fn all_run(&self, processes: &[StoreId]) -> bool {
        processes.iter().all(|at| match self.member_index(*at) {
            Some(index) => self.members[index].host.running.is_some(),
            None => self.stores[super::index_of(*at)].host.running.is_some(),
        })
    }

    /// Returns the target's processes that have no accident and have not left.
    fn unharmed(&self, target: Target) -> Vec<StoreId> {
        let (mut processes, living) = (self.processes(target), self.addresses());
        processes.retain(|at| living.contains(at) && !self.accidents.open.contains_key(at));
        processes
    }

    fn processes(&self, target: Target) -> Vec<StoreId> {
        let members = self.members.iter();
        match target {
            Target::Store(index) => vec![store_id(index)],
            Target::Stores => self.store_ids().collect(),
            Target::Member(index) => {
                let named = members.filter(|it| it.name == self.members[index].name);
                named.map(|it| it.host.id).collect()
            }
            Target::Members => members.map(|it| it.host.id).collect(),
        }
    }
}
