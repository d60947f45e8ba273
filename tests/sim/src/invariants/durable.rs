//! Tracks the durable state of each store, and checks the messages that depend on it.
//!
//! The checker observes all logs from outside and records everything that a sync has covered. It
//! compares each vote and acknowledgement with this record when the message is sent, and each
//! recovered state with the state that was durable before the restart.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use tinykv_raft::{
    AppendOutcome, Configuration, Entry, EntryId, GroupId, HardState, LogIndex, MessageBody,
    Payload, PeerId, Term, VoteKind,
};
use tinykv_replica::{
    BirthRecord, FIRST_ENTRY, PeerBody, PeerMessage, PeerRole, Region, StoreId, TombstoneRecord,
};
use tinykv_wal::{Batch, Record, RecoveredGroup};

/// The synced contents of all stores' logs.
#[derive(Debug, Default)]
pub(crate) struct Durable {
    groups: BTreeMap<(StoreId, GroupId), DurableGroup>,
    /// R6: the stores on which a group has been merged into another, so that its log is not needed
    /// there. A lagging leader on another store may still acknowledge entries afterwards.
    merged: BTreeSet<(StoreId, GroupId)>,
    /// D5: the highest entry, by term and index, in each store's log of a group since the last
    /// start, whether durable or not.
    written: BTreeMap<(StoreId, GroupId), EntryId>,
    /// R2: the payload hash of each entry that is durable on any store, and the term of the
    /// preceding entry.
    entries: BTreeMap<(GroupId, LogIndex, Term), (u64, Option<Term>)>,
    /// R5: the candidate that each peer voted for in each term.
    votes: BTreeMap<(GroupId, PeerId, Term), PeerId>,
    /// D6: peers whose log may have lost acknowledged data.
    damaged: BTreeSet<(GroupId, PeerId)>,
}

/// The durable state of one group in a store's log.
#[derive(Clone, Copy, Debug, Default)]
struct DurableGroup {
    /// The peer that owns the log.
    peer: PeerId,
    hard_state: HardState,
    last: EntryId,
    /// The applied index that is durable in the tree.
    flushed: LogIndex,
}

/// The durable state of a peer that no other replica can restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Promise {
    peer: PeerId,
    term: Term,
    vote: Option<PeerId>,
}

/// The contents of a store's log after a restart.
#[derive(Debug)]
pub(crate) struct RecoveredLog<'a> {
    /// The groups with a live peer.
    pub(crate) groups: BTreeMap<GroupId, &'a RecoveredGroup>,
    /// The groups with a tombstone.
    pub(crate) dead: BTreeSet<GroupId>,
    /// Whether disk damage has made durable data unreadable.
    pub(crate) is_damaged: bool,
}

impl Durable {
    /// Forgets a group whose id a new group takes over.
    pub(super) fn forget_group(&mut self, group: GroupId) {
        self.groups.retain(|key, _| key.1 != group);
        self.written.retain(|key, _| key.1 != group);
        self.entries.retain(|key, _| key.0 != group);
    }

    /// Records a batch that is being written. A sync may later cover it, or a crash may discard it.
    pub(crate) fn on_written(&mut self, store: StoreId, batch: &Batch) {
        for record in &batch.records {
            let last = match record {
                Record::Birth { truncated, .. } => Some(*truncated),
                Record::Entries { entries, .. } => entries.last().map(|entry| entry.id),
                Record::Truncated { upto, .. } => Some(*upto),
                Record::Installing { snapshot, .. } => Some(*snapshot),
                _ => None,
            };
            if let Some(last) = last {
                let known = self.written.entry((store, record.group())).or_default();
                *known = (*known).max(last);
            }
        }
    }

    /// Records a batch that a sync has covered. `last` returns the last entry of a group's log.
    pub(crate) fn on_durable(
        &mut self,
        store: StoreId,
        batch: &Batch,
        last: impl Fn(GroupId) -> Option<EntryId>,
    ) -> Result<(), String> {
        for record in &batch.records {
            let group = record.group();
            match record {
                Record::Birth {
                    birth,
                    hard_state,
                    truncated,
                    ..
                } => self.on_peer_created(store, group, birth, *hard_state, *truncated)?,
                Record::HardState { hard_state, .. } => {
                    self.on_hard_state(store, group, *hard_state)?;
                }
                Record::Entries { entries, .. } => {
                    self.on_entries(group, entries)?;
                    if let (Some(kept), Some(entry)) =
                        (self.groups.get_mut(&(store, group)), entries.last())
                    {
                        kept.last = entry.id;
                    }
                }
                Record::Tombstone { payload, .. } => {
                    self.groups.remove(&(store, group));
                    let tombstone = TombstoneRecord::decode(payload).map_err(|error| {
                        format!("store {store} writes a tombstone of group {group} with {error}")
                    })?;
                    if tombstone.merged_into.is_some() {
                        self.merged.insert((store, group));
                    }
                }
                Record::Truncated { upto, .. } | Record::Installing { snapshot: upto, .. } => {
                    if let Some(kept) = self.groups.get_mut(&(store, group)) {
                        // If the log had a different entry at this index, the whole log was
                        // discarded.
                        let is_beyond = upto.index >= kept.last.index;
                        let rest = last(group).filter(|_| !is_beyond);
                        kept.last = if is_beyond {
                            *upto
                        } else {
                            rest.unwrap_or(kept.last)
                        };
                    }
                }
                Record::Installed { .. } | Record::ForgetTombstone { .. } => {}
            }
        }
        Ok(())
    }

    /// Records that a store's log holds a new peer.
    fn on_peer_created(
        &mut self,
        store: StoreId,
        group: GroupId,
        birth: &Bytes,
        hard_state: HardState,
        last: EntryId,
    ) -> Result<(), String> {
        let birth = BirthRecord::decode(birth)
            .map_err(|error| format!("store {store} has a birth of group {group} with {error}"))?;
        let kept = DurableGroup {
            peer: birth.peer.id,
            hard_state,
            last,
            flushed: LogIndex(0),
        };
        self.groups.insert((store, group), kept);
        Ok(())
    }

    /// Checks that a peer's term and vote never regress, even across restarts (R5).
    fn on_hard_state(
        &mut self,
        store: StoreId,
        group: GroupId,
        hard_state: HardState,
    ) -> Result<(), String> {
        let kept = self.groups.entry((store, group)).or_default();
        let before = std::mem::replace(&mut kept.hard_state, hard_state);
        let has_other_vote = before.term == hard_state.term
            && before.vote.is_some()
            && before.vote != hard_state.vote;
        if hard_state.term < before.term || has_other_vote {
            Err(format!(
                "R5: store {store} wrote {hard_state:?} of group {group} after {before:?}"
            ))
        } else {
            Ok(())
        }
    }

    /// Checks that an index and a term identify one entry with one predecessor (R2).
    fn on_entries(&mut self, group: GroupId, entries: &[Entry]) -> Result<(), String> {
        let mut previous = None;
        for entry in entries {
            let EntryId { term, index } = entry.id;
            let found = (fingerprint(&entry.payload), previous);
            let known = self.entries.entry((group, index, term)).or_insert(found);
            let differs = known.0 != found.0
                || matches!((known.1, found.1), (Some(one), Some(other)) if one != other);
            if differs {
                return Err(format!(
                    "R2: group {group} has two entries {:?}, or two different ones before it",
                    entry.id
                ));
            }
            known.1 = known.1.or(found.1);
            previous = Some(term);
        }
        Ok(())
    }

    /// Records that the tree has flushed a group's entries up to `flushed`.
    pub(crate) fn on_flushed(&mut self, store: StoreId, group: GroupId, flushed: LogIndex) {
        if let Some(kept) = self.groups.get_mut(&(store, group)) {
            kept.flushed = kept.flushed.max(flushed);
        }
    }

    /// Checks that an outgoing vote or acknowledgement is already durable and comes from an
    /// undamaged peer (D1, D6, R5). A region's initial state is exempt, because it is not a log
    /// entry.
    pub(super) fn on_send(&mut self, message: &PeerMessage) -> Result<(), String> {
        let PeerBody::Raft(raft) = &message.body else {
            return Ok(());
        };
        let (group, from, to) = (message.group, message.from, message.to.id);
        let kept = self.groups.get(&(from.store, group)).copied();
        let is_promise = match &raft.body {
            MessageBody::AppendReply(reply) => match reply.outcome {
                AppendOutcome::Accepted { durable, .. } => {
                    if kept.is_some_and(|kept| kept.last.index.max(FIRST_ENTRY.index) < durable) {
                        return Err(format!(
                            "D1: peer {} of group {group} acknowledges {durable}, durable is \
                             {kept:?}",
                            from.id
                        ));
                    }
                    true
                }
                _ => false,
            },
            MessageBody::VoteReply(reply) if reply.refusal.is_none() => {
                if reply.kind == VoteKind::Vote {
                    self.on_vote(group, from.id, reply.campaign, to, kept)?;
                }
                true
            }
            MessageBody::VoteRequest(request) if request.kind == VoteKind::Vote => {
                self.on_vote(group, from.id, request.campaign, from.id, kept)?;
                true
            }
            _ => false,
        };
        if is_promise && self.damaged.contains(&(group, from.id)) {
            Err(format!(
                "D6: damaged peer {} of group {group} says {raft:?}",
                from.id
            ))
        } else {
            Ok(())
        }
    }

    /// Checks that a peer votes once per term, even across restarts (R5), and that the vote is
    /// durable before it is sent (D1).
    fn on_vote(
        &mut self,
        group: GroupId,
        voter: PeerId,
        term: Term,
        candidate: PeerId,
        kept: Option<DurableGroup>,
    ) -> Result<(), String> {
        if let Some(kept) = kept {
            let hard_state = kept.hard_state;
            let is_durable = hard_state.term > term
                || (hard_state.term == term && hard_state.vote == Some(candidate));
            if !is_durable {
                return Err(format!(
                    "D1: peer {voter} of group {group} votes for {candidate} in term {term}, \
                     durable is {hard_state:?}"
                ));
            }
        }
        let known = self.votes.entry((group, voter, term)).or_insert(candidate);
        if *known == candidate {
            Ok(())
        } else {
            Err(format!(
                "R5: peer {voter} of group {group} votes for {known} and for {candidate} in term \
                 {term}"
            ))
        }
    }

    /// Checks that a leader was elected by a majority of the voters in the current configuration
    /// (R8).
    pub(super) fn check_election(
        &self,
        group: GroupId,
        term: Term,
        leader: PeerId,
        configuration: &Configuration,
    ) -> Result<(), String> {
        let granted = |peer: &PeerId| {
            *peer == leader || self.votes.get(&(group, *peer, term)) == Some(&leader)
        };
        let halves = [&configuration.voters, &configuration.voters_outgoing];
        let elected = halves.into_iter().all(|voters| {
            let votes = voters.iter().filter(|peer| granted(peer)).count();
            voters.is_empty() || votes > voters.len() / 2
        });
        if elected {
            Ok(())
        } else {
            Err(format!(
                "R8: peer {leader} leads group {group} in term {term} without a majority of \
                 {configuration:?}"
            ))
        }
    }

    /// Checks that an acknowledged entry is durable on a majority (R6). `regions` holds the region
    /// before and after the shard run that acknowledged the entry, and a majority of either
    /// suffices.
    pub(super) fn check_acknowledged(
        &self,
        entry: EntryId,
        regions: [Option<&Region>; 2],
    ) -> Result<(), String> {
        let mut known = regions.into_iter().flatten().peekable();
        if known.peek().is_none() || known.any(|region| self.has_majority(entry, region)) {
            return Ok(());
        }
        Err(format!(
            "R6: {entry:?} is acknowledged and not durable on a majority of {regions:?}"
        ))
    }

    fn has_majority(&self, entry: EntryId, region: &Region) -> bool {
        let holds = |store: StoreId| {
            let kept = self.groups.get(&(store, region.id));
            kept.is_some_and(|kept| kept.last.index >= entry.index && kept.last.term >= entry.term)
                || self.merged.contains(&(store, region.id))
        };
        let is_majority = |counts: fn(PeerRole) -> bool| {
            let voters = region.peers.iter().filter(|peer| counts(peer.role));
            let (all, with) = voters.fold((0, 0), |(all, with), peer| {
                (all + 1, with + usize::from(holds(peer.store)))
            });
            all == 0 || with > all / 2
        };
        is_majority(is_incoming) && is_majority(is_outgoing)
    }

    /// Checks that a restart recovers all durable state, unless the disk is damaged (D3, R5). If
    /// the damage destroyed a peer's only record, the store does not know the peer, which counts as
    /// damaged like the others (D6).
    pub(crate) fn on_recovered(
        &mut self,
        store: StoreId,
        found: &RecoveredLog<'_>,
        applied: impl Fn(GroupId) -> LogIndex,
    ) -> Result<(), String> {
        let mut taken = Vec::new();
        let here = self
            .groups
            .range_mut((store, GroupId(0))..=(store, GroupId(u64::MAX)));
        for ((_, group), kept) in here {
            let Some(log) = found.groups.get(group) else {
                if found.dead.contains(group) {
                    continue;
                }
                if !found.is_damaged {
                    return Err(format!("D3: store {store} lost group {group}, {kept:?}"));
                }
                taken.push((*group, kept.peer));
                continue;
            };
            if log.damaged {
                continue;
            }
            let hard_state = log.hard_state;
            let lost_vote = hard_state.term == kept.hard_state.term
                && kept.hard_state.vote.is_some()
                && hard_state.vote != kept.hard_state.vote;
            if hard_state.term < kept.hard_state.term || lost_vote {
                return Err(format!(
                    "R5: store {store} recovers {hard_state:?} of group {group} after {kept:?}"
                ));
            }
            // A later term may have replaced the log's tail without a recorded sync.
            let is_whole = log.last.index >= kept.last.index || log.last.term > kept.last.term;
            if !is_whole {
                return Err(format!(
                    "D3: store {store} recovers group {group} up to {:?} of {kept:?}",
                    log.last
                ));
            }
            let written = self.written.insert((store, *group), log.last);
            if written.is_some_and(|written| log.last > written) {
                return Err(format!(
                    "D5: store {store} recovers group {group} up to {:?}, and its log went up to \
                     {written:?} at most since an earlier recovery",
                    log.last
                ));
            }
            if applied(*group) < kept.flushed {
                return Err(format!(
                    "L1: store {store} has applied group {group} up to {} of {kept:?}",
                    applied(*group)
                ));
            }
            kept.hard_state = hard_state;
            kept.last = log.last;
        }
        for (group, peer) in taken {
            self.groups.remove(&(store, group));
            self.damaged.insert((group, peer));
        }
        // A birth record may survive a crash without a sync. Recovery has synced it, so the checks
        // apply from here on.
        for (group, log) in found.groups.iter().filter(|(_, log)| !log.damaged) {
            if !self.groups.contains_key(&(store, *group)) {
                self.on_peer_created(store, *group, &log.birth, log.hard_state, log.last)?;
            }
        }
        Ok(())
    }

    /// Returns the promises of a store's peers.
    pub(crate) fn promises(&self, store: StoreId) -> Vec<Promise> {
        let here = self.groups.iter().filter(|(key, _)| key.0 == store);
        here.map(|(_, kept)| Promise {
            peer: kept.peer,
            term: kept.hard_state.term,
            vote: kept.hard_state.vote,
        })
        .collect()
    }

    /// Returns whether two other stores have each entry that is durable on `store`.
    pub(crate) fn is_replicated_elsewhere(&self, store: StoreId) -> bool {
        let mut here = self.groups.iter().filter(|(key, _)| key.0 == store);
        here.all(|((_, group), own)| {
            let replicas = self.groups.iter().filter(|(key, _)| key.1 == *group);
            let others = replicas
                .filter(|(key, _)| key.0 != store)
                .map(|(_, it)| it.last);
            others
                .filter(|last| last.term == own.last.term && *last >= own.last)
                .count()
                >= 2
        })
    }

    /// Records that a stopped store may have lost any of its entries.
    pub(crate) fn on_entries_lost(&mut self, store: StoreId) {
        for (_, kept) in self.groups.iter_mut().filter(|(key, _)| key.0 == store) {
            kept.last = EntryId::default();
        }
    }

    /// Records that a peer has detected a possible loss of acknowledged data.
    pub(crate) fn on_damaged(&mut self, group: GroupId, peer: PeerId) {
        self.damaged.insert((group, peer));
    }

    /// Returns whether the store's durable state belongs to this peer. The state may belong to an
    /// older, removed peer, if its tombstone survived a crash without a recorded sync.
    pub(crate) fn belongs_to_peer(&self, store: StoreId, group: GroupId, peer: PeerId) -> bool {
        let kept = self.groups.get(&(store, group));
        kept.is_some_and(|kept| kept.peer == peer)
    }

    pub(crate) fn is_damaged(&self, group: GroupId, peer: PeerId) -> bool {
        self.damaged.contains(&(group, peer))
    }
}

/// Returns whether the message asks a successor to campaign, in which case the sender must hold no
/// lease (R12).
pub(super) fn is_leader_transfer(message: &PeerMessage) -> bool {
    match &message.body {
        PeerBody::Raft(raft) => matches!(raft.body, MessageBody::TimeoutNow(_)),
        _ => false,
    }
}

fn is_incoming(role: PeerRole) -> bool {
    matches!(role, PeerRole::Voter | PeerRole::IncomingVoter)
}

fn is_outgoing(role: PeerRole) -> bool {
    matches!(
        role,
        PeerRole::Voter | PeerRole::DemotingVoter | PeerRole::LeavingVoter
    )
}

fn fingerprint(payload: &Payload) -> u64 {
    let bytes: &[u8] = match payload {
        Payload::Empty => &[],
        Payload::Command(command) => command,
        Payload::Membership(change) => &change.context,
    };
    super::fnv(bytes.iter().copied())
}
