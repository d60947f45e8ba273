//! Runs the automatic raise that [`crate::raise`] decides.
//!
//! Until the raise, members of any release may share the log, and this one may be rolled back. Its
//! leader therefore proposes only commands that every release decodes, and registers no start.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use parking_lot::Mutex;
use tinykv_process::version::{CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN, upgrade_advice};
use tinykv_raft::PeerId;
use tinykv_replica::AdminAction;
use tonic::Code;

use super::{Activity, LeaderLoop};
use crate::leadership::Leadership;
use crate::raise::{MemberReports, Obstacle, Program, Raise, RaiseStep};
use crate::readiness::Process;
use crate::state::Reply;

/// Timeout of the call to a silent store, and of a transfer of the leadership.
const CALL_TIME_MAX: Duration = Duration::from_secs(1);

/// Interval between checks whether the cluster still waits for the raise.
const REMINDER_INTERVAL: Duration = Duration::from_secs(2);

impl LeaderLoop {
    /// Returns the reason why this member does not serve, if the cluster waits for the raise.
    pub(crate) fn why_unraised(&self) -> Option<String> {
        let leadership = self.presumed_leadership();
        let state = self.group.state().read();
        state
            .awaits_raise()
            .then(|| match leadership.as_ref().and_then(|it| it.raise()) {
                Some(raise) => raise.lock().describe(&state),
                None => upgrade_advice(state.cluster_version()),
            })
    }

    /// Logs each new reason for the wait, on leaders and followers. Never returns.
    pub(crate) async fn log_raise_obstacles(&self) -> ! {
        let mut logged = None;
        while self.group.state().read().cluster_version() < CLUSTER_VERSION_MIN {
            self.group.sleep(REMINDER_INTERVAL).await;
            if let Some(reason) = self.why_unraised().filter(|it| logged.as_ref() != Some(it)) {
                tracing::warn!("{reason}");
                logged = Some(reason);
            }
        }
        std::future::pending().await
    }

    /// Takes the raise as far as possible. Once it is complete, ends the leadership, so that one which
    /// serves can begin.
    pub(super) async fn run_raise(
        &self,
        leadership: &Leadership,
        raise: &Mutex<Raise>,
    ) -> Activity {
        if !self.group.state().read().awaits_raise() {
            tracing::info!("the cluster version is {CLUSTER_VERSION_MAX} now");
            self.end_leadership(leadership);
            return Activity::InProgress;
        }
        // The operator may have removed a member that does not return.
        self.reconcile_members(leadership).await;
        // Stores cannot report to a leader without a majority, so their silence would prove nothing.
        if !self.confirm(leadership.term).await {
            return Activity::InProgress;
        }

        // Phase 1 only asks, so that a rolling attempt leaves no trace.
        self.probe_silent_stores(raise).await;
        let mut step = self.survey(raise, 0).await;
        // Phase 2 marks the members' directories, so that no older program meets the entry of phase 3.
        if step == RaiseStep::Mark {
            step = self.survey(raise, CLUSTER_VERSION_MAX).await;
        }
        match step {
            RaiseStep::Commit => self.commit_raise(leadership, raise).await,
            RaiseStep::Wait(Obstacle::Older(Process::Member(member))) => {
                self.hand_over_to_older(member).await;
                Activity::Idle
            }
            RaiseStep::Wait(_) | RaiseStep::Mark => Activity::Idle,
        }
    }

    /// Greets all members, and decides the next step. Unless `wanted` is 0, they first mark their data
    /// directories for that version.
    async fn survey(&self, raise: &Mutex<Raise>, wanted: u32) -> RaiseStep {
        let greetings = self.other_members().into_iter().map(|member| async move {
            let answer = self.member_clients.request_prepare(member, wanted).await;
            (member, answer.ok())
        });
        let mut reports: MemberReports = join_all(greetings).await.into_iter().collect();
        let own = self.group.platform().prepare_for(wanted).await;
        reports.insert(self.member.id, Some(own));
        let state = self.group.state().read();
        raise.lock().next_step(&state, &reports, self.group.now())
    }

    /// Returns the other members that have registered or have a peer, and were not removed.
    fn other_members(&self) -> BTreeSet<PeerId> {
        let region = self.group.region().unwrap_or_default();
        let state = self.group.state().read();
        let registered = state.members().values().filter(|it| !it.is_invited());
        let ids = registered
            .map(|it| it.id)
            .chain(region.peers.iter().map(|it| it.id));
        ids.filter(|id| *id != self.member.id && !state.has_removed_member(*id))
            .collect()
    }

    /// Calls the stores that would be skipped, because one may run without reaching placement. A store
    /// of this release serves no call before the raise, so one that does runs an older release.
    async fn probe_silent_stores(&self, raise: &Mutex<Raise>) {
        let (cluster, stores) = {
            let state = self.group.state().read();
            let cluster = state.cluster_id().expect("it awaits the raise");
            let silent = raise.lock().silent_stores(&state, self.group.now());
            let addresses = silent
                .into_iter()
                .map(|id| (id, state.stores()[&id].address.clone()));
            (cluster, addresses.collect::<Vec<_>>())
        };
        let calls = stores.into_iter().map(|(store, address)| async move {
            match self
                .group
                .platform()
                .store_mark(cluster, store, &address)
                .await
            {
                Ok(mark) => self.succession.on_mark(&self.group, store, &mark),
                // The first releases lack the call.
                Err(status) if status.code() == Code::Unimplemented => {}
                Err(_) => return,
            }
            let state = self.group.state().read();
            raise
                .lock()
                .on_store(&state, store, Program::Older, self.group.now());
        });
        self.group
            .with_timeout(CALL_TIME_MAX, join_all(calls))
            .await;
    }

    /// Phase 3 raises the version in the log. Stores adopt it at their next request.
    async fn commit_raise(&self, leadership: &Leadership, raise: &Mutex<Raise>) -> Activity {
        let command = {
            let state = self.group.state().read();
            for store in raise.lock().silent_stores(&state, self.group.now()) {
                tracing::warn!("store {store} is silent, and may return only with this release");
            }
            state.raise_command(CLUSTER_VERSION_MAX)
        };
        match self.group.propose(&command, Some(leadership.term)).await {
            Ok(Reply::Done) => {}
            Ok(other) => tracing::debug!("the cluster version was not raised: {other:?}"),
            Err(error) => tracing::debug!("the cluster version may not be raised yet: {error}"),
        }
        Activity::InProgress
    }

    /// Transfers the leadership to a member of an older release, which can serve the old stores.
    async fn hand_over_to_older(&self, member: PeerId) {
        let action = AdminAction::TransferLeader { to: Some(member) };
        let deadline = self.group.now() + CALL_TIME_MAX;
        // After a failure, the next round tries again.
        let _outcome = self.group.platform().propose_admin(action, deadline).await;
    }
}
