//! A peer's pace, and its part in the support between stores.

use std::sync::Arc;
use std::time::Duration;

use tinykv_raft::{EntryId, SupportEpoch};

use crate::effects::Supporters;
use crate::event::HibernationMessage;
use crate::machine::StateMachine;
use crate::region::{Peer, StoreId};
use crate::run::Run;
use crate::store_support::HOLD_MAX;

use super::{LifecycleState, Replica};

/// The silence after which a peer may count as absent, in the longest election timeouts.
const ABSENT_AFTER_TIMEOUTS: u32 = 2;

/// How often a replica needs a tick.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum TickRate {
    /// At every tick, because it has work in progress or no support.
    Fast,
    /// Rarely, because it is settled and the stores' heartbeats detect failures.
    Slow,
    /// Never. This is also the pace of a replica that its shard has not scheduled yet.
    #[default]
    Hibernating,
}

/// A replica's position in its shard's timer wheel, counted in that shard's ticks.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Timer {
    /// The pace at the end of the last run.
    pub(crate) tick_rate: TickRate,
    /// The next tick that visits the replica.
    pub(crate) due: Option<u64>,
    /// The last tick that the replica got, or at which it woke.
    pub(crate) last: u64,
}

impl<S: StateMachine> Replica<S> {
    /// Returns how often this peer needs a tick in its current state.
    pub(crate) fn tick_rate(&self, hibernate_after_ticks: Option<u32>) -> TickRate {
        if self.is_hibernating() {
            return TickRate::Hibernating;
        }
        let is_absent = |peer| self.absent.contains(&peer);
        let is_settled = self.raft.may_tick_slowly(is_absent) && self.is_quiescent();
        if is_settled && !self.nears_hibernation(hibernate_after_ticks) {
            TickRate::Slow
        } else {
            TickRate::Fast
        }
    }

    /// Returns whether this peer can do nothing more when its writes become durable. A follower's
    /// acknowledgements are sent by the log itself.
    pub(crate) fn ignores_log(&self) -> bool {
        !self.raft.awaits_own_write() && matches!(self.lifecycle, LifecycleState::Active)
    }

    /// Asks for the support of the other peers' stores, if this peer leads.
    pub(super) fn want_support(&mut self, run: &mut Run<'_, S::Reply>) {
        if !run.config.uses_support {
            return;
        }
        self.raft.use_support(run.config.vote_hold_supported);
        if self.is_leader() {
            self.other_peers()
                .for_each(|peer| run.supports.want(peer.store, run.config.slow_ticks()));
        }
    }

    /// Finds the peers that this leader need not call until their stores answer again. Otherwise all
    /// groups of a failed store would run at the full rate for as long as it is away.
    pub(super) fn find_absent_peers(&mut self, run: &Run<'_, S::Reply>) {
        let silence = run.config.tick * run.config.election_ticks_max * ABSENT_AFTER_TIMEOUTS;
        let is_absent = |peer: &Peer| {
            let heard = self.last_heard.get(&peer.id);
            heard.is_some_and(|heard| *heard + silence <= run.now)
                && !run.supports.is_received_from(peer.store)
        };
        let followers = self.other_peers().filter(|_| self.is_leader());
        self.absent = followers.filter(is_absent).map(|peer| peer.id).collect();
    }

    /// Ends the absence of this leader's peer on `store`. Returns whether it was absent.
    pub(crate) fn on_support_received(&mut self, store: StoreId) -> bool {
        let peer = self.region.peer_on(store);
        peer.is_some_and(|peer| self.absent.remove(&peer.id))
    }

    /// Asks for a heartbeat if this peer doubts its leader, unless it `has_asked` already.
    pub(super) fn maybe_request_heartbeat(&self, has_asked: bool, run: &mut Run<'_, S::Reply>) {
        if !has_asked
            && self.raft.doubts_leader()
            && let Some(leader) = self.leader()
        {
            self.send_hibernation(leader, HibernationMessage::Wake, run);
        }
    }

    /// Returns the stores that extend this leader's lease. The published list is reused if it is
    /// unchanged.
    pub(super) fn supporters(&self) -> Option<Arc<Supporters>> {
        let (needed, bound) = self.raft.supporters()?;
        let stores = bound.filter_map(|(peer, epoch)| Some((self.region.peer(peer)?.store, epoch)));
        let published = self
            .published
            .as_ref()
            .and_then(|it| it.supporters.as_ref());
        Some(match published {
            Some(it) if it.needed == needed && it.stores.iter().copied().eq(stores.clone()) => {
                Arc::clone(it)
            }
            _ => Arc::new(Supporters {
                needed,
                stores: stores.collect(),
            }),
        })
    }

    /// Returns whether the stores' heartbeats have yet to list this leader's commit index, and notes
    /// that they will.
    pub(crate) fn queue_commit_notice(&mut self) -> bool {
        let is_due = !self.is_commit_queued
            && self
                .raft
                .unannounced_commit()
                .is_some_and(|it| it.index > self.listed_commit);
        self.is_commit_queued |= is_due;
        is_due
    }

    /// Returns the time between this leader's last two proposals.
    pub(crate) fn proposal_interval(&self) -> Duration {
        self.proposed_at[1].saturating_sub(self.proposed_at[0])
    }

    /// Sends Raft's own heartbeats if the last commit was only listed. A list is not acknowledged, so a
    /// follower that missed it would lag until the next write.
    pub(super) fn maybe_confirm_listed_commit(&mut self) {
        let commit = self.raft.unannounced_commit();
        let is_listed = commit.is_some_and(|it| it.index == self.listed_commit);
        if is_listed && self.timer.tick_rate == TickRate::Slow {
            self.raft.send_heartbeats();
        }
    }

    /// Returns the commit to list in the next heartbeats, and the stores that need it.
    pub(crate) fn take_commit_notice(
        &mut self,
    ) -> Option<(EntryId, impl Iterator<Item = StoreId>)> {
        self.is_commit_queued = false;
        let commit = self.raft.unannounced_commit()?;
        self.listed_commit = commit.index;
        Some((commit, self.other_peers().map(|peer| peer.store)))
    }

    /// Handles a commit that the leader's store has listed in a heartbeat or an answer.
    pub(crate) fn on_commit_listed(&mut self, commit: EntryId) {
        if matches!(self.lifecycle, LifecycleState::Active) {
            self.raft.learn_commit(commit);
            self.early_commit = Some(commit).filter(|it| it.index > self.raft.last().index);
        }
    }

    /// Ends this peer's bond to `epoch`. Returns whether there was one.
    pub(crate) fn on_support_withdrawn(
        &mut self,
        epoch: SupportEpoch,
        hold_until: Duration,
        silence: Duration,
        run: &Run<'_, S::Reply>,
    ) -> bool {
        // A store stops its requests while all its leaders hibernate, so an epoch can expire just after one
        // of them has woken. A running vote hold shows that the leader itself is not silent (A4).
        let silence = if self.raft.vote_hold_until() > run.now {
            Duration::ZERO
        } else {
            silence.min(HOLD_MAX)
        };
        let ticks = silence.as_micros() / run.config.tick.as_micros().max(1);
        self.raft
            .on_support_withdrawn(epoch, hold_until, u32::try_from(ticks).unwrap_or(u32::MAX))
    }

    /// Forgets the bond of this leader's peer on `store`. Returns whether there was one.
    pub(crate) fn on_support_lost(&mut self, store: StoreId) -> bool {
        let peer = self.region.peer_on(store);
        peer.is_some_and(|peer| self.raft.on_support_lost(peer.id))
    }
}
