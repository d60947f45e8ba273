//! Tracks which other stores are alive, with one heartbeat per pair of stores instead of one per
//! group.
//!
//! Hibernating groups send no messages, so their peers cannot distinguish a hibernating leader from
//! a dead one. Their stores can: two stores exchange heartbeat requests and replies while they
//! share a group that hibernates or is about to. Each process has one `StoreLiveness`. It does no
//! I/O, and the shell drives it:
//!
//! 1. Call [`StoreLiveness::set_watched`], [`StoreLiveness::want_support`], [`StoreLiveness::withdraw_support`] and
//!    [`StoreLiveness::list_commits`] for the corresponding [effects](crate::Effect).
//! 2. Call [`StoreLiveness::on_heartbeat`] with each incoming [`Heartbeat`].
//! 3. Call [`StoreLiveness::poll`] after each of these and at every tick. It returns the heartbeats
//!    to send, the leases to extend and the events to post to all shards.
//! 4. Call [`StoreLiveness::keep_alive`] from a thread that runs no shard, while support is wanted.
//!
//! A store is lost when it is silent for too long or has restarted. A group hibernates only while
//! the stores it depends on are fresh, so a lost store wakes exactly those groups. No safety
//! property depends on that. The same heartbeats carry the promises of `store_support`, on which
//! leases do depend.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_raft::{EntryId, GroupId, SupportEpoch};

use crate::region::StoreId;
use crate::store_support::{
    StoreSupport, SupportChange, SupportPromise, SupportRenewal, SupportRequest,
};

/// The interval between calls of [`StoreLiveness::keep_alive`], and the time without a poll from which
/// they send requests.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_millis(100);

/// Time without progress after which a shard counts as stuck. Its store then stops its heartbeats, so
/// that the shard's groups elect other leaders.
pub const STUCK_AFTER: Duration = Duration::from_millis(500);

/// Heartbeat intervals and timeouts between stores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LivenessConfig {
    /// Interval between heartbeat requests to a store that is otherwise silent. Default 400 ms.
    pub request_interval: Duration,
    /// Silence after which a store is lost. Default 1,200 ms.
    pub lost_after: Duration,
    /// Silence after which a store is lost once its connection has broken. Default 300 ms.
    pub lost_after_break: Duration,
}

impl Default for LivenessConfig {
    fn default() -> LivenessConfig {
        LivenessConfig {
            request_interval: Duration::from_millis(400),
            lost_after: Duration::from_millis(1_200),
            lost_after_break: Duration::from_millis(300),
        }
    }
}

/// A heartbeat between two stores. It may be lost, and a later one supersedes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Heartbeat {
    /// The sender's boot number, which increases with each start.
    pub boot: u64,
    /// A sequence number that increases with each heartbeat within a boot.
    pub seq: u64,
    /// Whether this is a request, which the receiver answers immediately.
    pub is_call: bool,
    /// In a request, the support that the sender asks for.
    pub request: Option<SupportRequest>,
    /// In a reply, the support that the sender grants.
    pub promise: Option<SupportPromise>,
    /// In a request for support, entries that the sender's leaders have committed since the last one.
    pub commits: Vec<(GroupId, EntryId)>,
}

/// The work that a poll produces for the shell.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LivenessChanges {
    /// Heartbeats to send, with their destinations.
    pub heartbeats: Vec<(StoreId, Heartbeat)>,
    /// Stores to report to all shards first, as [`crate::Event::StoreLost`].
    pub lost: Vec<StoreId>,
    /// Stores to report to all shards afterwards, as [`crate::Event::StoreFresh`].
    pub fresh: Vec<StoreId>,
    /// Promises to publish to readers, before any of the `support` changes is posted.
    pub renewals: Vec<SupportRenewal>,
    /// Changes to report to all shards in this order, as [`crate::Event::Support`].
    pub support: Vec<(StoreId, SupportChange)>,
    /// Entries to report as [`crate::Event::Committed`].
    pub commits: Vec<(GroupId, EntryId)>,
}

/// The liveness state of all watched stores. The module documentation describes how to drive it.
#[derive(Debug)]
pub struct StoreLiveness {
    boot: u64,
    config: LivenessConfig,
    seq: u64,
    /// The stores that each shard watches.
    watched: BTreeMap<usize, BTreeSet<StoreId>>,
    stores: BTreeMap<StoreId, WatchedStore>,
    polled_at: Option<Duration>,
    changes: LivenessChanges,
    support: StoreSupport,
}

/// A store that at least one shard watches.
#[derive(Debug)]
struct WatchedStore {
    /// The `boot` and `seq` of the store's last heartbeat.
    last: Option<(u64, u64)>,
    /// Whether the store was reported to the shards as alive.
    is_fresh: bool,
    /// The time at which the store is lost unless a heartbeat arrives.
    deadline: Duration,
    /// The time of the next heartbeat request to the store.
    request_at: Duration,
}

impl StoreLiveness {
    /// Creates a tracker. `boot` must increase with every start of this store.
    pub fn new(boot: u64, config: LivenessConfig) -> StoreLiveness {
        StoreLiveness {
            boot,
            config,
            seq: 0,
            watched: BTreeMap::new(),
            stores: BTreeMap::new(),
            polled_at: None,
            changes: LivenessChanges::default(),
            support: StoreSupport::new(boot),
        }
    }

    /// Replaces the set of stores that `shard` watches.
    pub fn set_watched(
        &mut self,
        shard: usize,
        stores: impl IntoIterator<Item = StoreId>,
        now: Duration,
    ) {
        self.watched.insert(shard, stores.into_iter().collect());
        let needed: BTreeSet<StoreId> = self.watched.values().flatten().copied().collect();
        for (store, gone) in self
            .stores
            .extract_if(.., |store, _| !needed.contains(store))
        {
            if gone.is_fresh {
                // No shard watches the store, so its freshness would go stale.
                self.changes.lost.push(store);
            }
        }
        for store in needed {
            self.stores.entry(store).or_insert(WatchedStore {
                last: None,
                is_fresh: false,
                deadline: now + self.config.lost_after,
                request_at: now,
            });
        }
    }

    /// Replaces the set of stores whose support `shard` wants.
    pub fn want_support(&mut self, shard: usize, stores: Vec<StoreId>) {
        self.support.set_wanted(shard, stores);
    }

    /// Lists committed entries in the next request for each store's support.
    pub fn list_commits(&mut self, commits: impl Iterator<Item = (StoreId, GroupId, EntryId)>) {
        commits.for_each(|(store, group, entry)| self.support.list_commit(store, group, entry));
    }

    /// Ends an epoch of this store's support.
    pub fn withdraw_support(&mut self, epoch: SupportEpoch, now: Duration) {
        self.support.withdraw(epoch, now);
    }

    /// Returns whether no support is wanted or given. Polling every 200 ms is then enough.
    pub fn is_idle(&self) -> bool {
        self.support.is_idle()
    }

    /// Returns whether the support of any store is wanted.
    pub fn wants_support(&self) -> bool {
        self.support.is_wanted()
    }

    /// Handles a heartbeat from another store.
    pub fn on_heartbeat(&mut self, from: StoreId, heartbeat: Heartbeat, now: Duration) {
        self.changes.commits.extend(heartbeat.commits);
        if heartbeat.is_call {
            let promise = heartbeat
                .request
                .and_then(|it| self.support.on_request(from, heartbeat.boot, it, now));
            let answer = Heartbeat {
                promise,
                ..self.heartbeat(false)
            };
            self.changes.heartbeats.push((from, answer));
        }
        if let Some(promise) = heartbeat.promise {
            self.support.on_promise(from, promise, now);
        }
        let Some(store) = self.stores.get_mut(&from) else {
            return;
        };
        let (before, heard) = (store.last, (heartbeat.boot, heartbeat.seq));
        if before >= Some(heard) {
            return;
        }
        store.last = Some(heard);
        store.deadline = now + self.config.lost_after;
        // One request and its reply inform both sides, so postpone this store's own request.
        store.request_at = now + self.config.request_interval;
        let is_restarted = before.is_some_and(|(boot, _)| boot < heartbeat.boot);
        if is_restarted && store.is_fresh {
            store.is_fresh = false;
            self.changes.lost.push(from);
        }
        if !store.is_fresh {
            store.is_fresh = true;
            self.changes.fresh.push(from);
        }
    }

    /// Handles a broken connection to `store` by scheduling an immediate heartbeat request and
    /// shortening its timeout.
    pub fn on_unreachable(&mut self, store: StoreId, now: Duration) {
        if let Some(store) = self.stores.get_mut(&store) {
            store.deadline = store.deadline.min(now + self.config.lost_after_break);
            store.request_at = now;
        }
    }

    /// Returns the pending heartbeats and liveness changes. Must be called at least every 100 ms.
    pub fn poll(&mut self, now: Duration) -> LivenessChanges {
        let since = self
            .polled_at
            .map_or(Duration::ZERO, |at| now.saturating_sub(at));
        self.polled_at = Some(now);
        // If this process was paused, the silence is no evidence that the other stores failed.
        let is_own_pause = since >= self.config.request_interval;
        if is_own_pause {
            self.support.on_pause(now);
        }
        let requests = self.support.poll(now).into_iter();
        let mut calls: BTreeMap<_, _> = requests.map(|(store, it)| (store, Some(it))).collect();
        for (id, store) in &mut self.stores {
            if is_own_pause {
                store.deadline = store.deadline.max(now + self.config.lost_after);
                store.request_at = now;
            }
            if store.is_fresh && store.deadline <= now {
                store.is_fresh = false;
                self.changes.lost.push(*id);
            }
            if store.request_at <= now {
                store.request_at = now + self.config.request_interval;
                calls.entry(*id).or_default();
            }
        }
        for (store, request) in calls {
            let call = self.call(store, request);
            self.changes.heartbeats.push((store, call));
        }
        LivenessChanges {
            renewals: std::mem::take(&mut self.support.renewals),
            support: std::mem::take(&mut self.support.changes),
            ..std::mem::take(&mut self.changes)
        }
    }

    /// Returns the requests for support that are overdue because no shard has polled.
    ///
    /// One long run, such as that of a large value on a busy machine, would otherwise end the support
    /// and start an election in every awake group that this store leads (A4). Unlike a poll, this finds
    /// no store lost, because the busy shard has yet to read the others' heartbeats.
    pub fn keep_alive(&mut self, now: Duration) -> Vec<(StoreId, Heartbeat)> {
        let unpolled = now.saturating_sub(self.polled_at.unwrap_or(now));
        if !(KEEP_ALIVE_INTERVAL..STUCK_AFTER).contains(&unpolled) {
            return Vec::new();
        }
        let requests = self.support.due_requests(now).into_iter();
        requests
            .map(|(store, request)| (store, self.call(store, Some(request))))
            .collect()
    }

    fn call(&mut self, store: StoreId, request: Option<SupportRequest>) -> Heartbeat {
        Heartbeat {
            commits: request.map_or_else(Vec::new, |_| self.support.take_commits(store)),
            request,
            ..self.heartbeat(true)
        }
    }

    fn heartbeat(&mut self, is_call: bool) -> Heartbeat {
        self.seq += 1;
        Heartbeat {
            boot: self.boot,
            seq: self.seq,
            is_call,
            request: None,
            promise: None,
            commits: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests;
