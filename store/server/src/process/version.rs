//! Keeps a store from opening its engine until the cluster is at a version at which this program serves
//! (`tinykv_process::version`).
//!
//! The wait neither registers the start nor changes a format, so the store can go back to its old
//! program.

use std::time::Duration;

use tinykv_process::connections::StartupHandlers;
use tinykv_process::failure::Failure;
use tinykv_process::identity::DataDir;
use tinykv_process::process::Stop;
use tinykv_process::version::{CLUSTER_VERSION_MAX, CLUSTER_VERSION_MIN, upgrade_advice};
use tinykv_proto::pdpb;
use tokio::sync::watch;

use crate::context::placement::{Placement, directory_failure};
use crate::context::state_copy::StateCopyFile;

/// Delay between two requests to placement. The raise needs a report every two seconds.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Number of requests after which the reason for the wait is logged. A raise usually takes fewer.
const QUIET_ROUNDS: u32 = 4;

/// Number of requests between two repetitions of that message.
const ROUNDS_PER_LOG: u32 = 120;

/// The reason for not being ready, outside of the wait.
const STARTING: &str = "starting";

/// The wait for the cluster version, which readiness probes can see.
pub(super) struct VersionWait {
    reason: watch::Sender<String>,
}

impl VersionWait {
    pub(super) fn new() -> VersionWait {
        VersionWait {
            reason: watch::Sender::new(STARTING.to_owned()),
        }
    }

    /// Returns the handlers with which the store's port reports the reason for the wait. They serve no
    /// call, by which placement distinguishes this store from one of an older release.
    pub(super) fn handlers(&self) -> StartupHandlers {
        StartupHandlers {
            paths: &[],
            router: Default::default(),
            reason: self.reason.subscribe(),
        }
    }

    /// Returns true once the directory records a version at which this program serves, or false if a stop
    /// is requested first. A directory that is new or has missed a raise learns it from placement.
    ///
    /// # Errors
    /// Placement refuses the directory or is at a later version, or the directory cannot be used.
    pub(super) async fn run(
        &self,
        dir: &DataDir,
        placement: &Placement,
        stop: &Stop,
    ) -> Result<bool, Failure> {
        let record = dir.record();
        if record.versions().in_force >= CLUSTER_VERSION_MIN {
            return Ok(true);
        }
        dir.check_engine()?;
        // An older copy of placement must not raise the version.
        placement.follow_state(StateCopyFile::open(dir.files()).mark());
        let in_force = tokio::select! {
            version = self.poll(dir, placement) => version?,
            () = stop.requested() => return Ok(false),
        };
        if in_force > CLUSTER_VERSION_MAX {
            return Err(Failure::storage(format!(
                "the cluster is at version {in_force}, this store runs a release that knows version \
                 {CLUSTER_VERSION_MAX} at most: start it with a newer release"
            )));
        }
        record.adopt_version(in_force).map_err(|error| {
            Failure::storage(format!("cannot persist the cluster version: {error}"))
                .unless_shortage(&error)
        })?;
        tracing::info!(in_force, "adopted the cluster version");
        self.reason.send_replace(STARTING.to_owned());
        Ok(true)
    }

    /// Asks placement until it reports [`CLUSTER_VERSION_MIN`] or a later version, and returns that.
    async fn poll(&self, dir: &DataDir, placement: &Placement) -> Result<u32, Failure> {
        let mut round = 0;
        loop {
            let reason = match placement.cluster_version().await {
                Ok(version @ CLUSTER_VERSION_MIN..) => return Ok(version),
                Ok(version) => upgrade_advice(version),
                Err(error) if error.is_temporary() => {
                    format!("waiting for placement to report the cluster version: {error}")
                }
                Err(error) => return Err(directory_failure(error, dir.path())),
            };
            round = (round + 1) % ROUNDS_PER_LOG;
            if round == QUIET_ROUNDS || (round > QUIET_ROUNDS && *self.reason.borrow() != reason) {
                tracing::warn!("{reason}");
            }
            self.reason.send_replace(reason);
            report_program(placement).await;
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// Informs the leader of the raise that this store runs this release.
async fn report_program(placement: &Placement) {
    let heartbeat = pdpb::StoreHeartbeatRequest {
        stats: Some(pdpb::StoreStats {
            store_id: placement.header().sender_id,
            ..pdpb::StoreStats::default()
        }),
        cluster_version_max: CLUSTER_VERSION_MAX,
        ..pdpb::StoreHeartbeatRequest::default()
    };
    // Every leader refuses the heartbeat of a start that is not registered.
    let _refusal = placement.store_heartbeat(heartbeat).await;
}
