//! The decisions of the automatic raise of a cluster that is too old for this program
//! (`tinykv_process::version`). This module does no I/O.
//!
//! The raise cannot be undone, so it waits while any process runs an older release. It keeps nothing
//! durable but the marks in the members' directories, and a new leader starts it from the beginning.
//! Stores need no mark beforehand: each persists the new version before it opens its engine.

use std::collections::BTreeMap;
use std::time::Duration;

use tinykv_process::version::{CLUSTER_VERSION_MAX, upgrade_advice};
use tinykv_raft::PeerId;
use tinykv_replica::StoreId;

use crate::readiness::{DisplayProcess, Process, SupportedVersions};
use crate::state::State;

/// Time without a report after which a store is skipped. A running one reports every second.
pub(crate) const SILENCE_MIN: Duration = Duration::from_secs(5);

/// Time for which a report shows that a store runs this release. It may be rolled back afterwards.
const REPORT_LIFE: Duration = Duration::from_secs(2);

/// The answers of all members to one round of greetings. `None` stands for a silent member.
pub(crate) type MemberReports = BTreeMap<PeerId, Option<SupportedVersions>>;

/// One leader's knowledge of the stores during the raise.
#[derive(Debug)]
pub(crate) struct Raise {
    /// The start of the leadership, from which stores without a report count as silent.
    began_at: Duration,
    stores: BTreeMap<StoreId, StoreReport>,
    /// The reason for the wait, as of the last step.
    obstacle: Option<Obstacle>,
}

/// The latest sign of life from a store.
#[derive(Clone, Copy, Debug)]
struct StoreReport {
    program: Program,
    at: Duration,
}

/// The release that a process runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Program {
    /// It supports the newest version.
    Current,
    /// It would misread data of the newest version.
    Older,
}

/// The reason why the raise waits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// The process runs an older release.
    Older(Process),
    /// The process does not answer. A member must return or be removed. A store is soon skipped, if
    /// another one answers.
    Silent(Process),
}

/// The leader's next action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RaiseStep {
    /// Nothing may be marked or raised.
    Wait(Obstacle),
    /// The members must mark their data directories.
    Mark,
    /// The version can be raised in the log.
    Commit,
}

impl Program {
    /// Classifies a process by its report.
    pub(crate) fn of(versions: SupportedVersions) -> Program {
        if versions.known >= CLUSTER_VERSION_MAX {
            Program::Current
        } else {
            Program::Older
        }
    }
}

impl Raise {
    /// Begins the raise of a leadership that starts at `now`.
    pub(crate) fn new(now: Duration) -> Raise {
        Raise {
            began_at: now,
            stores: BTreeMap::new(),
            obstacle: None,
        }
    }

    /// Records that a store is running. Stores that are not part of the cluster are ignored.
    pub(crate) fn on_store(
        &mut self,
        state: &State,
        store: StoreId,
        program: Program,
        now: Duration,
    ) {
        if state.stores().contains_key(&store) {
            self.stores.insert(store, StoreReport { program, at: now });
        }
    }

    /// Returns the stores that the raise would skip.
    pub(crate) fn silent_stores(&self, state: &State, now: Duration) -> Vec<StoreId> {
        let stores = state.present_stores();
        stores.filter(|id| self.is_silent(*id, now)).collect()
    }

    /// Decides the next action.
    pub(crate) fn next_step(
        &mut self,
        state: &State,
        members: &MemberReports,
        now: Duration,
    ) -> RaiseStep {
        let of_members = members
            .iter()
            .filter_map(|(id, report)| match report.map(Program::of) {
                Some(Program::Current) => None,
                Some(Program::Older) => Some(Obstacle::Older(Process::Member(*id))),
                None => Some(Obstacle::Silent(Process::Member(*id))),
            });
        let of_stores = state
            .present_stores()
            .filter_map(|id| self.store_obstacle(id, now));
        // While all stores are silent, they may be cut off and still run an older release.
        let are_all_silent = state.present_stores().all(|id| self.is_silent(id, now));
        let of_silence = state
            .present_stores()
            .filter(|_| are_all_silent)
            .map(|id| Obstacle::Silent(Process::Store(id)));
        // An older release comes first, because it shows a rolling attempt.
        let obstacle = of_members
            .chain(of_stores)
            .chain(of_silence)
            .min_by_key(|it| matches!(it, Obstacle::Silent(_)));
        self.obstacle = obstacle;

        let is_marked = members
            .values()
            .flatten()
            .all(|it| it.required >= CLUSTER_VERSION_MAX);
        match obstacle {
            Some(obstacle) => RaiseStep::Wait(obstacle),
            None if is_marked => RaiseStep::Commit,
            None => RaiseStep::Mark,
        }
    }

    /// Returns the sentence for the operator, with the reason for the wait.
    pub(crate) fn describe(&self, state: &State) -> String {
        let advice = upgrade_advice(state.cluster_version());
        let name = |process| DisplayProcess { process, state };
        match self.obstacle {
            None => advice,
            Some(Obstacle::Older(process)) => {
                format!("{} runs an older release; {advice}", name(process))
            }
            Some(Obstacle::Silent(process @ Process::Member(_))) => format!(
                "{} does not answer: start it, or remove it with `tinykv-ctl member remove`; {advice}",
                name(process)
            ),
            Some(Obstacle::Silent(process)) => {
                format!("{} does not answer yet; {advice}", name(process))
            }
        }
    }

    fn store_obstacle(&self, store: StoreId, now: Duration) -> Option<Obstacle> {
        let process = Process::Store(store);
        match self.stores.get(&store) {
            _ if self.is_silent(store, now) => None,
            Some(report) if report.program == Program::Older => Some(Obstacle::Older(process)),
            Some(report) if now < report.at + REPORT_LIFE => None,
            _ => Some(Obstacle::Silent(process)),
        }
    }

    fn is_silent(&self, store: StoreId, now: Duration) -> bool {
        let heard_at = self.stores.get(&store).map_or(self.began_at, |it| it.at);
        now >= heard_at + SILENCE_MIN
    }
}

#[cfg(test)]
mod tests;
