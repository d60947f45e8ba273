//! Exchanges heartbeats with other processes, on which hibernation and supported leases rely.
//!
//! [`StoreLiveness`] makes the decisions; this module connects it to streams and shards. It is
//! polled right after each input. Its heartbeats go to the queues, and every shard is notified of its
//! findings in their order. Only shards poll, so a thread of its own keeps the requests for support going
//! while they are busy.

use std::time::Duration;

use parking_lot::MutexGuard;
use tinykv_proto::peer;
use tinykv_raft::{EntryId, GroupId, LogIndex, SupportEpoch, Term};
use tinykv_replica::{
    Heartbeat, KEEP_ALIVE_INTERVAL, StoreId, StoreLiveness, SupportPromise, SupportRequest,
};

use super::service::check_current;
use super::{AdmittedStore, CONTROL_LANE, Rejection, Shared, Transport};

impl Transport {
    /// Replaces the set of stores whose liveness a shard watches.
    pub(crate) fn set_watched(&self, shard: usize, stores: Vec<StoreId>) {
        self.update_liveness(|liveness, now| liveness.set_watched(shard, stores, now));
    }

    /// Replaces the set of stores whose support a shard wants.
    pub(crate) fn want_support(&self, shard: usize, stores: Vec<StoreId>) {
        self.update_liveness(|liveness, _| liveness.want_support(shard, stores));
        self.shared.keep_alive_wakeup.notify_one();
    }

    /// Lists committed entries in the next heartbeat to each store.
    pub(crate) fn list_commits(&self, commits: impl Iterator<Item = (StoreId, GroupId, EntryId)>) {
        self.shared.liveness.lock().list_commits(commits);
    }

    /// Ends an epoch of this store's support.
    pub(crate) fn withdraw_support(&self, epoch: SupportEpoch) {
        self.update_liveness(|liveness, now| liveness.withdraw_support(epoch, now));
    }

    /// Returns whether no support is wanted or given, so that a tick every 200 ms is enough.
    pub(crate) fn is_idle(&self) -> bool {
        self.shared.liveness.lock().is_idle()
    }

    /// Advances the liveness timers. Must be called at every tick.
    pub(crate) fn tick(&self) {
        self.update_liveness(|_, _| ());
    }

    /// Sends the requests for support that busy shards miss, until the transport stops. The calling
    /// thread sleeps while no support is wanted.
    pub(crate) fn keep_alive(&self) {
        let wakeup = &self.shared.keep_alive_wakeup;
        let mut liveness = self.shared.liveness.lock();
        while !self.shared.stop.is_cancelled() {
            let now = self.shared.env.now();
            let heartbeats = liveness.keep_alive(now);
            if !heartbeats.is_empty() {
                MutexGuard::unlocked(&mut liveness, || self.send_heartbeats(heartbeats, now));
            } else if liveness.wants_support() {
                wakeup.wait_for(&mut liveness, KEEP_ALIVE_INTERVAL);
            } else {
                wakeup.wait(&mut liveness);
            }
        }
    }

    /// Handles an incoming heartbeat.
    pub(super) fn on_heartbeat(
        &self,
        guest: &AdmittedStore,
        heartbeat: peer::Heartbeat,
    ) -> Result<(), Rejection> {
        check_current(guest)?;
        self.shared.metrics.heartbeat_counter("received").inc();
        self.shared
            .hooks
            .on_peer_time(heartbeat.time_ms, self.shared.env.now());
        let heartbeat = heartbeat_from_proto(heartbeat);
        self.update_liveness(|liveness, now| liveness.on_heartbeat(guest.store, heartbeat, now));
        Ok(())
    }

    /// Reports that the connection to a store broke or could not be established.
    pub(super) fn on_connection_lost(&self, store: StoreId) {
        self.shared.sink.on_store_unreachable(store);
        self.update_liveness(|liveness, now| liveness.on_unreachable(store, now));
    }

    fn update_liveness(&self, change: impl FnOnce(&mut StoreLiveness, Duration)) {
        let Shared { env, sink, .. } = &*self.shared;
        let mut liveness = self.shared.liveness.lock();
        let now = env.now();
        change(&mut liveness, now);
        let news = liveness.poll(now);
        // Notify under the lock, so that a later finding by another thread also arrives later.
        news.renewals
            .into_iter()
            .for_each(|it| sink.renew_support(it));
        for (store, change) in news.support {
            sink.on_support_change(store, change);
        }
        news.lost
            .into_iter()
            .for_each(|store| sink.on_store_lost(store));
        news.fresh
            .into_iter()
            .for_each(|store| sink.on_store_fresh(store));
        drop(liveness);
        if !news.commits.is_empty() {
            sink.on_committed(news.commits);
        }
        self.send_heartbeats(news.heartbeats, now);
    }

    fn send_heartbeats(&self, heartbeats: Vec<(StoreId, Heartbeat)>, now: Duration) {
        // Withhold heartbeats while a shard is stuck. The followers of supported and hibernating groups
        // then wake up and replace its leaders.
        if self.shared.sink.is_stuck(now) {
            return;
        }
        for (store, heartbeat) in heartbeats {
            self.shared.metrics.heartbeat_counter("sent").inc();
            let queue = self.queue(store, CONTROL_LANE);
            // One that waits for a connection would bring an outdated time.
            let time_ms = if queue.is_connected() {
                self.shared.hooks.time_ms(now)
            } else {
                0
            };
            queue.push_heartbeat(peer::Heartbeat {
                time_ms,
                ..heartbeat_to_proto(heartbeat)
            });
            queue.flush();
        }
    }
}

/// Converts a heartbeat from its protobuf form.
pub fn heartbeat_from_proto(heartbeat: peer::Heartbeat) -> Heartbeat {
    let request = |it: peer::SupportRequest| SupportRequest {
        sent_at: Duration::from_nanos(it.sent_at_ns),
        hold: Duration::from_nanos(it.hold_ns),
    };
    let promise = |it: peer::SupportPromise| {
        Some(SupportPromise {
            epoch: SupportEpoch(it.epoch),
            boot: it.boot,
            request: request(it.request?),
        })
    };
    Heartbeat {
        boot: heartbeat.boot,
        seq: heartbeat.seq,
        is_call: heartbeat.is_call,
        request: heartbeat.request.map(request),
        promise: heartbeat.promise.and_then(promise),
        commits: heartbeat
            .commits
            .into_iter()
            .map(commit_from_proto)
            .collect(),
    }
}

/// Converts a heartbeat to its protobuf form.
pub fn heartbeat_to_proto(heartbeat: Heartbeat) -> peer::Heartbeat {
    let nanos = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
    let request = |it: SupportRequest| peer::SupportRequest {
        sent_at_ns: nanos(it.sent_at),
        hold_ns: nanos(it.hold),
    };
    let promise = |it: SupportPromise| peer::SupportPromise {
        epoch: it.epoch.0,
        boot: it.boot,
        request: Some(request(it.request)),
    };
    peer::Heartbeat {
        boot: heartbeat.boot,
        time_ms: 0,
        seq: heartbeat.seq,
        is_call: heartbeat.is_call,
        request: heartbeat.request.map(request),
        promise: heartbeat.promise.map(promise),
        commits: heartbeat
            .commits
            .into_iter()
            .map(|(group, entry)| commit_to_proto(group, entry))
            .collect(),
    }
}

pub(super) fn commit_from_proto(commit: peer::Commit) -> (GroupId, EntryId) {
    let (term, index) = (Term(commit.term), LogIndex(commit.index));
    (GroupId(commit.group), EntryId { term, index })
}

pub(super) fn commit_to_proto(group: GroupId, entry: EntryId) -> peer::Commit {
    peer::Commit {
        group: group.0,
        term: entry.term.0,
        index: entry.index.0,
    }
}
