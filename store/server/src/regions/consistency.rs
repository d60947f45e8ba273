//! Consistency checks, which verify that all replicas of a region hold the same data (F3).
//!
//! The leader's store appends a check entry to the region's log. Every replica that applies it
//! computes a checksum of its state and data as of that entry, in the background
//! ([`tinykv_node::regions::checksum`]), and keeps it to be fetched. The leader's store fetches its own
//! checksum and those of the other peers, and compares them ([`compare`]). All replicas use the
//! same log index, so writes need not stop. A lagging follower is compared if it reaches that index
//! before the deadline.
//!
//! A difference is only reported: in the response, to placement, in the log and in a metric
//! (`tinykv_store_checks`), with the region, index, peers and all checksums. Checksums cannot prove
//! which replica is wrong. It is probably the one outside the majority, but a bug shared by two
//! replicas looks the same. The operator decides, and removes a peer with `region remove-peer`.
//!
//! A replica that does not report in time (its store is down, or busy with other checks) does not
//! count as a difference. It is listed with the reason.
//!
//! Limits: one check per region at a time, and [`CHECKS_MAX`] checks per leading store. For the
//! limits on checksums, see [`tinykv_node::regions::checksum`].

pub mod compare;
pub(crate) mod grpc;
mod metrics;
pub(crate) mod periodic;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use prometheus_client::registry::Registry;
use tinykv_machine::apply::StoreMachine;
use tinykv_node::handle::NodeHandle;
use tinykv_node::regions::checksum::ReplicaChecksum;
use tinykv_node::transport::Resolver;
use tinykv_proto::check as pb;
use tinykv_proto::check::check_client::CheckClient;
use tinykv_raft::{EntryId, GroupId, LogIndex, Term};
use tinykv_replica::{
    AdminAction, AdminCommand, Answer, Outcome, Peer, Refusal, Region, RegionEpoch, StoreId,
};
use tinykv_tls::{Channel, Recipient};
use tonic::Request;

use super::RegionsContext;
use super::integrity::metrics::Gauges;
use compare::Comparison;
use metrics::{CheckOutcome, Metrics};

/// Maximum number of checks that a store leads concurrently.
pub const CHECKS_MAX: usize = 2;

/// The part of a check's timeout that is reserved for returning the response.
const RESPONSE_MARGIN: Duration = Duration::from_millis(200);

/// The reason a region was not checked.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CheckError {
    /// This store does not lead the region.
    #[error("this store does not lead region {0}; ask the store of its leader")]
    NotLeader(GroupId),
    /// An earlier check of the region is still in progress.
    #[error("a check of region {0} is in progress; try again when it is done")]
    InProgress(GroupId),
    /// See [`CHECKS_MAX`].
    #[error("this store is checking {CHECKS_MAX} regions, the most allowed; try again later")]
    Busy,
    /// The region has no replica on this store.
    #[error("region {0} has no replica on this store; ask the placement driver for its stores")]
    UnknownRegion(GroupId),
    /// The leader did not accept the check entry.
    #[error("region {group} rejected the consistency check: {reason}; try again")]
    ProposalRefused {
        /// The region.
        group: GroupId,
        /// The reason given by the leader.
        reason: String,
    },
}

/// One replica's report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicaReport {
    /// The replica.
    pub peer: Peer,
    /// The replica's checksum, or the reason it reported none.
    pub sum: Result<ReplicaChecksum, String>,
}

/// Checks the regions that this store leads, and reports the checksums of local replicas.
#[derive(Clone)]
pub struct Checker {
    shared: Arc<Shared>,
}

struct Shared {
    node: NodeHandle<StoreMachine>,
    context: RegionsContext,
    stores: Arc<dyn Resolver>,
    in_progress: Mutex<BTreeSet<GroupId>>,
    metrics: Metrics,
}

/// A guard that marks a region's check as in progress.
struct CheckGuard<'a> {
    checker: &'a Checker,
    group: GroupId,
}

impl Drop for CheckGuard<'_> {
    fn drop(&mut self) {
        self.checker.shared.in_progress.lock().remove(&self.group);
    }
}

impl Checker {
    /// Creates a checker with no checks in progress.
    pub fn new(
        node: NodeHandle<StoreMachine>,
        context: RegionsContext,
        stores: Arc<dyn Resolver>,
    ) -> Checker {
        Checker {
            shared: Arc::new(Shared {
                node,
                context,
                stores,
                in_progress: Mutex::default(),
                metrics: Metrics::default(),
            }),
        }
    }

    /// Registers the metrics of checks and of damage.
    pub fn register(&self, registry: &mut Registry) {
        self.shared.metrics.register(registry);
        registry.register_collector(Box::new(Gauges(self.shared.context.clone())));
    }

    /// Compares all replicas of a region that this store leads, within `time`. Returns the region
    /// as of the check, and the comparison.
    ///
    /// # Errors
    /// Fails if the check could not be started.
    pub async fn check(
        &self,
        group: GroupId,
        time: Duration,
    ) -> Result<(Arc<Region>, Comparison), CheckError> {
        let checked = self.try_check(group, time).await;
        let outcome = match &checked {
            Err(_) => CheckOutcome::Refused,
            Ok((_, compared)) if compared.differs() => CheckOutcome::Different,
            Ok((_, compared)) if compared.is_complete() => CheckOutcome::Same,
            Ok(_) => CheckOutcome::Incomplete,
        };
        self.shared.metrics.count(outcome);
        if let Ok((_, compared)) = &checked
            && compared.differs()
        {
            let replicas = &compared.replicas;
            tracing::error!(%group, ?replicas, "REPLICAS DIFFER: {}", compared.describe());
        }
        checked
    }

    async fn try_check(
        &self,
        group: GroupId,
        time: Duration,
    ) -> Result<(Arc<Region>, Comparison), CheckError> {
        let _under_way = self.begin(group)?;
        let node = &self.shared.node;
        let time = time.saturating_sub(RESPONSE_MARGIN);
        let deadline = node.now() + time;
        let epoch = self.epoch_if_leader(group)?;
        let id = self.shared.context.platform.env().random_u64();
        let region = self.propose(group, epoch, id, deadline).await?;
        let told = region.peers.iter().map(|peer| async move {
            let left = deadline.saturating_sub(node.now());
            let sum =
                tokio::time::timeout(left, self.replica_checksum(*peer, group, id, left)).await;
            ReplicaReport {
                peer: *peer,
                sum: sum.unwrap_or_else(|_| Err("no answer in time".to_owned())),
            }
        });
        let told = futures::future::join_all(told).await;
        Ok((region, compare::compare(told)))
    }

    fn begin(&self, group: GroupId) -> Result<CheckGuard<'_>, CheckError> {
        let mut in_progress = self.shared.in_progress.lock();
        if in_progress.contains(&group) {
            return Err(CheckError::InProgress(group));
        }
        if in_progress.len() >= CHECKS_MAX {
            return Err(CheckError::Busy);
        }
        in_progress.insert(group);
        Ok(CheckGuard {
            checker: self,
            group,
        })
    }

    fn epoch_if_leader(&self, group: GroupId) -> Result<RegionEpoch, CheckError> {
        let entry = self.shared.node.directory().group(group);
        let view = entry.ok_or(CheckError::UnknownRegion(group))?.view();
        match &view.state {
            Some(state) if view.leads => Ok(state.region.epoch),
            _ => Err(CheckError::NotLeader(group)),
        }
    }

    /// Proposes the check entry, and returns the region as of that entry.
    async fn propose(
        &self,
        group: GroupId,
        epoch: RegionEpoch,
        id: u64,
        deadline: Duration,
    ) -> Result<Arc<Region>, CheckError> {
        let command = AdminCommand::Check { id };
        let action = AdminAction::Command { epoch, command };
        let not_taken = |reason| Err(CheckError::ProposalRefused { group, reason });
        match self.shared.node.admin(group, action, deadline).await {
            Outcome::Ok(Answer::Changed(region)) => Ok(region),
            Outcome::Ok(_) => unreachable!("a check is answered by its region"),
            Outcome::DefinitelyNot(Refusal::NotLeader { .. }) => Err(CheckError::NotLeader(group)),
            Outcome::DefinitelyNot(refusal) => not_taken(format!("{refusal:?}")),
            Outcome::Undetermined(doubt) => not_taken(format!("{doubt:?}")),
        }
    }

    async fn replica_checksum(
        &self,
        peer: Peer,
        group: GroupId,
        id: u64,
        time: Duration,
    ) -> Result<ReplicaChecksum, String> {
        if peer.store.0 == self.shared.node.identity().member_id {
            return self.local_checksum(group, id).await;
        }
        let mut client = self.connect(peer.store).await?;
        let mut request = Request::new(pb::ReplicaSumRequest {
            region_id: group.0,
            check_id: id,
        });
        request.set_timeout(time);
        let answer = client.replica_sum(request).await;
        let answer = answer.map_err(|status| status.message().to_owned())?;
        let pb::ReplicaSumResponse { sum, error } = answer.into_inner();
        let sum = sum.ok_or(error)?;
        Ok(ReplicaChecksum {
            entry: EntryId {
                index: LogIndex(sum.index),
                term: Term(sum.term),
            },
            crc32c: sum.crc32c,
            pairs: sum.pairs,
            bytes: sum.bytes,
        })
    }

    async fn connect(&self, id: StoreId) -> Result<CheckClient<Channel>, String> {
        let store = self.shared.stores.resolve(id).await;
        let store = store.ok_or("the address of its store is unknown")?;
        let unreachable = |error| format!("its store cannot be reached: {error}");
        let credentials = self.shared.stores.credentials().for_long_calls();
        let channel = credentials
            .open_channel(&store.address)
            .await
            .map_err(unreachable)?;
        let cluster = self.shared.node.identity().cluster_id;
        let channel = channel.to(Recipient::store(cluster, id.0));
        Ok(CheckClient::new(channel))
    }

    /// Keeps a difference for the store's heartbeat, until a complete check finds none.
    fn record(&self, group: GroupId, replicas: &[pb::Replica]) {
        let odd: Vec<u64> = replicas
            .iter()
            .filter(|it| it.is_odd)
            .map(|it| it.peer_id)
            .collect();
        self.shared.context.integrity.with_record(|record| {
            if !odd.is_empty() {
                record.differences.insert(group.0, odd);
            } else if replicas.iter().all(|it| it.sum.is_some()) {
                record.differences.remove(&group.0);
            }
        });
    }

    /// Waits for a local replica's checksum and returns it.
    pub async fn local_checksum(
        &self,
        group: GroupId,
        check: u64,
    ) -> Result<ReplicaChecksum, String> {
        let sums = self.shared.node.checksums();
        sums.wait(group, check)
            .await
            .map_err(|error| error.to_string())
    }
}
