//! Tracks the promises between stores and the peers that are bound by them (C7).
//!
//! Like rounds, promises and bonds are observed from outside when their messages are sent.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use tinykv_raft::{
    GroupId, Message, MessageBody, PeerId, Seq, SupportEpoch, Term, TransferToken, VoteKind,
};
use tinykv_replica::{LeaseCell, PeerBody, PeerMessage, StoreId, SupportPromise, SupportRenewal};

use crate::host::Clock;

use super::rounds::{DRIFT_PERCENT, ROUNDING};

/// One epoch of one supporting store.
type Epoch = (StoreId, SupportEpoch);

/// All promises and bonds of a run.
#[derive(Debug, Default)]
pub(crate) struct Support {
    promises: BTreeMap<Epoch, EpochPromises>,
    /// The bonds that each peer has declared since its last vote, each with its last round.
    bonds: BTreeMap<(GroupId, PeerId), BTreeMap<Epoch, TransferToken>>,
    /// The last round in which a store's peer declared each bond to a leader.
    declared: BTreeMap<(GroupId, Term, Epoch), Seq>,
    /// The last round that each leader has released with a token.
    released: BTreeMap<(GroupId, Term), Seq>,

    /// The latest term in which each group had a leader. Bonds to earlier leaders protect nothing.
    leaders: BTreeMap<GroupId, Term>,
    /// The epochs whose bound peers have voted.
    ended: BTreeSet<Epoch>,
}

/// The promises of one epoch.
#[derive(Debug, Default)]
struct EpochPromises {
    /// The true time until which the supporter is bound.
    hold_until: Duration,
    /// The latest expiry that the promises justify, on the supported store's clock.
    justified: Duration,
    /// The latest expiry that the supported store has published.
    renewed: Duration,
}

impl Support {
    /// Forgets a group whose id a new group takes over.
    pub(super) fn forget_group(&mut self, group: GroupId) {
        self.declared.retain(|key, _| key.0 != group);
        self.released.retain(|key, _| key.0 != group);
        self.leaders.remove(&group);
    }

    /// Records a promise, and checks that no peer of its epoch has voted.
    pub(crate) fn on_promise(
        &mut self,
        now: Duration,
        store: StoreId,
        clock: Clock,
        promise: SupportPromise,
    ) -> Result<(), String> {
        let epoch = (store, promise.epoch);
        if self.ended.contains(&epoch) {
            return Err(format!(
                "C7: store {store} makes {promise:?} after a peer of that epoch has voted"
            ));
        }
        let (request, promised) = (promise.request, self.promises.entry(epoch).or_default());
        promised.hold_until = promised
            .hold_until
            .max(clock.true_instant(clock.local(now) + request.hold));
        let length = request.hold * (100 - DRIFT_PERCENT) / (100 + DRIFT_PERCENT);
        promised.justified = promised.justified.max(request.sent_at + length);
        Ok(())
    }

    /// Checks that a renewal starts at the request of a promise.
    pub(crate) fn on_renewal(&mut self, renewal: SupportRenewal) -> Result<(), String> {
        let promised = self
            .promises
            .entry((renewal.store, renewal.epoch))
            .or_default();
        if renewal.valid_until > promised.justified + ROUNDING {
            return Err(format!("C7: {renewal:?} outlasts {promised:?}"));
        }
        promised.renewed = promised.renewed.max(renewal.valid_until);
        Ok(())
    }

    /// Checks that the supporters of a lease are bound, and returns its expiry on the leader's clock.
    pub(crate) fn on_lease(&self, lease: &LeaseCell) -> Result<Duration, String> {
        let Some(supporters) = &lease.supporters else {
            return Ok(lease.valid_until);
        };
        let released = self.released.get(&(lease.group, lease.term));
        let mut expiries = vec![Duration::MAX];
        for epoch in &supporters.stores {
            if self.declared.get(&(lease.group, lease.term, *epoch)) <= released {
                return Err(format!(
                    "C7: {lease:?} relies on {epoch:?}, to which no peer is bound"
                ));
            }
            expiries.extend(self.promises.get(epoch).map(|it| it.renewed));
        }
        expiries.sort_unstable_by(|a, b| b.cmp(a));
        let supported = expiries.get(supporters.needed).copied();
        Ok(lease.valid_until.max(supported.unwrap_or_default()))
    }

    /// Records bonds and tokens, and checks that a bound peer neither campaigns nor votes.
    pub(super) fn on_send(&mut self, now: Duration, message: &PeerMessage) -> Result<(), String> {
        let PeerBody::Raft(raft) = &message.body else {
            return Ok(());
        };
        let (group, term) = (message.group, raft.term);
        match &raft.body {
            MessageBody::AppendReply(reply) => {
                if let Some(epoch) = reply.support {
                    let (epoch, seq) = ((message.from.store, epoch), reply.seq);
                    let bonds = self.bonds.entry((group, raft.from)).or_default();
                    let round = bonds.entry(epoch).or_insert(TransferToken { term, seq });
                    *round = (*round).max(TransferToken { term, seq });
                    let declared = self.declared.entry((group, term, epoch)).or_default();
                    *declared = seq.max(*declared);
                }
            }
            MessageBody::Append(_) | MessageBody::Snapshot(_) => {
                let latest = self.leaders.entry(group).or_default();
                *latest = term.max(*latest);
            }
            MessageBody::TimeoutNow(timeout) => {
                let released = self.released.entry((group, term)).or_default();
                *released = timeout.token.seq.max(*released);
            }
            MessageBody::VoteRequest(request) if request.kind == VoteKind::Vote => {
                return self.check_may_vote(now, group, raft, request.campaign);
            }
            MessageBody::VoteReply(reply)
                if reply.kind == VoteKind::Vote && reply.refusal.is_none() =>
            {
                return self.check_may_vote(now, group, raft, reply.campaign);
            }
            MessageBody::VoteRequest(_) | MessageBody::VoteReply(_) => {}
        }
        Ok(())
    }

    fn check_may_vote(
        &mut self,
        now: Duration,
        group: GroupId,
        vote: &Message,
        campaign: Term,
    ) -> Result<(), String> {
        let Some(bonds) = self.bonds.get_mut(&(group, vote.from)) else {
            return Ok(());
        };
        for (epoch, round) in bonds.extract_if(.., |_, round| round.term < campaign) {
            let is_released = self.released.get(&(group, round.term)) >= Some(&round.seq);
            if is_released || self.leaders.get(&group) > Some(&round.term) {
                continue;
            }
            self.ended.insert(epoch);
            let until = self.promises.get(&epoch).map_or(now, |it| it.hold_until);
            if now + ROUNDING < until {
                return Err(format!(
                    "C7: peer {} of group {group} votes in term {campaign} at {now:?}, though {epoch:?} binds it until {until:?}",
                    vote.from
                ));
            }
        }
        Ok(())
    }
}
