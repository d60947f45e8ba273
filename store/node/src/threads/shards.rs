//! The inboxes of all shards, and the routing of events to them.
//!
//! A group can move between shards. Posting an event therefore looks up the shard and fills its
//! inbox under one read lock, and a move takes the write lock. No event is left behind, and the
//! events of one group keep their order.

use std::sync::Arc;
use std::time::Duration;
use std::vec::Drain;

use parking_lot::RwLock;
use tinykv_env::Env;
use tinykv_raft::{Entry, EntryId, GroupId, MessageBody};
use tinykv_replica::{
    Event, PeerBody, PeerMessage, ReadMessage, Shard, StateMachine, StoreId, SupportChange,
    SupportRenewal, WaiterId,
};
use tokio::sync::oneshot;

use crate::regions::directory::Directory;
use crate::threads::inbox::{Inbox, InboxError, Item};
use crate::threads::shard_health::ShardHealth;
use crate::threads::shard_map::ShardMap;
use crate::threads::throttle::Throttle;
use crate::threads::waiters::{Reply, Waiters};
use crate::threads::wal_thread::Notice;
use crate::transport::{IncomingConnection, Sink};

/// All shards of a process.
pub(crate) struct Shards<S: StateMachine> {
    inboxes: Vec<Inbox<S>>,
    /// The health of each shard, in the same order as `inboxes`.
    health: Vec<ShardHealth>,
    shard_map: ShardMap,
    /// Held for reading while an event is posted, and for writing while a group moves.
    routing: RwLock<()>,
    throttle: Arc<Throttle>,
    directory: Arc<Directory>,
}

impl<S: StateMachine> Shards<S> {
    pub(crate) fn new(
        inboxes: Vec<Inbox<S>>,
        throttle: Arc<Throttle>,
        directory: Arc<Directory>,
    ) -> Shards<S> {
        assert!(!inboxes.is_empty(), "a process has at least one shard");
        Shards {
            health: inboxes.iter().map(|_| ShardHealth::default()).collect(),
            shard_map: ShardMap::new(inboxes.len()),
            routing: RwLock::new(()),
            inboxes,
            throttle,
            directory,
        }
    }

    /// Returns the mapping from groups to shards.
    pub(crate) fn shard_map(&self) -> &ShardMap {
        &self.shard_map
    }

    pub(crate) fn inboxes(&self) -> &[Inbox<S>] {
        &self.inboxes
    }

    pub(crate) fn health(&self) -> &[ShardHealth] {
        &self.health
    }

    /// Posts a notice to the shards that it concerns.
    pub(crate) fn post(&self, event: Event) {
        let _routing = self.routing.read();
        let post = |number: usize, event| self.inboxes[number].push_notice(event);
        event.route(
            self.inboxes.len(),
            |group| self.shard_map.shard_of(group),
            post,
        );
    }

    /// Posts a request to the shard of `group`.
    pub(crate) fn request(
        &self,
        group: GroupId,
        event: Event,
        waiter: WaiterId,
        reply: Reply<S::Reply>,
    ) -> Result<(), InboxError> {
        let _routing = self.routing.read();
        self.inboxes[self.shard_map.shard_of(group)].push_request(event, waiter, reply)
    }

    /// Queues a query for the shard of `group`.
    pub(crate) fn query<T: Send + 'static>(
        &self,
        group: GroupId,
        question: impl FnOnce(&Shard<S>) -> T + Send + 'static,
    ) -> oneshot::Receiver<T> {
        let _routing = self.routing.read();
        self.inboxes[self.shard_map.shard_of(group)].query(question)
    }

    /// Queues a query for every shard. Each group is on exactly one shard when they answer.
    pub(crate) fn query_all<T: Send + 'static>(
        &self,
        question: impl FnOnce(&Shard<S>) -> T + Clone + Send + 'static,
    ) -> Vec<oneshot::Receiver<T>> {
        let _routing = self.routing.read();
        self.inboxes
            .iter()
            .map(|inbox| inbox.query(question.clone()))
            .collect()
    }

    /// Moves a group from shard `from`, on whose thread this must be called between two runs, to
    /// shard `to`. Returns `false` if the group cannot move now.
    pub(crate) fn hand_over(
        &self,
        group: GroupId,
        from: usize,
        to: usize,
        shard: &mut Shard<S>,
        waiters: &mut Waiters<S::Reply>,
    ) -> bool {
        let _routing = self.routing.write();
        if !self.inboxes[from].allows_move() || self.inboxes[to].is_closed() {
            return false;
        }
        let Some(handover) = shard.hand_over(group) else {
            return false;
        };
        let replies = handover
            .waiters()
            .map(|it| (it, waiters.remove(it)))
            .collect();
        let mut items = vec![Item::Handover(Box::new(handover), replies)];
        items.extend(self.inboxes[from].take_group(group));
        self.inboxes[to].push_all(items);
        self.shard_map.set(group, to);
        true
    }

    /// Forwards a notice from the log thread to the shards that it concerns.
    pub(crate) fn on_log_notice(&self, notice: Notice) {
        match notice {
            Notice::Persisted(shard, token) => {
                self.inboxes[shard].push_notice(Event::Persisted(token))
            }
            Notice::Send(shard, messages) => self.inboxes[shard].push(Item::Send(messages)),
            Notice::Cut(cuts) => self.post(Event::LogCut(cuts)),
        }
    }
}

/// Returns the size of the entries that a message appends to the log.
fn entry_bytes(message: &PeerMessage) -> usize {
    if let PeerBody::Raft(raft) = &message.body
        && let MessageBody::Append(append) = &raft.body
    {
        append.entries.iter().map(Entry::size).sum()
    } else {
        0
    }
}

impl<S: StateMachine> Sink for Shards<S> {
    fn listen(&self, lane: u8, incoming: IncomingConnection) {
        let inbox = &self.inboxes[usize::from(lane) % self.inboxes.len()];
        inbox.push_all(vec![Item::Connection(Box::new(incoming))]);
    }

    fn deliver(&self, messages: Drain<'_, PeerMessage>) {
        let keeps_up = self.throttle.accepts_entries();
        let _routing = self.routing.read();
        let accepted = messages.filter(|it| match entry_bytes(it) {
            0 => true,
            bytes => keeps_up && self.throttle.admit_entries(bytes),
        });
        let mut routed = accepted
            .map(|it| (self.shard_map.shard_of(it.group), it))
            .peekable();
        while let Some(&(number, _)) = routed.peek() {
            let same_shard = || routed.next_if(|it| it.0 == number).map(|it| it.1);
            self.inboxes[number].push_messages(std::iter::from_fn(same_shard));
        }
    }

    fn is_stuck(&self, now: Duration) -> bool {
        self.health.iter().any(|shard| shard.is_stuck(now))
    }

    fn on_store_unreachable(&self, store: StoreId) {
        self.post(Event::StoreUnreachable(store));
    }

    fn on_store_dead(&self, store: StoreId) {
        self.post(Event::StoreDead(store));
    }

    fn renew_support(&self, renewal: SupportRenewal) {
        self.directory.renew_support(renewal);
    }

    fn on_support_change(&self, store: StoreId, change: SupportChange) {
        self.post(Event::Support(store, change));
    }

    fn on_committed(&self, commits: Vec<(GroupId, EntryId)>) {
        self.post(Event::Committed(commits));
    }

    fn on_read_message(
        &self,
        from: StoreId,
        message: ReadMessage,
        boot: u64,
        env: &dyn Env,
    ) -> Vec<(StoreId, ReadMessage)> {
        self.directory
            .on_read_message(from, message, boot, || env.now(), |event| self.post(event))
    }

    fn on_store_fresh(&self, store: StoreId) {
        self.post(Event::StoreFresh(store));
    }

    fn on_store_lost(&self, store: StoreId) {
        self.post(Event::StoreLost(store));
    }
}
