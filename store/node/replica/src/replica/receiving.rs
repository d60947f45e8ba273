//! Handles a group's external input: messages, ticks and results from the shell.

use std::time::Duration;

use bytes::Bytes;
use tinykv_raft::{Entry, EntryId, Message, MessageBody, ReadyNumber, StepError};

use super::life::{DamagedPhase, LifecycleState, Origin};
use super::{InstallStage, NON_MEMBERS_MAX, Replica};
use crate::command::is_readable;
use crate::effects::{DropReason, EntryFetch, RegionChange};
use crate::event::{HibernationMessage, MergeMessage, PeerBody, PeerMessage};
use crate::machine::{ReadError, StateMachine};
use crate::outcome::{Outcome, Refusal, UndeterminedReason};
use crate::region::{Peer, RegionEpoch, StoreId};
use crate::run::Run;

impl<S: StateMachine> Replica<S> {
    /// Handles a message addressed to this peer.
    pub(crate) fn on_message(&mut self, message: PeerMessage, run: &mut Run<'_, S::Reply>) {
        let (group, from) = (self.group, message.from);
        if let Err(reason) = self.process_message(message, run) {
            run.drop_message(group, from.id, reason);
        }
    }

    fn process_message(
        &mut self,
        message: PeerMessage,
        run: &mut Run<'_, S::Reply>,
    ) -> Result<(), DropReason> {
        if !self.lifecycle.receives_messages() {
            return Err(DropReason::OutOfService);
        }
        // A damaged peer handles this too, because it is waiting to be replaced and removed.
        if let PeerBody::Gone = message.body {
            return self.on_dismissal(&message);
        }
        if let PeerBody::Merge(MergeMessage::Merged { into }) = message.body {
            self.on_merged_elsewhere(into, run);
            return Ok(());
        }
        if message.body.relies_on_leader() && !self.is_leader() {
            self.send_hibernation(message.from, HibernationMessage::Disown, run);
        }
        if self.lifecycle.is_damaged() {
            // Remember the sender as a target for membership probes.
            self.remember_non_member(message.from);
            return Err(DropReason::OutOfService);
        }
        let asker = match message.body {
            PeerBody::AskedBy(removed) => removed,
            _ => message.from,
        };
        if self.is_known_removed(asker, message.epoch) {
            if self.is_leader() && self.raft.may_dismiss() {
                let gone = self.envelope(asker, PeerBody::Gone);
                run.effects.messages.push(gone);
                return Err(DropReason::NotMember);
            }
            self.report_removed_peer(&message, run);
            // Drop only probes. The removed peer's votes and vote requests may still be needed.
            if let PeerBody::Probe | PeerBody::AskedBy(_) = message.body {
                return Err(DropReason::NotMember);
            }
        }
        self.on_keep_after(message.keep_after, run);
        if let PeerBody::Hibernation(rest) = message.body {
            self.on_hibernation_message(message.from, rest, run);
            return Ok(());
        }
        let is_asked_hibernating = self.check_vote_while_hibernating(&message);
        let raft = match message.body {
            PeerBody::Raft(raft) => raft,
            PeerBody::Merge(word) => {
                self.on_merge_message(word, run);
                return Ok(());
            }
            PeerBody::Probe => {
                self.retry_early_campaign(run);
                return Ok(());
            }
            _ => return Ok(()),
        };
        if raft.from != message.from.id || raft.to != self.peer.id {
            return Err(DropReason::Misaddressed);
        }
        self.check_content(&raft, run)?;
        self.remember_non_member(message.from);
        let from = raft.from;
        let (support, doubted) = (
            run.supports.epoch_for(message.from.store, &raft),
            self.raft.doubts_leader(),
        );
        if let Err(error) = self.raft.step_supported(raft, support, run.now) {
            if let StepError::LogShortened { .. } = error {
                self.raft.on_log_shortened(from);
            }
            return Err(DropReason::Refused(error));
        }
        self.maybe_request_heartbeat(doubted || is_asked_hibernating, run);
        if is_asked_hibernating {
            self.wake_with_leader(run);
        }

        if let Some(heard) = self.last_heard.get_mut(&from) {
            *heard = run.now;
        }
        Ok(())
    }

    /// Handles a dismissal from a peer with a newer membership. Peer ids are never reused, so the
    /// removal is final.
    fn on_dismissal(&mut self, message: &PeerMessage) -> Result<(), DropReason> {
        let here = self.epoch().conf_ver;
        let knows = self.state.is_some() && self.region.peer(self.peer.id).is_none();
        if message.epoch.conf_ver < here || (message.epoch.conf_ver == here && !knows) {
            return Err(DropReason::NotMember);
        }
        if self.lifecycle.install().is_some() {
            return Err(DropReason::OutOfService);
        }
        self.on_removed();
        Ok(())
    }

    /// Returns whether `peer` was a member and has been removed, according to the locally applied
    /// state. `epoch` is that of the message that names the peer.
    fn is_known_removed(&self, peer: Peer, epoch: RegionEpoch) -> bool {
        self.state.is_some()
            && self.region.peer(peer.id).is_none()
            && epoch.conf_ver <= self.region.epoch.conf_ver
    }

    /// Reports a removed peer's probe or vote request to the leader. The removed peer may not know
    /// the current leader, which may have been a learner or not yet a member at the time of the
    /// removal.
    fn report_removed_peer(&self, message: &PeerMessage, run: &mut Run<'_, S::Reply>) {
        let asks = match &message.body {
            PeerBody::Probe => true,
            PeerBody::Raft(raft) => matches!(raft.body, MessageBody::VoteRequest(_)),
            PeerBody::Gone
            | PeerBody::AskedBy(_)
            | PeerBody::Hibernation(_)
            | PeerBody::Merge(_) => false,
        };
        let leader = self.other_leader();
        if let (true, Some(leader)) = (asks, leader) {
            let asked = self.envelope(leader, PeerBody::AskedBy(message.from));
            run.effects.messages.push(asked);
        }
    }

    fn check_content(&self, raft: &Message, run: &Run<'_, S::Reply>) -> Result<(), DropReason> {
        match &raft.body {
            // The snapshot's data is missing. Only the shell's snapshot receiver may deliver
            // snapshots.
            MessageBody::Snapshot(_) => Err(DropReason::Misaddressed),
            MessageBody::Append(append)
                if !append.entries.is_empty()
                    && self.committed_bytes > run.config.apply_backlog_bytes_max =>
            {
                Err(DropReason::Backlog)
            }
            MessageBody::Append(append) => {
                let bad = append.entries.iter().find(|entry| !is_readable(entry));
                bad.map_or(Ok(()), |entry| Err(DropReason::BadEntry(entry.id)))
            }
            _ => Ok(()),
        }
    }

    /// Remembers the address of a peer that is not in the locally applied region.
    pub(super) fn remember_non_member(&mut self, peer: Peer) {
        if self.region.peer(peer.id).is_some() {
            self.non_members.remove(&peer.id);
        } else if self.non_members.len() < NON_MEMBERS_MAX
            || self.non_members.contains_key(&peer.id)
        {
            self.non_members.insert(peer.id, peer);
        }
    }

    /// Advances the peer's timers by one tick. `ticks` of the shard have passed since the last call.
    pub(crate) fn on_tick(&mut self, ticks: u32, run: &mut Run<'_, S::Reply>) {
        self.expire_requests(run);
        self.maybe_release_log(run);
        match &mut self.lifecycle {
            LifecycleState::Removing(wait)
            | LifecycleState::Damaged(DamagedPhase::Removing(wait)) => wait.ticks += 1,
            LifecycleState::Damaged(_) => {
                self.leaderless_ticks = self.leaderless_ticks.saturating_add(1);
                self.probe_membership(run);
            }
            LifecycleState::Creating(Origin::Split)
            | LifecycleState::AwaitingSplit
            | LifecycleState::Stopped(_) => {}
            LifecycleState::Creating(Origin::Bootstrap | Origin::Message)
            | LifecycleState::Initializing
            | LifecycleState::Uninitialized
            | LifecycleState::Active
            | LifecycleState::Installing(_)
            | LifecycleState::PendingRemoval => self.tick_in_service(ticks, run),
        }
    }

    fn tick_in_service(&mut self, ticks: u32, run: &mut Run<'_, S::Reply>) {
        self.tick_merge(run);
        self.maybe_repeat_dismissals(ticks, run);
        self.want_support(run);
        self.find_absent_peers(run);
        self.maybe_confirm_listed_commit();
        let doubted = self.raft.doubts_leader();
        if self.election_pause_ticks > 0 && self.raft.leader().is_none() {
            self.election_pause_ticks -= 1;
        } else {
            self.election_pause_ticks = 0;
            self.raft.tick(run.now);
        }
        self.maybe_request_heartbeat(doubted, run);
        self.retry_install(run);
        let free_at = self.raft.vote_hold_until() + self.campaign_delay;
        if self
            .campaign_at
            .is_some_and(|at| at.max(free_at) <= run.now)
        {
            self.campaign_at = None;
            self.raft.campaign(run.now);
        }
        self.retry_early_campaign(run);
        if self.raft.leader().is_some() {
            self.leaderless_ticks = 0;
        } else {
            self.leaderless_ticks += 1;
            self.probe_membership(run);
        }
        self.maybe_hibernate(ticks, run);
    }

    /// Periodically asks the other peers whether this peer was removed. A peer that cannot campaign
    /// would otherwise never learn of a removal that happened while it was down, or whose dismissal
    /// was lost.
    fn probe_membership(&mut self, run: &mut Run<'_, S::Reply>) {
        let own = self.region.peer(self.peer.id);
        let is_voter = self.state.is_some() && own.is_some_and(|own| own.role.votes());
        let campaigns = is_voter && !self.lifecycle.is_damaged();
        let every = run.config.election_ticks_max * 2;
        if campaigns
            || !self.lifecycle.is_birth_durable()
            || !self.leaderless_ticks.is_multiple_of(every)
        {
            return;
        }
        let known = self.region.peers.iter().chain(self.non_members.values());
        let others: Vec<Peer> = known
            .filter(|peer| peer.id != self.peer.id)
            .copied()
            .collect();
        for peer in others {
            run.effects
                .messages
                .push(self.envelope(peer, PeerBody::Probe));
        }
    }

    fn expire_requests(&mut self, run: &mut Run<'_, S::Reply>) {
        let (proposed, reads) = self.requests.take_expired(run.now);
        for waiting in proposed {
            let doubt = Outcome::Undetermined(UndeterminedReason::DeadlineExceeded);
            run.reply(Some(waiting.waiter), doubt);
        }
        for waiting in reads {
            run.refuse(Some(waiting.waiter), Refusal::DeadlineExceeded);
        }
    }

    pub(crate) fn on_birth_durable(&mut self, run: &mut Run<'_, S::Reply>) {
        let (next, is_founder) = match &mut self.lifecycle {
            LifecycleState::Creating(Origin::Bootstrap) => (LifecycleState::Active, true),
            LifecycleState::Creating(Origin::Message) => (LifecycleState::Uninitialized, false),
            LifecycleState::Creating(Origin::Split) => (LifecycleState::AwaitingSplit, false),
            LifecycleState::Damaged(DamagedPhase::Creating(origin)) => {
                let is_founder = *origin == Origin::Bootstrap;
                (LifecycleState::Damaged(DamagedPhase::Waiting), is_founder)
            }
            LifecycleState::Installing(install)
            | LifecycleState::Damaged(DamagedPhase::Installing(install)) => {
                install.stage = InstallStage::Recording;
                return;
            }
            LifecycleState::AwaitingSplit
            | LifecycleState::Initializing
            | LifecycleState::Uninitialized
            | LifecycleState::Active
            | LifecycleState::Stopped(_)
            | LifecycleState::PendingRemoval
            | LifecycleState::Removing(_)
            | LifecycleState::Damaged(
                DamagedPhase::Waiting | DamagedPhase::Stopped(_) | DamagedPhase::Removing(_),
            ) => return,
        };
        self.transition_to(next);
        if self.lifecycle.awaits_split() {
            return;
        }
        if let Some(state) = self.state.clone().filter(|_| is_founder) {
            // Write only after the birth is durable, so that the engine never has a group unknown
            // to the log.
            self.write_applied(run);
            run.announce(RegionChange::Region {
                peer: self.peer.id,
                state,
            });
        }
        self.announce_leader(run);
    }

    pub(crate) fn on_ready_durable(&mut self, number: ReadyNumber) {
        if !self.lifecycle.is_damaged() {
            self.raft.on_persisted(number);
        }
    }

    pub(crate) fn on_entries(
        &mut self,
        request: EntryFetch,
        entries: Result<Vec<Entry>, ReadError>,
        run: &mut Run<'_, S::Reply>,
    ) {
        if self.lifecycle.is_damaged() || request.peer != self.peer.id {
            return;
        }
        match entries {
            Ok(entries) => self.raft.provide(request.fetch, entries),
            Err(error) => self.on_damage(error, run),
        }
    }

    pub(crate) fn on_values(
        &mut self,
        entry: EntryId,
        values: Result<Vec<(Bytes, Option<Bytes>)>, ReadError>,
        run: &mut Run<'_, S::Reply>,
    ) {
        let Some(parked) = self.parked.as_mut().filter(|parked| parked.entry == entry) else {
            return;
        };
        match values {
            Ok(values) => {
                parked.fetched.extend(values);
                parked.is_waiting = false;
            }
            Err(error) => self.on_damage(error, run),
        }
    }

    /// Reports to the core that the transport lost its connection to `store`.
    pub(crate) fn on_store_unreachable(&mut self, store: StoreId) {
        if self.lifecycle.is_damaged() {
            return;
        }
        if let Some(peer) = self
            .region
            .peer_on(store)
            .filter(|peer| peer.id != self.peer.id)
        {
            self.raft.on_unreachable(peer.id);
        }
    }

    /// Schedules a campaign because the leader's store is dead. The group starts after `wait`, and
    /// its peers take turns. Clients are not redirected to that leader again, but its vote holds
    /// still apply and the core waits for them to expire.
    pub(crate) fn on_leader_dead(
        &mut self,
        wait: Duration,
        dead: StoreId,
        run: &Run<'_, S::Reply>,
    ) {
        if self.lifecycle.is_damaged() {
            return;
        }
        self.raft.forget_leader();
        let voters = self.region.peers.iter().filter(|peer| peer.role.votes());
        let alive: Vec<Peer> = voters.filter(|peer| peer.store != dead).copied().collect();
        let Some(rank) = alive.iter().position(|peer| peer.id == self.peer.id) else {
            return;
        };
        let turn = (rank as u64 + self.group.0) % alive.len() as u64;
        let turn_ticks = u32::try_from(turn)
            .unwrap_or(u32::MAX)
            .saturating_mul(CAMPAIGN_GAP_TICKS);
        self.campaign_at = Some(run.now + wait + run.config.tick * turn_ticks);
        self.campaign_delay = run.config.tick * turn_ticks / 2;
    }
}

/// Ticks between the campaigns of two peers of one group: longer than an election takes.
const CAMPAIGN_GAP_TICKS: u32 = 4;
