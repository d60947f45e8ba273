//! The inboxes of all shards, and the routing of groups to them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use tinykv_raft::{GroupId, LogIndex};
use tinykv_replica::{Event, PeerMessage, StateMachine, StoreId};
use tinykv_replica::{SupportChange, SupportRenewal};

use super::inbox::Inbox;
use super::shard_health::ShardHealth;
use super::shard_map::ShardMap;
use super::throttle::Throttle;
use super::wal_thread::Notice;
use crate::regions::directory::Directory;
use crate::transport::Sink;

/// All shards of a process.
pub(crate) struct Shards<S: StateMachine> {
    inboxes: Vec<Arc<Inbox<S>>>,
    /// The health of each shard, in the same order as `inboxes`.
    health: Vec<ShardHealth>,
    shard_map: Arc<ShardMap>,
    throttle: Arc<Throttle>,
    directory: Arc<Directory>,
}

impl<S: StateMachine> Shards<S> {
    pub(crate) fn new(
        count: usize,
        throttle: Arc<Throttle>,
        directory: Arc<Directory>,
    ) -> Shards<S> {
        assert!(count > 0, "a process has at least one shard");
        Shards {
            inboxes: (0..count).map(|_| Arc::new(Inbox::new())).collect(),
            health: (0..count).map(|_| ShardHealth::default()).collect(),
            shard_map: Arc::new(ShardMap::new(count)),
            directory,
            throttle,
        }
    }

    /// Returns the number of the shard that owns a group.
    pub(crate) fn number(&self, group: GroupId) -> usize {
        self.shard_map.of(group)
    }

    /// Returns the mapping from groups to shards.
    pub(crate) fn shard_map(&self) -> &Arc<ShardMap> {
        &self.shard_map
    }

    pub(crate) fn of(&self, group: GroupId) -> &Arc<Inbox<S>> {
        &self.inboxes[self.number(group)]
    }

    pub(crate) fn all(&self) -> &[Arc<Inbox<S>>] {
        &self.inboxes
    }

    pub(crate) fn health(&self) -> &[ShardHealth] {
        &self.health
    }

    /// Sends an event to every shard.
    pub(crate) fn broadcast(&self, event: impl Fn() -> Event) {
        for inbox in &self.inboxes {
            inbox.push_notice(event());
        }
    }

    /// Forwards a notice from the log thread to the shards that it concerns.
    pub(crate) fn hear(&self, notice: Notice) {
        match notice {
            Notice::Persisted(shard, token) => {
                self.inboxes[shard].push_notice(Event::Persisted(token));
            }
            Notice::Cut(cuts) => {
                let mut parts = vec![Vec::new(); self.inboxes.len()];
                for (group, upto) in cuts {
                    parts[self.number(group)].push((group, upto));
                }
                for (inbox, part) in self.inboxes.iter().zip(parts) {
                    if !part.is_empty() {
                        inbox.push_notice(Event::LogCut(part));
                    }
                }
            }
        }
    }

    /// Sends each shard the flushed indexes of its groups.
    pub(crate) fn flushed(&self, flushed: &BTreeMap<GroupId, LogIndex>) {
        let mut parts = vec![BTreeMap::new(); self.inboxes.len()];
        for (group, index) in flushed {
            parts[self.number(*group)].insert(*group, *index);
        }
        for (inbox, part) in self.inboxes.iter().zip(parts) {
            if !part.is_empty() {
                inbox.push_notice(Event::Flushed(part));
            }
        }
    }
}

impl<S: StateMachine> Sink for Shards<S> {
    fn deliver(&self, messages: Vec<PeerMessage>) {
        let log_keeps_up = self.throttle.messages();
        let mut parts: Vec<Vec<PeerMessage>> = Vec::new();
        parts.resize_with(self.inboxes.len(), Vec::new);
        for message in messages {
            if !log_keeps_up && message.carries_entries() {
                continue;
            }
            parts[self.number(message.group)].push(message);
        }
        for (inbox, part) in self.inboxes.iter().zip(parts) {
            if !part.is_empty() {
                inbox.push_messages(part);
            }
        }
    }

    fn is_stuck(&self, now: Duration) -> bool {
        self.health.iter().any(|shard| shard.is_stuck(now))
    }

    fn unreachable(&self, store: StoreId) {
        self.broadcast(|| Event::StoreUnreachable(store));
    }

    fn dead(&self, store: StoreId) {
        self.broadcast(|| Event::StoreDead(store));
    }

    fn renew(&self, renewal: SupportRenewal) {
        self.directory.renew_support(renewal);
    }

    fn support(&self, store: StoreId, change: SupportChange) {
        self.broadcast(|| Event::Support(store, change));
    }

    fn fresh(&self, store: StoreId) {
        self.broadcast(|| Event::StoreFresh(store));
    }

    fn lost(&self, store: StoreId) {
        self.broadcast(|| Event::StoreLost(store));
    }
}
