//! Converts the core's `Ready` into effects, separating immediate messages from those that wait for
//! a log write.

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{LeadershipChange, LogIndex, Message, Ready, Role};
use tinykv_wal::Record;

use super::Replica;
use super::life::LifecycleState;
use crate::confirmed_reads::ReplicaProgress;
use crate::effects::{EntryFetch, LeaseCell, RegionChange};
use crate::event::{HibernationMessage, PeerBody};
use crate::machine::StateMachine;
use crate::outcome::{Answer, Outcome, ReadGrant};
use crate::run::{AwaitedRecord, PersistWaiter, Run};

impl<S: StateMachine> Replica<S> {
    /// Finishes the group's part of a run by producing all effects of its events. It may be called
    /// again in the same run, once the children of a split are ready.
    pub(crate) fn finish(&mut self, run: &mut Run<'_, S::Reply>) {
        if !self.lifecycle.participates_in_raft() {
            return;
        }

        // Give the core its remaining input before draining it, so that the resulting messages leave in
        // this run. A listed commit may have overtaken its entry, and a parked entry may be able to
        // continue.
        if let Some(commit) = self.early_commit.take() {
            self.on_commit_listed(commit);
        }
        self.request_read_index(run);
        self.apply_committed(run);
        self.poll_voter_check(run);

        self.drain_and_apply(run);
        if self.lifecycle.is_damaged() {
            return;
        }

        // An accepted snapshot was taken by the drain, so an offer that remains was rejected.
        self.discard_offer(run);

        // Act on the applied state only now. A read may wait for an entry that the loop has applied,
        // and must be refused if that entry was a split or a freeze.
        self.drive_merge(run);
        self.notify_removed_peers(run);
        self.release_reads(run);

        // Publish the lease after everything that can end or restore it. That includes the end of a
        // transfer, during which there is none (R12).
        self.poll_transfer(run);
        self.publish_lease(run);
        self.reset_timers_if_woken(run);
    }

    /// Alternates between draining the core and applying, until the core has no output. Applying can
    /// produce more: it changes the membership, allows the next fetch, or lets a transfer start.
    pub(super) fn drain_and_apply(&mut self, run: &mut Run<'_, S::Reply>) {
        let mut has_appended = false;
        let mut ready = run.ready.take().unwrap_or_default();
        while !matches!(self.lifecycle, LifecycleState::Removing(_)) {
            self.hand_over_when_drained(run);
            if !self.raft.fill_ready(&mut ready, run.now) {
                break;
            }
            has_appended |= !ready.entries.is_empty();
            self.take_ready(&mut ready, run);
            if !self.committed.is_empty() {
                self.apply_committed(run);
            }
            if self.lifecycle.is_damaged() {
                return;
            }
        }
        run.ready = Some(ready);
        self.time_writes(has_appended, run);
    }

    /// Clears per-run state. Later runs read this run's writes from the engine.
    pub(crate) fn end_run(&mut self) {
        self.overlay.clear();
        self.is_being_checked = false;
        self.is_lease_queued = false;
    }

    /// Returns the progress to publish, if it has changed.
    pub(crate) fn take_progress(&mut self) -> Option<ReplicaProgress> {
        let is_active = matches!(self.lifecycle, LifecycleState::Active);
        let progress = ReplicaProgress {
            group: self.group,
            peer: self.peer.id,
            term: self.raft.term(),
            commit: self.raft.last_committed(),
            applied: self.applied.index,
            version: is_active.then_some(self.region.epoch.version),
            conf_ver: self.region.epoch.conf_ver,
            leads: is_active
                && self.is_established_leader()
                && (!self.is_frozen() || planted(Mutant::FrozenRegionConfirms))
                && self.raft.configuration().is_voter(self.peer.id),
        };
        (std::mem::replace(&mut self.progress, progress) != progress).then_some(progress)
    }

    fn take_ready(&mut self, ready: &mut Ready, run: &mut Run<'_, S::Reply>) {
        if let Some(hard_state) = ready.hard_state
            && !planted(Mutant::VoteNotPersisted)
        {
            run.record(Record::HardState {
                group: self.group,
                hard_state,
            });
        }
        if let Some(last) = ready.entries.last() {
            let bytes = ready.entries.iter().map(tinykv_raft::Entry::size).sum();
            self.log.on_append(last.id.index, bytes);
            run.record(Record::Entries {
                group: self.group,
                entries: std::mem::take(&mut ready.entries),
            });
        }
        if let Some(metadata) = ready.install.take() {
            self.begin_install(metadata, run);
        }
        if ready.must_sync || !ready.send_after_persist.is_empty() {
            self.await_durable(AwaitedRecord::Ready(ready.number), run);
        }
        if let Some(epoch) = ready
            .withdraw
            .filter(|it| !run.effects.withdrawals.contains(it))
        {
            run.effects.withdrawals.push(epoch);
        }
        let before = self.leadership;
        if let Some(change) = ready.leadership {
            self.on_leadership(change, run);
        }
        for message in ready.send.drain(..) {
            self.send(message, run);
        }
        // A former leader sends `Disown`, because bound followers would notice its step down only slowly.
        // `Disown` follows the Raft messages: a successor that has forgotten its leader ignores `TimeoutNow`.
        if ready
            .leadership
            .is_some_and(|it| before.role == Role::Leader && before.term == it.term)
            && run.config.uses_support
        {
            self.broadcast_hibernation(HibernationMessage::Disown, run);
        }
        for message in ready.send_after_persist.drain(..) {
            if let Some(to) = self.find_peer(message.to) {
                let message = self.envelope(to, PeerBody::Raft(message));
                run.effects.messages_after_persist.push(message);
            }
        }
        for entry in ready.committed.drain(..) {
            self.committed_bytes += entry.size();
            self.committed.push_back(entry);
        }
        for fetch in ready.fetch.drain(..) {
            let request = EntryFetch {
                group: self.group,
                peer: self.peer.id,
                fetch,
            };
            run.effects.entry_fetches.push(request);
        }
        self.snapshots_wanted.append(&mut ready.snapshots);
        for read in ready.reads.drain(..) {
            self.requests.on_reads_confirmed(read.id, read.index);
        }
        for id in ready.failed_reads.drain(..) {
            for read in self.requests.take_failed_reads(id) {
                run.refuse(Some(read.waiter), self.not_leader());
            }
        }
    }

    pub(super) fn await_durable(&self, what: AwaitedRecord, run: &mut Run<'_, S::Reply>) {
        run.awaiting.push(PersistWaiter {
            group: self.group,
            peer: self.peer.id,
            record: what,
        });
    }

    fn send(&self, message: Message, run: &mut Run<'_, S::Reply>) {
        let Some(to) = self.find_peer(message.to) else {
            return;
        };
        let message = self.envelope(to, PeerBody::Raft(message));
        // Any message of a new peer reveals that it exists.
        if self.lifecycle.is_birth_durable() {
            run.effects.messages.push(message);
        } else {
            run.effects.messages_after_persist.push(message);
        }
    }

    fn on_leadership(&mut self, change: LeadershipChange, run: &mut Run<'_, S::Reply>) {
        if change.leader.is_some() {
            self.campaign_at = None;
            self.leaderless_ticks = 0;
        }
        if change.role == Role::Leader && self.leadership.role != Role::Leader {
            let others = self
                .region
                .peers
                .iter()
                .filter(|peer| peer.id != self.peer.id);
            self.log.led_from = self.log.truncated.index.max(self.log.leader_keeps_after);
            self.log.slowest = None;
            self.last_heard = others.map(|peer| (peer.id, run.now)).collect();
            self.absent.clear();
        }
        if planted(Mutant::DoubtCalledRefusal) && change.role != Role::Leader {
            for proposed in self.requests.take_skipped(LogIndex(u64::MAX - 1)) {
                run.refuse(Some(proposed.waiter), self.not_leader());
            }
        }
        self.leadership = change;
        self.announce_leader(run);
    }

    /// Announces the leader to the store. For a peer that is waiting for its first snapshot, this
    /// is the store's only notice of the peer. The store needs it, because the region may continue
    /// without that peer.
    pub(super) fn announce_leader(&self, run: &mut Run<'_, S::Reply>) {
        if self.lifecycle.is_birth_durable() {
            run.announce(RegionChange::Leader {
                group: self.group,
                peer: self.peer.id,
                leader: self.leadership.leader,
                term: self.leadership.term,
                is_here: self.leadership.role == Role::Leader,
            });
        }
    }

    /// Releases the reads whose index is applied, or rejects them if the region's range has changed
    /// or it is frozen.
    fn release_reads(&mut self, run: &mut Run<'_, S::Reply>) {
        if self.lifecycle.install().is_some() {
            return;
        }
        let reached = if planted(Mutant::ReadBeforeApplied) {
            LogIndex(u64::MAX - 1)
        } else {
            self.applied.index
        };
        for (index, read) in self.requests.take_ready_reads(reached) {
            let checked = if self.is_frozen() {
                Err(self.merging_refusal(run))
            } else {
                self.check_version(read.epoch)
            };
            match checked {
                Ok(()) => {
                    let grant = ReadGrant {
                        index,
                        region: self.region.clone(),
                    };
                    run.reply(Some(read.waiter), Outcome::Ok(Answer::Read(grant)));
                }
                Err(refusal) => run.refuse(Some(read.waiter), refusal),
            }
        }
    }

    /// Returns whether this peer leads, has applied an entry of its term, and is not handing over.
    fn is_established_leader(&self) -> bool {
        self.is_leader()
            && self.lifecycle.may_serve()
            && (self.transfer.is_none() || planted(Mutant::LeaseKeptInTransfer))
            && (self.applied.term == self.raft.term() || planted(Mutant::LeaseBeforeOwnEntry))
    }

    /// Publishes the current lease to readers. There is no lease from the moment a transfer is
    /// requested until it ends.
    pub(super) fn publish_lease(&mut self, run: &mut Run<'_, S::Reply>) {
        let may_serve = self.is_established_leader() && !self.is_frozen();
        let lease = if may_serve { self.raft.lease() } else { None };
        let limit = self.lease_limit();
        let cell = lease.and_then(|lease| {
            let valid_until = match limit {
                None => lease.valid_until,
                Some(limit) => lease.valid_until.min(limit?),
            };
            let is_renewed = limit.is_none() || planted(Mutant::SupportedLeaseKeptInSplit);
            Some(LeaseCell {
                supporters: self.supporters().filter(|_| is_renewed),
                group: self.group,
                term: lease.term,
                epoch: self.region.epoch,
                valid_until,
            })
        });
        if cell == self.published {
            return;
        }
        // A supported lease renews itself, so it must be revoked before this run's messages leave.
        let supporters = cell.as_ref().and_then(|it| it.supporters.as_ref());
        let before = self
            .published
            .as_ref()
            .and_then(|it| it.supporters.as_ref());
        if cell.is_none() || (before.is_some() && before != supporters) {
            self.revoke_lease(run);
        }
        self.is_lease_queued |= cell.is_some();
        run.effects.leases.extend(cell.clone());
        self.published = cell;
    }
}
