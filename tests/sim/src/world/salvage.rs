//! The operator's way out of a loss of stores: new stores, `recover` and `region give-up` (D11).

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use tinykv_env::{CrashMode, SimEnv};
use tinykv_offline::{OfflineError, Recovery};
use tinykv_proto::placement::{GiveUpRequest, GiveUpResponse, LostRange};
use tinykv_raft::GroupId;
use tinykv_replica::{Region, StoreId};

use super::super::event::Caller;
use super::super::host::Volume;
use super::super::placement::Question;
use super::{World, index_of};

/// The time for which the operator watches the effect of `recover`, before running it again.
const RECOVERY_INTERVAL: Duration = Duration::from_secs(5);

/// The call number of a confirmed `region give-up`.
const CONFIRMATION: u64 = u64::MAX;

/// The operator's knowledge.
#[derive(Debug, Default)]
pub(super) struct Salvage {
    next_recovery_at: Duration,
    /// The regions that had no majority before the last `recover`, or that it could not continue.
    stuck: BTreeSet<GroupId>,
    /// Those of the one before it that are still stuck.
    hopeless: Vec<GroupId>,
}

impl World {
    /// Issues the commands that are due. Returns true once placement has removed all lost stores.
    pub(super) fn step_salvage(&mut self, is_first: bool) -> Result<bool, String> {
        let (lost, now) = (self.accidents.lost.clone(), self.context.now());
        if is_first {
            lost.iter().try_for_each(|it| self.replace_store(*it))?;
        }
        let (mut stuck, salvage) = (self.regions_without_majority(), &mut self.script.salvage);
        if is_first
            || (now >= salvage.next_recovery_at && !(stuck.is_empty() && salvage.stuck.is_empty()))
        {
            salvage.next_recovery_at = now + RECOVERY_INTERVAL;
            let plan = self.recover()?;
            stuck.extend(plan.blocked.iter().map(|it| GroupId(it.region)));
            stuck.retain(|id| plan.recoverable.iter().all(|it| it.region != id.0));
            let salvage = &mut self.script.salvage;
            salvage.hopeless = salvage.stuck.intersection(&stuck).copied().collect();
            salvage.stuck = stuck;
        }
        for region in self.script.salvage.hopeless.clone() {
            self.plan_give_up(Some(region.0));
        }
        self.plan_give_up(None);
        Ok(lost.iter().filter(|it| !self.remove_store(**it)).count() == 0)
    }

    /// Asks placement for the plan of `region give-up`. Returns false if placement has no leader.
    pub(super) fn plan_give_up(&mut self, region: Option<u64>) -> bool {
        self.send_give_up(region.unwrap_or(0), region, Vec::new())
    }

    /// Confirms the ranges whose silent stores are all lost. `call` is the named region, or 0.
    pub(super) fn on_give_up_plan(&mut self, call: u64, mut plan: GiveUpResponse) {
        let is_lost = |store: &u64| self.accidents.lost.contains(&StoreId(*store));
        plan.ranges.retain(|it| {
            !it.silent_store_ids.is_empty() && it.silent_store_ids.iter().all(is_lost)
        });
        if call != CONFIRMATION && !plan.ranges.is_empty() {
            self.context
                .trace(format_args!("giving up {:?}", plan.ranges));
            self.send_give_up(CONFIRMATION, Some(call).filter(|it| *it != 0), plan.ranges);
        }
    }

    fn send_give_up(&mut self, call: u64, region: Option<u64>, confirmed: Vec<LostRange>) -> bool {
        let request = GiveUpRequest {
            region_ids: region.into_iter().collect(),
            confirmed,
            ..GiveUpRequest::default()
        };
        let leader = self.serving_member();
        leader
            .inspect(|it| {
                self.context.send_to_placement(
                    Caller::Operator,
                    *it,
                    call,
                    Question::GiveUp(request),
                )
            })
            .is_some()
    }

    /// Returns the regions that have no majority without the lost stores, as `status` shows them.
    fn regions_without_majority(&self) -> BTreeSet<GroupId> {
        let routes = self.placement_leader().map(|it| it.routes());
        let has_majority = |region: &Region| {
            let is_there = |id| {
                region
                    .peer(id)
                    .is_some_and(|it| !self.accidents.lost.contains(&it.store))
            };
            region.configuration().has_quorum(is_there)
        };
        routes
            .iter()
            .flatten()
            .filter(|it| !has_majority(it))
            .map(|it| it.id)
            .collect()
    }

    /// Stops all stores, runs `recover` on their directories, and starts them again.
    pub(super) fn recover(&mut self) -> Result<Recovery, String> {
        let stores: Vec<StoreId> = self
            .stores
            .iter()
            .filter(|it| !it.has_left)
            .map(|it| it.host.id)
            .collect();
        let (disk, dir) = (
            SimEnv::new(self.context.random.next_u64()),
            |at: &StoreId| PathBuf::from(at.to_string()),
        );
        for at in &stores {
            self.stop(*at, CrashMode::KeepAll);
            self.host(*at).computer().volume().write(&disk, &dir(at));
        }
        let options = self.stores[index_of(stores[0])].host.options.clone();
        let mut dirs: Vec<PathBuf> = stores.iter().map(dir).collect();
        let plan = loop {
            match Recovery::plan_in(&disk.duplicate().shared(), &options, &dirs) {
                Ok(plan) => break plan,
                Err(OfflineError::Unfit { dir, problem }) if problem.contains("was removed") => {
                    dirs.retain(|it| *it != dir)
                }
                Err(error) => return Err(format!("D11: `recover` has no plan: {error}")),
            }
        };
        self.context.trace(format_args!(
            "recover: {:?}, {:?}",
            plan.blocked, plan.recoverable
        ));
        plan.execute_in(&disk.shared(), &options)
            .map_err(|it| format!("D11: `recover` fails: {it}"))?;
        for region in &plan.recoverable {
            let now = self.context.now();
            self.context.invariants.on_recovery(now, region);
            self.context.report.probe("region_recovered");
            self.host(StoreId(region.store))
                .computer()
                .mount(&Volume::read(&disk, &region.dir));
        }
        stores.into_iter().try_for_each(|at| self.start(at))?;
        Ok(plan)
    }
}
