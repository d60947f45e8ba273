//! Finds damage on this store, and reports it to placement, which rebuilds the replicas (D10).
//!
//! [`verification`] reads all files periodically. `repair` turns the damage that any reader has met
//! into a list of peers, and frees the damaged tables once those peers are gone. `record` holds
//! the state that survives a restart, including that of [comparisons](super::consistency).

pub(super) mod metrics;
pub(super) mod record;
pub(crate) mod repair;
pub mod verification;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_proto::pdpb::{IntegrityStats, UnreadablePeer};
use tinykv_raft::{GroupId, PeerId};
use tokio::sync::Notify;

use crate::context::StoreContext;
use record::Record;

/// Interval at which the position of a pass is saved.
const SAVE_INTERVAL: Duration = Duration::from_secs(30);
/// Longest sleep of a task that waits for its next pass, since the wall clock may jump.
pub(super) const WAIT_MAX: Duration = Duration::from_mins(10);

/// The frequency and the pace of a search for damage.
#[derive(Clone, Copy, Debug)]
pub struct Schedule {
    /// The time from the start of a pass to the start of the next.
    pub interval: Duration,
    /// The reading rate; above 0.
    pub bytes_per_s: u64,
}

/// The state that the searches, the repair and the heartbeat share.
#[derive(Debug)]
pub struct Integrity {
    state: Mutex<State>,
    /// Starts a round of `repair`.
    wake: Notify,
}

#[derive(Debug, Default)]
struct State {
    record: Record,
    /// The record as it was last saved, and the time of that.
    saved: (Record, Duration),
    /// The error of the first damaged table.
    damage: Option<String>,
    /// The peers that need an unreadable part of a table.
    unreadable: BTreeMap<GroupId, PeerId>,
    /// The regions that placement wants verified.
    requested: BTreeSet<GroupId>,
    /// The peers of those regions that were read completely since the request began.
    verified: BTreeMap<GroupId, PeerId>,
}

impl Schedule {
    /// Returns the pause that follows reading `bytes`.
    pub(super) fn pause_after(self, bytes: u64) -> Duration {
        Duration::from_secs_f64(bytes as f64 / self.bytes_per_s as f64)
    }
}

impl Integrity {
    /// Restores the state that an earlier start has saved.
    pub(super) fn load(context: &StoreContext) -> Integrity {
        let record = Record::load(context.cluster.files());
        context.platform.lsm().suspect(&record.damaged_tables);
        let saved = (record.clone(), context.platform.now());
        Integrity {
            state: Mutex::new(State {
                record,
                saved,
                ..State::default()
            }),
            wake: Notify::new(),
        }
    }

    /// Returns the report for a heartbeat.
    pub fn stats(&self, context: &StoreContext) -> IntegrityStats {
        let log = context.platform.engine().log_reader();
        let log_damage = log
            .has_damaged_segment()
            .then(|| "a segment of the log is damaged".to_owned());
        let now_ms = wall_ms(context);
        let state = self.state.lock();
        let unreadable = state
            .unreadable
            .iter()
            .map(|(region, peer)| UnreadablePeer {
                region_id: region.0,
                peer_id: peer.0,
            });
        let intact = state
            .verified
            .iter()
            .filter(|(region, _)| !state.unreadable.contains_key(region));
        IntegrityStats {
            unreadable_peers: unreadable.collect(),
            intact_peer_ids: intact.map(|(_, peer)| peer.0).collect(),
            damage: state.damage.clone().or(log_damage).unwrap_or_default(),
            different_region_ids: state.record.differences.keys().copied().collect(),
            verification: state.record.verification.stats(now_ms),
            comparison: state.record.comparison.stats(now_ms),
        }
    }

    /// Takes placement's requests, and starts a round of repair if there is work.
    pub(super) fn on_heartbeat(&self, context: &StoreContext, requested: BTreeSet<GroupId>) {
        let platform = &context.platform;
        let (has_suspects, now) = (platform.lsm().has_suspects(), platform.now());
        let mut state = self.state.lock();
        state
            .verified
            .retain(|region, _| requested.contains(region));
        state.requested = requested;
        // A difference ends when its peers have left the region.
        state.record.differences.retain(|region, peers| {
            let entry = platform.directory().group(GroupId(*region));
            let local = entry.and_then(|it| it.view().state.clone());
            local.is_some_and(|it| {
                peers
                    .iter()
                    .any(|peer| it.region.peer(PeerId(*peer)).is_some())
            })
        });
        let is_damaged = state.damage.is_some() || !state.record.damaged_tables.is_empty();
        if has_suspects || is_damaged || !state.requested.is_empty() || state.is_save_due(now) {
            self.wake.notify_one();
        }
    }

    /// Reads or changes the record. A change is saved later.
    pub(super) fn with_record<T>(&self, access: impl FnOnce(&mut Record) -> T) -> T {
        access(&mut self.state.lock().record)
    }
}

impl State {
    fn is_save_due(&self, now: Duration) -> bool {
        let (saved, at) = &self.saved;
        self.record.has_other_results(saved)
            || (*at + SAVE_INTERVAL <= now && self.record != *saved)
    }
}

/// Returns the milliseconds since the Unix epoch.
pub(super) fn wall_ms(context: &StoreContext) -> u64 {
    context.platform.env().wall_clock().as_millis() as u64
}

/// Sleeps for `time`. Returns `None` if the store stops first.
pub(super) async fn pause(context: &StoreContext, time: Duration) -> Option<()> {
    tokio::select! {
        biased;
        () = context.stop.requested() => None,
        () = context.platform.sleep(time) => Some(()),
    }
}
