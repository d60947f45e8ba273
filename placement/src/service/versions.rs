//! The cluster version, which is listed with the settings and raised like a setting.

use std::time::Duration;

use futures::future::join_all;
use tinykv_process::version::CLUSTER_VERSION_MAX;
use tinykv_proto::pdpb::{self, ErrorType};
use tinykv_replica::StoreId;
use tonic::Status;

use super::{Service, error_header};
use crate::leadership::Leadership;
use crate::raise::Program;
use crate::readiness::{Process, SupportedVersions, VersionReadiness};
use crate::state::State;

/// The cluster version's name among the settings.
pub(super) const VERSION_SETTING: &str = "cluster_version";

/// Timeout for stores to report, to prepare their data directories, and to adopt the version. A live
/// store gets a request in one heartbeat and confirms it in the next.
const STEP_TIME_MAX: Duration = Duration::from_millis(2_500);
/// Interval between checks of the stores' progress.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Service {
    /// Raises the cluster version once every process supports the new one and none can be
    /// downgraded.
    pub(super) async fn raise_cluster_version(
        &self,
        leadership: &Leadership,
        header: pdpb::ResponseHeader,
        value: &str,
    ) -> Result<pdpb::ResponseHeader, Status> {
        let refused = |sentence: String| {
            Ok(error_header(
                header.clone(),
                ErrorType::InvalidValue,
                sentence,
            ))
        };
        let in_force = self.group().state().read().cluster_version();
        let version = match value.parse::<u32>() {
            // This may repeat a call that timed out during the adoption.
            Ok(version) if version == in_force => {
                self.await_adoption(leadership, version).await;
                return Ok(header);
            }
            Ok(version) if (in_force..=CLUSTER_VERSION_MAX).contains(&version) => version,
            Ok(version) if version < in_force => {
                return refused(format!(
                    "cluster_version is {in_force} and cannot be lowered: data may be written in \
                     its formats already"
                ));
            }
            _ => {
                return refused(format!(
                    "cluster_version must be a whole number up to {CLUSTER_VERSION_MAX}, the newest \
                     that this release knows, not `{value}`"
                ));
            }
        };

        // Phase 1 only asks, so that a refusal leaves the way back open.
        if let Err(why) = self.confirm_support(leadership, version).await {
            return refused(format!(
                "cluster_version stays {in_force}: {why}; start, upgrade or remove them first"
            ));
        }
        // Phase 2 marks the directories, so that no older program meets the entry of phase 3.
        if let Err(why) = self.prepare(leadership, version).await {
            return refused(format!(
                "cluster_version stays {in_force} for now: {why}; try again, because the other \
                 processes can no longer go back to an older release"
            ));
        }
        // Phase 3 raises the version in the log.
        let command = self.group().state().read().raise_command(version);
        let header = self.change(header, &command).await?;
        if header.error.is_none() {
            tracing::info!("the cluster version is {version} now");
            self.await_adoption(leadership, version).await;
        }
        Ok(header)
    }

    /// Checks that every process runs now, with a program that supports the version.
    async fn confirm_support(&self, leadership: &Leadership, version: u32) -> Result<(), String> {
        leadership.readiness().discard_store_reports();
        self.query_member_versions(leadership, 0).await;
        self.await_readiness(leadership, version, VersionReadiness::why_unsupported)
            .await
    }

    /// Makes every data directory reject programs that do not support the version.
    async fn prepare(&self, leadership: &Leadership, version: u32) -> Result<(), String> {
        leadership.readiness().set_wanted(Some(version));
        self.query_member_versions(leadership, version).await;
        let outcome = self
            .await_readiness(leadership, version, VersionReadiness::why_unprepared)
            .await;
        leadership.readiness().set_wanted(None);
        outcome
    }

    /// Waits until `obstacle` finds none in the processes' reports, or returns the last one.
    async fn await_readiness(
        &self,
        leadership: &Leadership,
        version: u32,
        obstacle: fn(&VersionReadiness, &State, u32) -> Option<String>,
    ) -> Result<(), String> {
        let until = self.group().now() + STEP_TIME_MAX;
        loop {
            let missing = {
                let state = self.group().state().read();
                obstacle(&leadership.readiness(), &state, version)
            };
            match missing {
                None => return Ok(()),
                Some(why) if self.group().now() >= until => return Err(why),
                Some(_) => self.group().sleep(POLL_INTERVAL).await,
            }
        }
    }

    /// Waits until the stores accept the features of a version that is in force. A store that is silent
    /// adopts it on its return.
    async fn await_adoption(&self, leadership: &Leadership, version: u32) {
        let until = self.group().now() + STEP_TIME_MAX;
        let is_adopted = || {
            let state = self.group().state().read();
            leadership.readiness().is_adopted(&state, version)
        };
        while !is_adopted() && self.group().now() < until {
            self.group().sleep(POLL_INTERVAL).await;
        }
    }

    /// Requests the supported versions from all members. If `wanted` is not 0, they first prepare
    /// for that version.
    async fn query_member_versions(&self, leadership: &Leadership, wanted: u32) {
        let group = self.group();
        let own = Process::Member(self.leader_loop().member().id);
        let knowledge = group.platform().prepare_for(wanted).await;
        leadership.readiness().on_report(own, knowledge);
        let member_clients = &self.shared.member_clients;
        let asked = member_clients.all_ids().into_iter().map(async |member| {
            let answer = member_clients.request_prepare(member, wanted).await;
            (Process::Member(member), answer)
        });
        let answers = join_all(asked).await;
        let mut readiness = leadership.readiness();
        for (member, answer) in answers {
            match answer {
                Ok(knowledge) => readiness.on_report(member, knowledge),
                Err(_) => readiness.discard_report(member),
            }
        }
    }

    /// Returns the newest version that all processes support.
    pub(super) async fn newest_common_version(&self, leadership: &Leadership) -> u32 {
        let state = || self.group().state().read();
        let in_force = state().cluster_version();
        if in_force >= CLUSTER_VERSION_MAX || leadership.raise().is_some() {
            return in_force;
        }
        self.query_member_versions(leadership, 0).await;
        let state = state();
        leadership.readiness().possible_version(&state)
    }

    /// Passes a store's call to the automatic raise, if that is in progress.
    ///
    /// # Errors
    /// UNAVAILABLE during the raise. Stores of all releases keep running after that.
    pub(super) fn report_to_raise(
        &self,
        leadership: &Leadership,
        store: StoreId,
        knowledge: SupportedVersions,
    ) -> Result<(), Status> {
        if let Some(raise) = leadership.raise() {
            let state = self.group().state().read();
            raise
                .lock()
                .on_store(&state, store, Program::of(knowledge), self.group().now());
        }
        leadership.check_raised(self.group().state())
    }

    /// Returns an error message if a store's program does not support the active cluster version.
    pub(super) fn why_outdated(
        &self,
        store: StoreId,
        knowledge: SupportedVersions,
    ) -> Option<String> {
        let in_force = self.group().state().read().cluster_version();
        (knowledge.known < in_force).then(|| {
            format!(
                "the cluster is at version {in_force}, store {store} runs a release that knows \
                 version {} at most: start it with a newer release",
                knowledge.known
            )
        })
    }
}
