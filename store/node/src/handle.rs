//! The interface through which services use a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_engine::Engine;
use tinykv_env::Env;
use tinykv_lsm::Lsm;
use tinykv_process::identity::{Identity, Registrations};
use tinykv_raft::{GroupId, PeerId, Term};
use tinykv_replica::{
    AdminAction, AdminRequest, BirthParams, BusyReason, Command, Event, GroupStatus, Outcome,
    PeerDigest, Proposal, ReadRequest, Refusal, RegionEpoch, Shard, StateMachine, StoreId,
    UndeterminedReason, WaiterId,
};
use tokio::sync::{oneshot, watch};

use crate::metrics::NodeMetrics;
use crate::metrics::slowness::Latencies;
use crate::pool::Pool;
use crate::readiness::Readiness;
use crate::regions::checksum::Checksums;
use crate::regions::directory::Directory;
use crate::resources::Resources;
use crate::storage::reserve::DiskState;
use crate::threads::inbox::InboxError;
use crate::threads::shards::Shards;
use crate::threads::throttle::{RETRY_DELAY, Throttle};
use crate::transport::{Transport, Unreachable};

/// The retry delay suggested to a caller when a shard has too many requests.
const INBOX_RETRY_DELAY: Duration = Duration::from_millis(20);
/// Maximum size of an entry's log record in addition to its command, in bytes.
const RECORD_OVERHEAD: usize = 64;

/// The destination and deadlines of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestTarget {
    /// The Raft group that handles the request.
    pub group: GroupId,
    /// The peer that the caller addresses, if it names one.
    pub peer: Option<PeerId>,
    /// The term in which the command is valid, if the caller restricts it to one.
    pub term: Option<Term>,
    /// The command is not proposed at or after this time on the node's clock ([`NodeHandle::now`]).
    pub deadline: Duration,
    /// The latest time at which the request is answered; see [`Proposal::answer_by`].
    pub answer_by: Duration,
}

/// A node's statistics, for metrics and heartbeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeStats {
    /// Bytes queued for the log thread.
    pub log_queue_bytes: usize,
    /// Raft messages dropped because a shard's inbox was full.
    pub inbox_dropped: u64,
    /// Raft messages dropped because the queue to a store was full.
    pub transport_dropped: u64,
    /// Raft messages sent, including those that were dropped or lost.
    pub transport_sent: u64,
    /// Number of hibernating groups.
    pub hibernating: usize,
    /// Bytes of snapshots sent and received.
    pub snapshot_bytes: u64,
    /// Campaigns of local replicas whose leader was missing.
    pub elections: u64,
}

/// A handle through which services use a running node. Cheap to clone. It stays valid after the
/// node has stopped, and then rejects all requests.
pub struct NodeHandle<S: StateMachine> {
    pub(crate) inner: Arc<Inner<S>>,
}

pub(crate) struct Inner<S: StateMachine> {
    pub(crate) identity: Identity,
    pub(crate) env: Arc<dyn Env>,
    pub(crate) engine: Engine,
    pub(crate) pool: Pool,
    pub(crate) checksums: Arc<Checksums>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) throttle: Arc<Throttle>,
    pub(crate) shards: Arc<Shards<S>>,
    pub(crate) transport: Transport,
    pub(crate) record_bytes_max: usize,
    pub(crate) readiness: Mutex<Readiness>,
    pub(crate) resources: Resources,
    pub(crate) last_waiter: AtomicU64,
    pub(crate) metrics: NodeMetrics,
    pub(crate) hibernating: Arc<watch::Sender<usize>>,
}

impl<S: StateMachine> Clone for NodeHandle<S> {
    fn clone(&self) -> NodeHandle<S> {
        NodeHandle {
            inner: Arc::clone(&self.inner),
        }
    }
}

impl<S: StateMachine> NodeHandle<S> {
    /// Returns the identity of this process.
    pub fn identity(&self) -> Identity {
        self.inner.identity
    }

    /// Returns the time on the monotonic clock that leases, deadlines and the cores use.
    pub fn now(&self) -> Duration {
        self.inner.env.now()
    }

    /// Returns the directory of local regions.
    pub fn directory(&self) -> &Directory {
        &self.inner.directory
    }

    /// Returns the storage engine, for taking snapshots.
    pub fn lsm(&self) -> &Lsm {
        self.inner.engine.lsm()
    }

    /// Returns the tree together with the log, for verifying their files.
    pub fn engine(&self) -> &Engine {
        &self.inner.engine
    }

    /// Returns the thread pool for reads that block on the disk.
    pub fn pool(&self) -> &Pool {
        &self.inner.pool
    }

    /// Returns the results of the local replicas' consistency checks.
    pub fn checksums(&self) -> &Checksums {
        &self.inner.checksums
    }

    /// Returns the latency histograms of commands and log syncs.
    pub fn latencies(&self) -> &Latencies {
        &self.inner.metrics.latencies
    }

    /// Returns whether the disk is nearly full, so that writes that need space should be rejected
    /// (D8).
    pub fn disk_is_low(&self) -> bool {
        self.inner.throttle.disk_is_low()
    }

    /// Returns the resources that the process can run out of.
    pub fn resources(&self) -> &Resources {
        &self.inner.resources
    }

    /// Returns the result of the latest check of the disk.
    pub fn disk(&self) -> DiskState {
        self.inner.throttle.disk()
    }

    /// Returns whether there has been no space for writes for some time. The process then leads
    /// only the groups that no other process can lead.
    pub fn is_out_of_space(&self) -> bool {
        self.inner.throttle.is_out_of_space()
    }

    /// Returns the number of writes that a full disk or a quota has failed since the start.
    pub fn no_space_errors(&self) -> u64 {
        self.inner.throttle.no_space_errors()
    }

    /// Returns the error with which flushes or compactions currently fail, if any. They are
    /// retried.
    pub fn maintenance_failure(&self) -> Option<String> {
        self.inner.throttle.maintenance_failure()
    }

    /// Returns whether the lack of space has lasted long enough for other processes to take over
    /// the leaderships they can. Until then, a write rejected here may succeed elsewhere a moment
    /// later.
    pub fn is_shortage_lasting(&self) -> bool {
        self.inner.throttle.is_shortage_lasting()
    }

    /// Returns the maximum command size ([`Command::len`]) that the log can hold, in bytes.
    pub fn command_bytes_max(&self) -> usize {
        self.inner.record_bytes_max - RECORD_OVERHEAD
    }

    /// Proposes a command and waits for its outcome. Dropping the future does not cancel the
    /// command.
    pub async fn propose(&self, target: RequestTarget, command: Command) -> Outcome<S::Reply> {
        if command.len() > self.command_bytes_max() {
            return Outcome::DefinitelyNot(Refusal::Malformed {
                problem: "the command is larger than the log can hold",
            });
        }
        if let Some(reason) = self.inner.throttle.busy_reason() {
            return Outcome::DefinitelyNot(Refusal::Busy {
                reason,
                wait: RETRY_DELAY,
            });
        }
        let begun = self.now();
        let request = |waiter| {
            Event::Propose(Proposal {
                group: target.group,
                peer: target.peer,
                term: target.term,
                command,
                deadline: target.deadline,
                answer_by: target.answer_by,
                waiter,
            })
        };
        let outcome = self.send_request(target.group, request).await;
        if matches!(outcome, Outcome::Ok(_)) {
            let taken = self.now().saturating_sub(begun);
            self.inner.metrics.latencies.on_command(taken);
        }
        outcome
    }

    /// Waits until a read may be served without a lease (ReadIndex). On success, the caller must
    /// take a snapshot of [`NodeHandle::lsm`], then check the epoch and range against the
    /// directory.
    pub async fn read(
        &self,
        target: RequestTarget,
        epoch: Option<RegionEpoch>,
    ) -> Outcome<S::Reply> {
        let request = |waiter| {
            Event::Read(ReadRequest {
                group: target.group,
                peer: target.peer,
                epoch,
                deadline: target.deadline,
                waiter,
            })
        };
        self.send_request(target.group, request).await
    }

    /// Sends the questions that [`Directory::confirm`] has queued, if they are due. It never blocks.
    pub fn send_questions(&self) {
        self.inner.transport.send_questions(&self.inner.directory);
    }

    /// Submits a membership change, a leadership transfer or a command of the driver to a group's
    /// leader, and waits for the outcome.
    pub async fn admin(
        &self,
        group: GroupId,
        action: AdminAction,
        deadline: Duration,
    ) -> Outcome<S::Reply> {
        let request = |waiter| {
            Event::Admin(AdminRequest {
                group,
                action,
                deadline,
                waiter: Some(waiter),
            })
        };
        self.send_request(group, request).await
    }

    /// Creates the local peer of a new group (bootstrap). It appears in the directory once its
    /// shard has created it.
    pub fn create(&self, birth: BirthParams) {
        self.inner.shards.post(Event::Create(birth));
    }

    /// Requests the destruction of a peer that was removed from its group. A newer peer of the same
    /// group is not affected.
    pub fn destroy(&self, group: GroupId, peer: PeerId) {
        let destroy = Event::Destroy { group, peer };
        self.inner.shards.post(destroy);
    }

    /// Declares that peer ids from `first` on were allocated after this process started, so those
    /// peers have never existed here. After log damage, no other new peer is trusted (D6).
    pub fn new_peers_from(&self, first: PeerId) {
        self.inner.shards.post(Event::NewPeersFrom(first));
    }

    /// Returns up to `count_max` tombstones of destroyed peers whose group id is greater than
    /// `above`, in ascending order.
    pub async fn tombstones(&self, above: GroupId, count_max: usize) -> Vec<(GroupId, PeerId)> {
        let mut all = Vec::new();
        let first =
            move |shard: &Shard<S>| shard.tombstones(above).take(count_max).collect::<Vec<_>>();
        for answer in self.inner.shards.query_all(first) {
            all.extend(answer.await.unwrap_or_default());
        }
        all.sort_unstable();
        all.truncate(count_max);
        all
    }

    /// Drops a destroyed peer's tombstone. Call this once placement confirms that nothing can
    /// address the peer again.
    pub fn forget_tombstone(&self, group: GroupId, peer: PeerId) {
        let forget = Event::ForgetTombstone { group, peer };
        self.inner.shards.post(forget);
    }

    /// Returns how long the disk has been stalled, or `None` if it is not. A stalled process leads
    /// only the groups that no other process can lead.
    pub fn stalled_for(&self) -> Option<Duration> {
        let (now, shards) = (self.inner.env.now(), self.inner.shards.health());
        shards
            .iter()
            .filter_map(|it| it.stalled_since.age(now))
            .max()
    }

    /// Returns a digest of the local peers and their epochs, or `None` after the node has stopped.
    pub async fn peer_digest(&self) -> Option<PeerDigest> {
        let mut all = PeerDigest::default();
        for answer in self.inner.shards.query_all(Shard::peer_digest) {
            let here = answer.await.ok()?;
            all.0 = all.0.wrapping_add(here.0);
        }
        Some(all)
    }

    /// Returns whether the message stream to a store is up, as far as this side knows. Callers use
    /// it to avoid naming a dead store as the leader. Always `true` for this store.
    pub fn is_connected(&self, store: StoreId) -> bool {
        self.inner.transport.is_connected(store)
    }

    /// Returns the stores that local peers have messages for but cannot reach.
    pub fn unreachable_stores(&self) -> Vec<Unreachable> {
        self.inner.transport.unreachable_stores()
    }

    /// Refuses the stores that have left, and the older copies of the others.
    pub fn set_registrations(&self, registrations: Arc<Registrations>) {
        self.inner.transport.set_registrations(registrations);
    }

    /// Limits the bandwidth of all snapshots in each direction.
    pub fn limit_snapshots(&self, bytes_per_second: u64) {
        self.inner.transport.limit_snapshots(bytes_per_second);
    }

    /// Returns whether the node reaches its peers and has caught up.
    pub fn readiness(&self) -> Readiness {
        self.inner.readiness.lock().clone()
    }

    /// Returns the round-trip time to each store that answers pings.
    pub fn round_trips(&self) -> Vec<(StoreId, Duration)> {
        self.inner.transport.round_trips()
    }

    /// Subscribes to the number of hibernating groups, which need neither ticks nor messages.
    pub fn watch_hibernating_count(&self) -> watch::Receiver<usize> {
        self.inner.hibernating.subscribe()
    }

    /// Returns the status of a group, or `None` if it has no peer here.
    pub async fn status(&self, group: GroupId) -> Option<GroupStatus> {
        self.query(group, move |shard| shard.status(group)).await?
    }

    /// Returns the statuses of the given groups, skipping those without a local peer. Each shard is
    /// queried once, regardless of the number of groups.
    pub async fn statuses_of(&self, groups: &[GroupId]) -> BTreeMap<GroupId, GroupStatus> {
        let groups: Arc<[GroupId]> = groups.into();
        let local = move |shard: &Shard<S>| {
            let status = |group: &GroupId| Some((*group, shard.status(*group)?));
            groups.iter().filter_map(status).collect::<Vec<_>>()
        };
        let mut all = BTreeMap::new();
        for answer in self.inner.shards.query_all(local) {
            all.extend(answer.await.unwrap_or_default());
        }
        all
    }

    /// Returns the statuses of all groups, ordered by id.
    pub async fn statuses(&self) -> Vec<(GroupId, GroupStatus)> {
        let mut all = Vec::new();
        let local = |shard: &Shard<S>| {
            let status = |group| Some((group, shard.status(group)?));
            shard.groups().filter_map(status).collect::<Vec<_>>()
        };
        for answer in self.inner.shards.query_all(local) {
            all.extend(answer.await.unwrap_or_default());
        }
        all.sort_by_key(|(group, _)| *group);
        all
    }

    /// Runs `question` on a group's shard, for example to inspect its state machine. The closure
    /// runs on the shard's thread and must be quick. Returns `None` after the node has stopped.
    pub async fn query<T: Send + 'static>(
        &self,
        group: GroupId,
        question: impl FnOnce(&Shard<S>) -> T + Send + 'static,
    ) -> Option<T> {
        self.inner.shards.query(group, question).await.ok()
    }

    /// Returns the node's statistics.
    pub fn stats(&self) -> NodeStats {
        let inboxes = self.inner.shards.inboxes();
        NodeStats {
            log_queue_bytes: self.inner.throttle.log_queue_bytes(),
            inbox_dropped: inboxes.iter().map(|inbox| inbox.dropped_count()).sum(),
            transport_dropped: self.inner.transport.dropped_count(),
            transport_sent: self.inner.transport.sent_count(),
            snapshot_bytes: self.inner.transport.snapshot_bytes(),
            elections: self.inner.metrics.elections.get(),
            hibernating: *self.inner.hibernating.borrow(),
        }
    }

    /// Returns the total time for which each shard's thread has been awake.
    pub fn shard_busy_times(&self) -> Vec<Duration> {
        let shards = self.inner.shards.health().iter();
        let times = shards.map(|it| it.busy_us.load(Ordering::Relaxed));
        times.map(Duration::from_micros).collect()
    }

    /// Returns the number of the shard that runs `group`.
    pub fn shard_of(&self, group: GroupId) -> usize {
        self.inner.shards.shard_map().shard_of(group)
    }

    pub(crate) fn metrics(&self) -> &NodeMetrics {
        &self.inner.metrics
    }

    /// Sends a request to the group's shard and waits for the outcome. Every request gets one.
    async fn send_request(
        &self,
        group: GroupId,
        request: impl FnOnce(WaiterId) -> Event,
    ) -> Outcome<S::Reply> {
        let waiter = WaiterId(self.inner.last_waiter.fetch_add(1, Ordering::Relaxed) + 1);
        let (reply, outcome) = oneshot::channel();
        let pushed = self
            .inner
            .shards
            .request(group, request(waiter), waiter, reply);
        match pushed {
            Ok(()) => outcome
                .await
                .unwrap_or(Outcome::Undetermined(UndeterminedReason::ShuttingDown)),
            Err(InboxError::Full) => Outcome::DefinitelyNot(Refusal::Busy {
                reason: BusyReason::Inbox,
                wait: INBOX_RETRY_DELAY,
            }),
            Err(InboxError::Closed) => Outcome::DefinitelyNot(Refusal::ShuttingDown),
        }
    }
}
