//! What services do with a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tinykv_env::Env;
use tinykv_lsm::Lsm;
use tinykv_raft::{GroupId, PeerId, Term};
use tinykv_replica::{
    AdminAction, AdminRequest, Birth, BusyReason, Command, Doubt, Event, GroupStatus, Outcome,
    Presence, Proposal, ReadRequest, Refusal, RegionEpoch, StateMachine, StoreId, WaiterId,
};
use tokio::sync::{oneshot, watch};

use crate::checksum::Checksums;
use crate::directory::Directory;
use crate::identity::Identity;
use crate::inbox::Refused;
use crate::metrics::NodeMetrics;
use crate::pool::Pool;
use crate::shards::Shards;
use crate::slowness::Latencies;
use crate::throttle::{Throttle, Verdict};
use crate::transport::{Transport, Unreachable};

/// What a refused asker is told to wait when a shard has too many requests.
const INBOX_WAIT: Duration = Duration::from_millis(20);
/// What an entry carries besides its command, at most, in a record of the log.
const RECORD_OVERHEAD: usize = 64;

/// Whom a request is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Target {
    /// The group.
    pub group: GroupId,
    /// The peer the asker means, if it says.
    pub peer: Option<PeerId>,
    /// The term in which a command is valid, if the asker says.
    pub term: Option<Term>,
    /// On the node's clock ([`NodeHandle::now`]): not proposed at or after it.
    pub deadline: Duration,
    /// Answered by then; see [`Proposal::answer_by`].
    pub answer_by: Duration,
}

/// Figures of a node for metrics and heartbeats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NodeFigures {
    /// Bytes that wait for the log's thread.
    pub log_queue_bytes: usize,
    /// Raft messages dropped because a shard's inbox was full.
    pub inbox_dropped: u64,
    /// Raft messages dropped because the queue to a store was full.
    pub transport_dropped: u64,
    /// Raft messages sent, those included that were dropped or lost.
    pub transport_sent: u64,
    /// Groups that sleep.
    pub hibernating: usize,
}

/// A running node as its services see it. Cheap to clone; valid after the node's end, when
/// everything is refused.
pub struct NodeHandle<S: StateMachine> {
    pub(crate) inner: Arc<Inner<S>>,
}

pub(crate) struct Inner<S: StateMachine> {
    pub(crate) identity: Identity,
    pub(crate) env: Arc<dyn Env>,
    pub(crate) lsm: Lsm,
    pub(crate) pool: Pool,
    pub(crate) checksums: Arc<Checksums>,
    pub(crate) directory: Arc<Directory>,
    pub(crate) throttle: Arc<Throttle>,
    pub(crate) shards: Arc<Shards<S>>,
    pub(crate) transport: Transport,
    pub(crate) record_bytes_max: usize,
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
    /// Who this process is.
    pub fn identity(&self) -> Identity {
        self.inner.identity
    }

    /// The monotonic clock by which leases, deadlines and the cores go.
    pub fn now(&self) -> Duration {
        self.inner.env.now()
    }

    /// The regions that live here.
    pub fn directory(&self) -> &Directory {
        &self.inner.directory
    }

    /// The engine, to take snapshots of.
    pub fn lsm(&self) -> &Lsm {
        &self.inner.lsm
    }

    /// Threads for reads that wait for the disk.
    pub fn pool(&self) -> &Pool {
        &self.inner.pool
    }

    /// What the replicas here were summed up to, for checks.
    pub fn checksums(&self) -> &Checksums {
        &self.inner.checksums
    }

    /// What those who wait for commands and syncs see.
    pub fn latencies(&self) -> &Latencies {
        &self.inner.metrics.latencies
    }

    /// Whether the disk is nearly full, so that writes which need space should be refused (D8).
    pub fn disk_is_low(&self) -> bool {
        self.inner.throttle.disk_is_low()
    }

    /// Whether there has been no room for writes for a while. Then this process leads only what no other
    /// one can lead.
    pub fn is_out_of_space(&self) -> bool {
        self.inner.throttle.is_out_of_space()
    }

    /// Returns why the engine's flushes or compactions fail at present. They are retried.
    pub fn maintenance_failure(&self) -> Option<String> {
        self.inner.throttle.maintenance_failure()
    }

    /// Whether there has been no room for so long that other processes lead by now what they can lead.
    /// Before that a write that is refused here may succeed a moment later elsewhere.
    pub fn shortage_lasts(&self) -> bool {
        self.inner.throttle.shortage_lasts()
    }

    /// The longest command ([`Command::len`]) the log can hold, in bytes.
    pub fn command_bytes_max(&self) -> usize {
        self.inner.record_bytes_max - RECORD_OVERHEAD
    }

    /// Proposes a command and waits for its outcome. Dropping the future does not take the
    /// command back.
    pub async fn propose(&self, target: Target, command: Command) -> Outcome<S::Reply> {
        if command.len() > self.command_bytes_max() {
            return Outcome::DefinitelyNot(Refusal::Malformed {
                problem: "the command is larger than the log can hold",
            });
        }
        match self.inner.throttle.command() {
            Verdict::After(Duration::ZERO) => {}
            Verdict::After(delay) => tokio::time::sleep(delay).await,
            Verdict::Busy { reason, wait } => {
                return Outcome::DefinitelyNot(Refusal::Busy { reason, wait });
            }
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
        let outcome = self.ask(target.group, request).await;
        if matches!(outcome, Outcome::Ok(_)) {
            let taken = self.now().saturating_sub(begun);
            self.inner.metrics.latencies.on_command(taken);
        }
        outcome
    }

    /// Waits until a read outside the lease may be served (ReadIndex). On success take a snapshot
    /// of [`NodeHandle::lsm`], then check epoch and range against the directory.
    pub async fn read(&self, target: Target, epoch: Option<RegionEpoch>) -> Outcome<S::Reply> {
        let request = |waiter| {
            Event::Read(ReadRequest {
                group: target.group,
                peer: target.peer,
                epoch,
                deadline: target.deadline,
                waiter,
            })
        };
        self.ask(target.group, request).await
    }

    /// Asks a leader for a change of membership, a transfer of leadership or a command of the
    /// driver, and waits for the outcome.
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
        self.ask(group, request).await
    }

    /// Brings a peer of a new group to life here (bootstrap). It is in the directory once it is.
    pub fn create(&self, birth: Birth) {
        let group = birth.state.region.id;
        self.inner
            .shards
            .of(group)
            .push_notice(Event::Create(birth));
    }

    /// Has a peer destroyed that does not belong to its group any more; a younger one stays.
    pub fn destroy(&self, group: GroupId, peer: PeerId) {
        let destroy = Event::Destroy { group, peer };
        self.inner.shards.of(group).push_notice(destroy);
    }

    /// Ids of peers from this one on were given out after this process began: who has one never lived
    /// here before. After damage of the log no other newcomer is trusted (D6).
    pub fn new_peers_from(&self, first: PeerId) {
        self.inner.shards.broadcast(|| Event::NewPeersFrom(first));
    }

    /// Dead peers of groups above this one, of which only their tombstones are left: the first few,
    /// ascending.
    pub async fn tombstones(&self, above: GroupId, count_max: usize) -> Vec<(GroupId, PeerId)> {
        let mut all = Vec::new();
        for inbox in self.inner.shards.all() {
            let answer = inbox.query(move |shard| {
                let first = shard.tombstones(above).take(count_max);
                first.collect::<Vec<_>>()
            });
            all.extend(answer.await.unwrap_or_default());
        }
        all.sort_unstable();
        all.truncate(count_max);
        all
    }

    /// Nothing can ask for this dead peer any more, as placement says: its tombstone may go.
    pub fn forget_tombstone(&self, group: GroupId, peer: PeerId) {
        let forget = Event::ForgetTombstone { group, peer };
        self.inner.shards.of(group).push_notice(forget);
    }

    /// Returns for how long the disk has been stalled, if it is. The process then leads only where no other can.
    pub fn stalled_for(&self) -> Option<Duration> {
        let (now, shards) = (self.inner.env.now(), self.inner.shards.health());
        shards
            .iter()
            .filter_map(|it| it.stalled_since.age(now))
            .max()
    }

    /// The peers that live here and the epochs they are at; `None` after the node's end.
    pub async fn presence(&self) -> Option<Presence> {
        let mut all = Presence::default();
        for inbox in self.inner.shards.all() {
            let here = inbox.query(|shard| shard.presence()).await.ok()?;
            all.0 = all.0.wrapping_add(here.0);
        }
        Some(all)
    }

    /// Whether the stream of messages to a store is up right now, as far as this side knows: a store
    /// that just died is not worth being named as a leader. True for this store itself.
    pub fn is_connected(&self, store: StoreId) -> bool {
        self.inner.transport.is_connected(store)
    }

    /// Stores that peers here have something to say to and that cannot be reached.
    pub fn unreachable(&self) -> Vec<Unreachable> {
        self.inner.transport.unreachable()
    }

    /// How many groups sleep here: they cost neither ticks nor messages. Hears of every change.
    pub fn hibernating(&self) -> watch::Receiver<usize> {
        self.inner.hibernating.subscribe()
    }

    /// A picture of one group; `None` if it does not live here.
    pub async fn status(&self, group: GroupId) -> Option<GroupStatus> {
        let inbox = self.inner.shards.of(group);
        let answer = inbox.query(move |shard| shard.status(group));
        answer.await.ok().flatten()
    }

    /// Pictures of these groups, of those that live here. Each shard is asked once, so many groups
    /// cost it hardly more wake-ups than one.
    pub async fn statuses_of(&self, groups: &[GroupId]) -> BTreeMap<GroupId, GroupStatus> {
        let shards = &self.inner.shards;
        let mut asked: BTreeMap<usize, Vec<GroupId>> = BTreeMap::new();
        for group in groups {
            let shard = shards.number(*group);
            asked.entry(shard).or_default().push(*group);
        }
        let mut pictures = BTreeMap::new();
        for (number, groups) in asked {
            let answer = shards.all()[number].query(move |shard| {
                let status = |group| Some((group, shard.status(group)?));
                groups.into_iter().filter_map(status).collect::<Vec<_>>()
            });
            pictures.extend(answer.await.unwrap_or_default());
        }
        pictures
    }

    /// Pictures of all groups, by id.
    pub async fn statuses(&self) -> Vec<(GroupId, GroupStatus)> {
        let mut all = Vec::new();
        for inbox in self.inner.shards.all() {
            let answer = inbox.query(|shard| {
                let groups: Vec<GroupId> = shard.groups().collect();
                let status = |group| Some((group, shard.status(group)?));
                groups.into_iter().filter_map(status).collect::<Vec<_>>()
            });
            all.extend(answer.await.unwrap_or_default());
        }
        all.sort_by_key(|(group, _)| *group);
        all
    }

    /// Asks the shard of a group anything, for instance about its state machine; `None` after the
    /// node's end. The question runs on the shard's thread and must be short.
    pub async fn query<T: Send + 'static>(
        &self,
        group: GroupId,
        question: impl FnOnce(&tinykv_replica::Shard<S>) -> T + Send + 'static,
    ) -> Option<T> {
        self.inner.shards.of(group).query(question).await.ok()
    }

    /// Figures for metrics.
    pub fn figures(&self) -> NodeFigures {
        let inboxes = self.inner.shards.all();
        NodeFigures {
            log_queue_bytes: self.inner.throttle.log_queue_bytes(),
            inbox_dropped: inboxes.iter().map(|inbox| inbox.dropped()).sum(),
            transport_dropped: self.inner.transport.dropped(),
            transport_sent: self.inner.transport.sent(),
            hibernating: *self.inner.hibernating.borrow(),
        }
    }

    pub(crate) fn metrics(&self) -> &NodeMetrics {
        &self.inner.metrics
    }

    /// Sends one request to the group's shard and waits; it is always answered.
    async fn ask(
        &self,
        group: GroupId,
        request: impl FnOnce(WaiterId) -> Event,
    ) -> Outcome<S::Reply> {
        let waiter = WaiterId(self.inner.last_waiter.fetch_add(1, Ordering::Relaxed) + 1);
        let (reply, outcome) = oneshot::channel();
        let pushed = self
            .inner
            .shards
            .of(group)
            .push_request(request(waiter), waiter, reply);
        match pushed {
            Ok(()) => outcome
                .await
                .unwrap_or(Outcome::Undetermined(Doubt::ShuttingDown)),
            Err(Refused::Full) => Outcome::DefinitelyNot(Refusal::Busy {
                reason: BusyReason::Inbox,
                wait: INBOX_WAIT,
            }),
            Err(Refused::Closed) => Outcome::DefinitelyNot(Refusal::ShuttingDown),
        }
    }
}
