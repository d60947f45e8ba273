//! Routes events to their groups, creating peers and checking tombstones as needed.

use std::collections::BTreeMap;
use std::sync::Arc;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{EntryId, GroupId, LogIndex, MessageBody, PeerId};

use tinykv_wal::Record;

use super::Shard;
use crate::effects::{DropReason, PersistToken};
use crate::event::{AdminRequest, BirthParams, Event, HibernationMessage, PeerBody, PeerMessage};
use crate::machine::StateMachine;
use crate::outcome::{Refusal, UndeterminedReason, WaiterId};
use crate::region::{Peer, RegionEpoch, StoreId};
use crate::replica::Replica;
use crate::run::{AwaitedRecord, Run};
use crate::store_support::SupportChange;
use crate::tombstone::{Stage, Tombstone};

impl<S: StateMachine> Shard<S> {
    #[expect(clippy::too_many_lines, reason = "one flat match over all events")]
    pub(super) fn dispatch(&mut self, event: Event, run: &mut Run<'_, S::Reply>) {
        match event {
            Event::Tick => self.on_tick(run),
            Event::Message(message) => self.on_message(message, run),
            Event::Propose(proposal) => {
                if let Some(replica) =
                    self.replica_or_refuse(proposal.group, Some(proposal.waiter), run)
                {
                    replica.on_propose(proposal, run);
                }
            }
            Event::Read(request) => {
                if let Some(replica) =
                    self.replica_or_refuse(request.group, Some(request.waiter), run)
                {
                    replica.on_read(&request, run);
                }
            }
            Event::Admin(request) => self.on_admin(request, run),
            Event::Persisted(token) => self.on_persisted(token, run),
            Event::Local(message) => self.on_local(message, run),
            Event::EntriesFetched { request, entries } => {
                if let Some(replica) = self.touch(request.group) {
                    replica.on_entries(request, entries, run);
                }
            }
            Event::ValuesFetched {
                group,
                entry,
                values,
            } => {
                if let Some(replica) = self.touch(group) {
                    replica.on_values(entry, values, run);
                }
            }
            Event::SnapshotReceived(received) => self.on_snapshot_received(*received, run),
            Event::SnapshotInstalled {
                group,
                peer,
                snapshot,
                result,
            } => {
                if let Some(replica) = self.touch(group).filter(|r| r.peer().id == peer) {
                    replica.on_snapshot_installed(snapshot, result, run);
                }
            }
            Event::SnapshotSent {
                group,
                to,
                delivered,
            } => {
                if let Some(replica) = self.touch(group) {
                    replica.on_snapshot_sent(to, delivered);
                }
            }
            Event::Destroyed { group, peer } => {
                if let Some(tombstone) = self.tombstone_of(group, peer) {
                    tombstone.on_dropped(group, run);
                    self.range_owners.release(group);
                }
            }
            Event::Flushed(flushed) => self.on_flushed(&flushed, run),
            Event::ReadInLease(group) => {
                if let Some(replica) = self.replicas.get_mut(group) {
                    replica.on_read_in_lease();
                }
            }
            Event::LeaseWanted(group) => {
                if let Some(replica) = self.touch(group) {
                    replica.on_lease_wanted(run.now);
                }
            }
            Event::LogCut(cuts) => {
                for (group, upto) in cuts {
                    if let Some(replica) = self.touch(group) {
                        replica.on_log_cut(upto);
                    }
                }
            }
            Event::Create(birth) => self.on_create(birth, run),
            Event::Destroy { group, peer } => {
                if let Some(replica) = self.touch(group).filter(|r| r.peer().id == peer) {
                    replica.on_destroy_request();
                }
            }
            Event::ForgetTombstone { group, peer } => self.on_forget(group, peer, run),
            Event::StoreUnreachable(store) => self.on_store_unreachable(store),
            Event::StoreDead(store) => self.on_store_dead(store, run),
            Event::StoreFresh(store) => {
                run.fresh.insert(store);
            }
            Event::StoreLost(store) => self.on_store_lost(store, run),
            Event::Committed(commits) => self.on_committed(commits),
            Event::Support(store, change) => self.on_support(store, change, run),
            // Already handled by `choose_priority`, because the priority applies to the whole run.
            Event::SetLeaderPriority(_) => {}
            Event::PoolStuck => run.stall.on_hang(run.now),
            Event::NewPeersFrom(first) => {
                self.new_peers_from.get_or_insert(first);
            }
            Event::EvictLeaders { deadline } => {
                self.replicas
                    .touch_all(|replica| replica.evict_leader(deadline, run));
            }
            Event::Shutdown => self.on_shutdown(run),
        }
    }

    pub(super) fn touch(&mut self, group: GroupId) -> Option<&mut Replica<S>> {
        self.replicas.touch(group)
    }

    /// Returns the replica for a request, or rejects the request if there is none or the shard is
    /// shut down.
    fn replica_or_refuse(
        &mut self,
        group: GroupId,
        waiter: Option<WaiterId>,
        run: &mut Run<'_, S::Reply>,
    ) -> Option<&mut Replica<S>> {
        if self.is_shut_down {
            run.refuse(waiter, Refusal::ShuttingDown);
            return None;
        }
        let replica = self.touch(group);
        if replica.is_none() {
            run.refuse(waiter, Refusal::RegionNotFound);
        }
        replica
    }

    fn on_admin(&mut self, request: AdminRequest, run: &mut Run<'_, S::Reply>) {
        if let Some(replica) = self.replica_or_refuse(request.group, request.waiter, run) {
            replica.on_admin(request, run);
        }
    }

    fn on_tick(&mut self, run: &mut Run<'_, S::Reply>) {
        if self.is_shut_down {
            return;
        }
        self.check_disk_stall(run);
        run.supports.on_tick();
        self.timers.advance();
        let tick = self.timers.tick();
        while let Some((_, group)) = self.unannounced.pop_front_if(|it| it.0 <= tick) {
            if let Some((entry, stores)) = self
                .replicas
                .get_mut(group)
                .and_then(Replica::take_commit_notice)
            {
                run.effects
                    .commits
                    .extend(stores.map(|store| (store, group, entry)));
            }
        }
        while let Some(group) = self.timers.pop() {
            let replica = self.replicas.get_mut(group);
            if let Some(ticks) =
                replica.and_then(|it| self.timers.take_elapsed_ticks(group, &mut it.timer))
                && let Some(replica) = self.touch(group)
            {
                replica.on_tick(ticks, run);
            }
        }
    }

    fn on_committed(&mut self, commits: Vec<(GroupId, EntryId)>) {
        for (group, entry) in commits {
            if let Some(replica) = self.touch(group) {
                replica.on_commit_listed(entry);
            }
        }
    }

    fn on_support(&mut self, store: StoreId, change: SupportChange, run: &mut Run<'_, S::Reply>) {
        run.supports.on_change(store, change);
        match change {
            SupportChange::Given(_) => {}
            SupportChange::Received(_) => {
                self.replicas
                    .touch_where(|it| it.on_support_received(store));
            }
            SupportChange::Withdrawn {
                epoch,
                hold_until,
                silence,
            } => {
                self.replicas
                    .touch_where(|it| it.on_support_withdrawn(epoch, hold_until, silence, run));
            }
            SupportChange::Lost => self.replicas.touch_where(|it| it.on_support_lost(store)),
        }
    }

    fn on_persisted(&mut self, token: PersistToken, run: &mut Run<'_, S::Reply>) {
        while let Some(done) = self.unpersisted.pop_front_if(|it| it.token <= token) {
            if done.has_records {
                run.stall.on_persisted(run.now - done.since, run.now);
            }
        }
        while let Some((_, waiting)) = self.awaiting.pop_front_if(|it| it.0 <= token) {
            let (group, peer) = (waiting.group, waiting.peer);
            if let AwaitedRecord::Tombstone = waiting.record {
                self.on_tombstone_durable(group, peer, run);
                continue;
            }
            let Some(replica) = self.touch(group).filter(|r| r.peer().id == peer) else {
                continue;
            };
            let parent = replica.parent().map(|parent| parent.group);
            match waiting.record {
                AwaitedRecord::Birth => {
                    replica.on_birth_durable(run);
                    // The parent can apply the split now.
                    if let Some(parent) = parent {
                        self.touch(parent);
                    }
                }
                AwaitedRecord::Ready(number) => replica.on_ready_durable(number),
                AwaitedRecord::Installing(snapshot) => replica.on_installing_durable(snapshot, run),
                AwaitedRecord::Tombstone => {}
            }
        }
    }

    fn on_tombstone_durable(&mut self, group: GroupId, peer: PeerId, run: &mut Run<'_, S::Reply>) {
        let Some(tombstone) = self.tombstone_of(group, peer) else {
            return;
        };
        let parent = tombstone.record.parent;
        let awaits_split = parent.is_some_and(|parent| self.is_split_pending(parent));
        if awaits_split {
            self.tombstones_awaiting_split.insert(group);
        }
        if let Some(tombstone) = self.tombstone_of(group, peer) {
            if awaits_split {
                tombstone.stage = Stage::AwaitingSplit;
            } else {
                tombstone.on_recorded::<S>(group, run)
            }
        }
    }

    pub(super) fn tombstone_of(&mut self, group: GroupId, peer: PeerId) -> Option<&mut Tombstone> {
        self.tombstones
            .get_mut(&group)
            .filter(|tombstone| tombstone.record.peer.id == peer)
    }

    fn on_message(&mut self, message: PeerMessage, run: &mut Run<'_, S::Reply>) {
        let (group, from) = (message.group, message.from.id);
        // Appends may create a peer, because a leader sends them only to members. Vote requests may
        // too: a split child's voter may not exist yet if its parent skipped the split with a
        // snapshot, and without that vote the group could never start. Such a peer has cast no vote
        // and has no vote hold.
        let creates = matches!(
            &message.body,
            PeerBody::Raft(raft)
                if matches!(raft.body, MessageBody::Append(_) | MessageBody::VoteRequest(_))
        );
        // All shards share this reference count, and few messages carry a range.
        let range_owners = message
            .range
            .as_ref()
            .map(|_| Arc::clone(&self.range_owners));
        match self.resolve_recipient(&message, creates, run) {
            Ok(replica) => {
                if let Some(range_owners) = range_owners {
                    replica.claim_announced_range(&message, &range_owners);
                }
                replica.on_message(message, run);
            }
            Err(reason) => {
                match message.body {
                    PeerBody::Hibernation(HibernationMessage::Wake) | PeerBody::Merge(_) => {}
                    _ => self.reply_merged(&message, run),
                }
                if message.body.relies_on_leader() {
                    self.send_disown(message, run);
                }
                run.drop_message(group, from, reason);
            }
        }
    }

    /// Answers a message for an absent peer with `Disown`, so that the sender stops waiting for it.
    fn send_disown(&self, message: PeerMessage, run: &mut Run<'_, S::Reply>) {
        if message.to.store == self.config.store {
            run.effects.messages.push(PeerMessage {
                from: message.to,
                to: message.from,
                epoch: RegionEpoch::default(),
                keep_after: LogIndex(0),
                range: None,
                body: PeerBody::Hibernation(HibernationMessage::Disown),
                ..message
            });
        }
    }

    /// Returns the peer that a message is addressed to, creating it if `creates` allows. A message
    /// for a newer peer than the local one shows that the local one was removed.
    pub(super) fn resolve_recipient(
        &mut self,
        message: &PeerMessage,
        creates: bool,
        run: &mut Run<'_, S::Reply>,
    ) -> Result<&mut Replica<S>, DropReason> {
        let (group, to) = (message.group, message.to);
        if to.store != self.config.store || to.id == PeerId(0) || message.from.id == to.id {
            return Err(DropReason::Misaddressed);
        }
        if self.is_shut_down {
            return Err(DropReason::OutOfService);
        }
        if self
            .tombstones
            .get(&group)
            .is_some_and(|tombstone| to.id <= tombstone.record.peer.id)
            && !planted(Mutant::DeadPeerRevived)
        {
            return Err(DropReason::DeadPeer);
        }
        if let Some(replica) = self.replicas.get_mut(group) {
            let here = replica.peer().id;
            if to.id > here && creates && message.epoch.conf_ver > replica.epoch().conf_ver {
                replica.on_removed();
                self.touch(group);
            }
            match to.id.cmp(&here) {
                std::cmp::Ordering::Less => return Err(DropReason::DeadPeer),
                std::cmp::Ordering::Greater => return Err(DropReason::YoungerPeer),
                std::cmp::Ordering::Equal => {}
            }
        } else {
            self.create_by_message(message, creates, run)?;
        }
        self.touch(group).ok_or(DropReason::UnknownGroup)
    }

    fn on_create(&mut self, birth: BirthParams, run: &mut Run<'_, S::Reply>) {
        let group = birth.state.region.id;
        let Peer { id, store, .. } = birth.peer;
        let is_dead = self.tombstones.get(&group).is_some_and(|tombstone| {
            id <= tombstone.record.peer.id || tombstone.stage != Stage::Closed
        });
        let is_member = birth
            .state
            .region
            .peer(id)
            .is_some_and(|peer| peer.store == store);
        let is_here = store == self.config.store && is_member;
        if self.is_shut_down || is_dead || !is_here || self.replicas.contains(group) {
            return;
        }
        let range = birth.state.region.range();
        if self.range_owners.claim_first(group, &range).is_err() {
            return;
        }
        let machine = (self.factory)(group);
        let replica = Replica::bootstrap(birth, machine, run);
        self.replicas.insert(group, replica);
    }

    fn on_forget(&mut self, group: GroupId, peer: PeerId, run: &mut Run<'_, S::Reply>) {
        let Some(tombstone) = self.tombstone_of(group, peer) else {
            return;
        };
        let (stage, parent) = (tombstone.stage, tombstone.record.parent);
        let may_return = parent.is_some_and(|parent| self.is_split_possible(parent));
        if stage == Stage::Closed && !may_return {
            self.tombstones.remove(&group);
            self.range_owners.forget_destroyed(group);
            run.record(Record::ForgetTombstone { group });
        }
    }

    fn on_flushed(&mut self, flushed: &BTreeMap<GroupId, LogIndex>, run: &mut Run<'_, S::Reply>) {
        for (group, index) in flushed {
            if let Some(replica) = self.touch(*group) {
                replica.on_flushed(*index, run);
            }
        }
    }

    fn on_store_unreachable(&mut self, store: StoreId) {
        self.replicas
            .touch_all(|replica| replica.on_store_unreachable(store));
    }

    fn on_shutdown(&mut self, run: &mut Run<'_, S::Reply>) {
        self.is_shut_down = true;
        self.replicas.touch_all(|replica| {
            replica.fail_all(
                UndeterminedReason::ShuttingDown,
                &Refusal::ShuttingDown,
                run,
            );
        });
    }
}
