//! A group's status, for heartbeats, status pages and tests.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_raft::{EntryId, PeerId, PeerStatus, Role, Status};

use super::{Replica, TickRate};
use crate::config::ShardConfig;
use crate::machine::StateMachine;
use crate::region::{Peer, PeerRole, RegionEpoch, RegionState};

/// A peer that lacks more committed log than this is pending, however few the entries.
const LAG_BYTES_MAX: u64 = 8 << 20;

/// The number of voters on a shard that could not yet replace another replica in a majority.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CatchUpCounts {
    /// Voters that are receiving the data that they have missed.
    pub behind: usize,
    /// Voters that know no leader.
    pub leaderless: usize,
}

/// A copy of a group's current status.
#[derive(Clone, Debug)]
pub struct GroupStatus {
    /// The local peer.
    pub peer: Peer,
    /// The region; `None` while the peer waits for its first snapshot.
    pub state: Option<Arc<RegionState>>,
    /// The newest epoch at which this peer is known to have been a member. It is the region's epoch
    /// or, while the region is unknown, that of the message that created the peer.
    pub epoch: RegionEpoch,
    /// The region's first key at that epoch. Only a merge can take this key from the region.
    pub start: Bytes,
    /// The last applied entry.
    pub applied: EntryId,
    /// The Raft core's status: role, leader, term and, on a leader, the peers' progress.
    pub raft: Status,
    /// On a leader, the peers that are not caught up: still being probed, receiving a snapshot, or
    /// too far behind. A learner in this list cannot be promoted.
    pub pending_peers: Vec<PeerId>,
    /// On a leader, the pending peer that lacks the most committed log, with the approximate bytes.
    pub lag: Option<(PeerId, u64)>,
    /// On a leader, each other peer and the time since its last message, or since it last owed no
    /// reply.
    pub silent: Vec<(PeerId, Duration)>,
    /// Approximate bytes of log that were appended since the process started and are not yet
    /// compacted.
    pub log_bytes: u64,
    /// The number of pending requests.
    pub waiters: usize,
    /// Whether the peer is damaged and does not participate.
    pub damaged: bool,
    /// Whether the peer is hibernating. While it is, all times in `silent` are zero.
    pub hibernating: bool,
}

impl<S: StateMachine> Replica<S> {
    /// Counts this peer if it may be a voter and has to catch up.
    pub(crate) fn count_catch_up(&self, counts: &mut CatchUpCounts) {
        let role = self.region.peer(self.peer.id).unwrap_or(self.peer).role;
        let is_leaving = self.lifecycle.is_damaged()
            || self.lifecycle.is_removing()
            || self.lifecycle.stop_reason().is_some();
        if is_leaving || self.raft.is_caught_up() {
            return;
        }
        let (is_voter, has_region) = (role != PeerRole::Learner, self.state.is_some());
        match self.raft.leader() {
            // A learner's promotion may be among the entries that it has missed.
            Some(_) => counts.behind += usize::from(is_voter || has_region),
            // Other peers may be the remains of a cancelled move.
            None => counts.leaderless += usize::from(is_voter && has_region),
        }
    }

    fn lag_bytes(&self, peer: &PeerStatus) -> u64 {
        self.log.bytes_between(peer.matched, self.raft.commit())
    }

    pub(crate) fn status(&self, now: Duration, config: &ShardConfig) -> GroupStatus {
        let mut raft = self.raft.status();
        if self.lifecycle.stop_reason().is_some() {
            // A stopped merge source does not act as a leader.
            raft.role = Role::Follower;
            raft.leader = None;
        }
        let lag_max = config.promote_lag_max;
        let pending = raft.peers.iter().filter(|(_, peer)| {
            !self.is_caught_up(peer, lag_max) || self.lag_bytes(peer) > LAG_BYTES_MAX
        });
        let lags = pending
            .clone()
            .map(|(id, peer)| (*id, self.lag_bytes(peer)));
        let lag = lags.max_by_key(|(_, bytes)| *bytes);
        let pending_peers = pending.map(|(id, _)| *id).collect();
        let hibernating = self.raft.is_hibernating();
        let heard = self.last_heard.iter().filter(|_| raft.role == Role::Leader);
        let silent = heard
            .map(|(id, at)| {
                let is_slow = self.timer.tick_rate == TickRate::Slow;
                if hibernating || (is_slow && !self.absent.contains(id)) {
                    (*id, Duration::ZERO)
                } else {
                    (*id, now.saturating_sub(*at))
                }
            })
            .collect();
        GroupStatus {
            peer: self.peer,
            state: self.state.clone(),
            epoch: self.epoch(),
            start: self.region.start.clone(),
            applied: self.applied,
            pending_peers,
            lag,
            silent,
            log_bytes: self.log.bytes(),
            waiters: self.requests.len(),
            damaged: self.lifecycle.is_damaged(),
            hibernating,
            raft,
        }
    }
}
