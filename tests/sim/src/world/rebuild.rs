//! Loses a majority of placement amid other faults, and rebuilds it (M13, M14).
//!
//! The old members return after the fences, and must exit without leading. The new group starts
//! only then, because the invariants of Raft identify a group by its id alone.

use std::time::Duration;

use futures::FutureExt;
use tinykv_env::CrashMode;
use tinykv_placement::rebuild::{GRACE_PERIOD, Plan, PlanError, Survey};
use tinykv_proto::rebuild::rebuild_server::Rebuild;
use tinykv_proto::rebuild::{FenceRequest, Report, SurveyRequest};
use tinykv_replica::StoreId;
use tonic::Request;

use super::super::envelope::CLUSTER;
use super::super::event::SimEvent;
use super::super::faults::scheduled_kinds;
use super::super::host::Host;
use super::super::placement::{GROUP, Member};
use super::super::setup::Setup;
use super::World;

/// One seed in this many loses placement.
const SEEDS_PER_REBUILD: u64 = 50;

/// The other faults of such a seed. M13 excludes jumps of wall clocks.
const FAULTS: [&str; 14] = [
    "heal",
    "partition",
    "crash",
    "crash_at_io",
    "pause",
    "power_loss",
    "transfer_leader",
    "move_peer",
    "split",
    "merge",
    "drain",
    "evict_leaders",
    "scatter",
    "reluctance",
];

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Time limit from the loss to the start of the new group.
const REBUILD_TIMEOUT: Duration = Duration::from_mins(1);

/// The time for which faults continue after that start.
const AFTERMATH: Duration = Duration::from_secs(3);

/// The progress of a rebuild.
#[derive(Debug)]
pub(super) enum RebuildPhase {
    /// The old group works.
    Intact,
    /// The old group has no majority. Holds its last safe point.
    Lost(u64),
    /// The stores are fenced, and the grace period runs.
    Fenced(Box<Plan>),
    /// The old members have been started again.
    Returned(Box<Plan>),
}

impl RebuildPhase {
    /// Returns the first phase, if the seed loses placement.
    pub(super) fn of(seed: u64, setup: &Setup) -> Option<RebuildPhase> {
        (seed % SEEDS_PER_REBUILD == 24 && setup.profile.expects_full_coverage())
            .then_some(RebuildPhase::Intact)
    }
}

/// Returns `setup` with only those faults that the seed's rebuild, if any, must survive.
pub(super) fn restrict_faults(seed: u64, setup: &Setup) -> Setup {
    let mut setup = setup.clone();
    if RebuildPhase::of(seed, &setup).is_some() {
        setup
            .without
            .extend(scheduled_kinds().filter(|it| !FAULTS.contains(it)));
    }
    setup
}

impl World {
    pub(super) fn schedule_loss_of_placement(&mut self) {
        if self.rebuild.is_some() {
            let delay = Duration::from_millis(self.context.random.between(500, 4_000));
            self.context.schedule.after(delay, SimEvent::Rebuild);
        }
    }

    /// Runs `member rebuild` at an arbitrary moment. If it is refused and `insists` is set, repeats it.
    pub(super) fn begin_rebuild(&mut self, insists: bool) -> Result<(), String> {
        let phase = self.fence_stores(0)?;
        if matches!(phase, RebuildPhase::Lost(_)) && !insists {
            self.context.report.probe("rebuild_refused");
        } else {
            self.enter_rebuild_phase(phase);
        }
        Ok(())
    }

    pub(super) fn step_rebuild(&mut self) -> Result<(), String> {
        let next = match self.rebuild.take().expect("the seed has a rebuild") {
            RebuildPhase::Intact if self.healed.is_some() => return Ok(()),
            phase if self.healed.is_some() => {
                return Err(format!("M14: the rebuild is stuck at {phase:?}"));
            }
            RebuildPhase::Intact => self.lose_placement(),
            RebuildPhase::Lost(safe_point) => self.fence_stores(safe_point)?,
            RebuildPhase::Fenced(plan) => {
                for index in 0..self.members.len() {
                    let member = &mut self.members[index];
                    let is_last_group =
                        generation_of(member.host.id) + 1 == plan.state.generation();
                    if is_last_group && member.service().is_none() && member.search.is_none() {
                        member.has_left = false;
                        self.start(self.members[index].host.id)?;
                    }
                }
                RebuildPhase::Returned(plan)
            }
            RebuildPhase::Returned(_) if self.serving_member().is_some() => {
                return Err("M14: a member of the old group leads".to_owned());
            }
            // A member that has applied nothing knows no store to ask, and serves nothing either.
            RebuildPhase::Returned(plan) if self.living_members().all(is_blank) => {
                return self.start_new_group(&plan);
            }
            waiting @ RebuildPhase::Returned(_) => waiting,
        };
        self.enter_rebuild_phase(next);
        Ok(())
    }

    fn enter_rebuild_phase(&mut self, next: RebuildPhase) {
        let delay = match next {
            RebuildPhase::Fenced(_) => GRACE_PERIOD,
            _ => POLL_INTERVAL,
        };
        self.rebuild = Some(next);
        self.context.schedule.after(delay, SimEvent::Rebuild);
    }

    /// Stops all members, or all but one of three, as soon as a store has a copy.
    fn lose_placement(&mut self) -> RebuildPhase {
        let has_copy = |it: &Report| it.store_id != 0 && it.copy.is_some();
        if !self.survey().reports.values().any(has_copy)
            || self.members.iter().any(|it| it.service().is_none())
        {
            return RebuildPhase::Intact;
        }
        let safe_points = self
            .members
            .iter()
            .map(|it| it.state.read().history().safe_point);
        let safe_point = safe_points.fold(0, u64::max);
        let has_survivor = self.members.len() > 2 && self.context.random.chance(2);
        self.context.trace(format_args!("placement is lost"));
        self.stop_members_from(usize::from(has_survivor));
        self.safety_until = self.context.now() + REBUILD_TIMEOUT;
        RebuildPhase::Lost(safe_point)
    }

    fn stop_members_from(&mut self, first: usize) {
        for index in first..self.members.len() {
            if !std::mem::replace(&mut self.members[index].has_left, true) {
                self.stop(self.members[index].host.id, CrashMode::KeepAll);
            }
        }
    }

    /// Fences the running stores, once there is a plan that lacks at most one store.
    fn fence_stores(&mut self, safe_point: u64) -> Result<RebuildPhase, String> {
        let survey = self.survey();
        let plan = match survey.plan(&first_member(&survey)) {
            Ok(plan) if plan.absent_stores.len() < 2 => plan,
            Ok(_)
            | Err(PlanError::PlacementIsUp { .. } | PlanError::NoStore | PlanError::NoCopy) => {
                return Ok(RebuildPhase::Lost(safe_point));
            }
            Err(error) => return Err(format!("M13: there is no plan: {error}")),
        };
        if plan.state.history().safe_point < safe_point {
            return Err(format!(
                "M13: the safe point was {safe_point}, and the plan is {plan:?}"
            ));
        }
        let generation = plan.state.generation();
        for store in self
            .stores
            .iter()
            .filter_map(|it| it.rebuild_service(&self.context))
        {
            let fenced = store
                .fence(Request::new(FenceRequest { generation }))
                .now_or_never();
            fenced
                .expect("the pool is not slow")
                .map_err(|status| format!("M14: {status}"))?;
        }
        for (probe, is_hit) in [
            (
                "rebuilt_with_a_survivor",
                survey.reports.values().any(|it| it.store_id == 0),
            ),
            ("rebuilt_without_a_store", !plan.absent_stores.is_empty()),
            ("rebuilt_from_wall_clocks", plan.uses_wall_clocks),
        ] {
            if is_hit {
                self.context.report.probe(probe);
            }
        }
        self.context.trace(format_args!("the stores are fenced"));
        Ok(RebuildPhase::Fenced(Box::new(plan)))
    }

    fn start_new_group(&mut self, plan: &Plan) -> Result<(), String> {
        self.stop_members_from(0);
        self.accidents
            .open
            .retain(|at, _| self.members.iter().all(|it| it.host.id != *at));
        self.forget_newcomers();
        self.context.invariants.on_rebuild(GROUP);
        self.context.report.probe("placement_rebuilt");
        self.safety_until = self.context.now() + AFTERMATH;
        let id = StoreId(plan.member.id.0);
        self.context
            .trace(format_args!("member {id} starts the new group"));
        let host = Host::new(id, &mut self.context.random).restricted_to(&self.setup);
        self.members.push(Member::rebuilt(host, plan));
        self.distribute_contacts();
        self.start(id)?;
        for invited in plan
            .state
            .members()
            .values()
            .filter(|it| **it != plan.member)
        {
            let index = self.members.iter().rposition(|it| it.name == invited.name);
            match index.filter(|it| self.members[*it].initial_cluster.is_some()) {
                Some(index) => self.start_empty(index)?,
                None => self.start_invited(invited.name.clone()),
            }
        }
        Ok(())
    }

    /// Returns the reports of all running processes.
    fn survey(&self) -> Survey {
        let stores = self
            .stores
            .iter()
            .filter_map(|it| report(&it.rebuild_service(&self.context)?));
        let members = self.living_members().filter_map(|it| report(it.service()?));
        let reports = stores.chain(members).enumerate();
        Survey {
            reports: reports.map(|(at, it)| (at.to_string(), it)).collect(),
        }
    }
}

/// Returns the number of rebuilds before a member got its id.
pub(super) fn generation_of(member: StoreId) -> u64 {
    member.0 / 1_000_000_000_000
}

fn is_blank(member: &Member) -> bool {
    member.search.is_some()
        || (member.service().is_some() && !member.state.read().is_bootstrapped())
}

/// Returns the name of a member that the newest copy lists.
fn first_member(survey: &Survey) -> String {
    match survey.plan("") {
        Err(PlanError::UnknownMember { members, .. }) => {
            members.into_iter().next().unwrap_or_default()
        }
        _ => String::new(),
    }
}

fn report(service: &impl Rebuild) -> Option<Report> {
    let response = service
        .survey(Request::new(SurveyRequest {}))
        .now_or_never()?;
    Some(Report {
        cluster_id: CLUSTER,
        ..response.ok()?.into_inner()
    })
}
