//! Tracks which other processes are alive, so that groups can hibernate.
//!
//! [`StoreLiveness`] makes the decisions; this module connects it to streams and shards. It is
//! polled right after each input. Its heartbeats go to the queues, and every shard is notified of
//! lost and fresh stores in the order of detection.

use std::time::Duration;

use tinykv_proto::peer;
use tinykv_replica::{Heartbeat, StoreId, StoreLiveness};

use super::{Shared, Transport};

impl Transport {
    /// Replaces the set of stores whose liveness a shard watches.
    pub(crate) fn need(&self, shard: usize, stores: Vec<StoreId>) {
        self.watch(|liveness, now| liveness.need(shard, stores, now));
    }

    /// Advances the liveness timers. Must be called at least every 100 ms.
    pub(crate) fn tick(&self) {
        self.watch(|_, _| ());
    }

    /// Handles an incoming heartbeat.
    pub(super) fn hear(&self, from: StoreId, heartbeat: peer::Heartbeat) {
        self.shared.metrics.heartbeats("received").inc();
        let heartbeat = heartbeat_from_proto(heartbeat);
        self.watch(|liveness, now| liveness.on_heartbeat(from, heartbeat, now));
    }

    /// Reports that the connection to a store broke or could not be established.
    pub(super) fn lose(&self, store: StoreId) {
        self.shared.sink.unreachable(store);
        self.watch(|liveness, now| liveness.on_unreachable(store, now));
    }

    fn watch(&self, change: impl FnOnce(&mut StoreLiveness, Duration)) {
        let Shared { env, sink, .. } = &*self.shared;
        let mut liveness = self.shared.liveness.lock();
        let now = env.now();
        change(&mut liveness, now);
        let news = liveness.poll(now);
        // Notify under the lock, so that a later finding by another thread also arrives later.
        news.lost.into_iter().for_each(|store| sink.lost(store));
        news.fresh.into_iter().for_each(|store| sink.fresh(store));
        drop(liveness);
        // Withhold heartbeats while a shard is stuck. The followers of hibernating groups then wake
        // up and replace its leaders.
        if sink.is_stuck(now) {
            return;
        }
        for (store, heartbeat) in news.heartbeats {
            self.shared.metrics.heartbeats("sent").inc();
            self.queue(store).push_heartbeat(heartbeat);
        }
    }
}

/// Converts a heartbeat from its protobuf form.
pub fn heartbeat_from_proto(heartbeat: peer::Heartbeat) -> Heartbeat {
    let peer::Heartbeat { boot, seq, is_call } = heartbeat;
    Heartbeat { boot, seq, is_call }
}

/// Converts a heartbeat to its protobuf form.
pub fn heartbeat_to_proto(heartbeat: Heartbeat) -> peer::Heartbeat {
    let Heartbeat { boot, seq, is_call } = heartbeat;
    peer::Heartbeat { boot, seq, is_call }
}
