//! Sending, receiving and installing snapshots.

use std::collections::BTreeSet;
use std::sync::Arc;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{
    EntryId, GroupId, LogIndex, Message, MessageBody, PeerId, Snapshot, SnapshotFailed,
    SnapshotMetadata,
};
use tinykv_wal::Record;

use super::life::{DamagedPhase, LifecycleState};
use super::{Install, InstallStage, OfferedSnapshot, Replica, StoppedSources};
use crate::effects::{DropReason, Effects, RegionChange, SnapshotInstall, SnapshotSend};
use crate::event::{InstallError, LocalBody, PeerBody, PeerMessage, ReceivedSnapshot};
use crate::machine::StateMachine;
use crate::outcome::{Outcome, UndeterminedReason};
use crate::range_owners::RangeOwners;
use crate::record::InstallRecord;
use crate::region::Region;
use crate::run::{AwaitedRecord, Run};

impl<S: StateMachine> Replica<S> {
    /// Asks the shell to send the snapshots that the core requested. The shell takes them after writing
    /// the run's batch, so the run must apply no further entry.
    pub(crate) fn send_snapshots(&mut self, effects: &mut Effects<S::Reply>) {
        if self.snapshots_wanted.is_empty() || !self.lifecycle.participates_in_raft() {
            return;
        }
        for request in std::mem::take(&mut self.snapshots_wanted) {
            let (Some(state), Some(to)) = (self.state.clone(), self.find_peer(request.to)) else {
                self.raft
                    .on_snapshot_status(request.to, Err(SnapshotFailed));
                continue;
            };
            if self.applied.index < request.at_least.index {
                self.raft
                    .on_snapshot_status(request.to, Err(SnapshotFailed));
                continue;
            }
            let metadata = SnapshotMetadata {
                last: self.applied,
                configuration: self.region.configuration(),
            };
            let message = Message {
                from: self.peer.id,
                to: request.to,
                term: request.term,
                body: MessageBody::Snapshot(Snapshot {
                    metadata: metadata.clone(),
                }),
            };
            self.sending.insert(request.to, self.applied);
            self.log.catching_up.insert(request.to, self.applied.index);
            effects.snapshot_sends.push(SnapshotSend {
                message: self.envelope(to, PeerBody::Raft(message)),
                metadata,
                state,
                ranges: S::ranges(&self.region),
            });
        }
    }

    pub(crate) fn on_snapshot_sent(&mut self, to: PeerId, delivered: bool) {
        if self.lifecycle.is_damaged() {
            return;
        }
        let Some(snapshot) = self.sending.remove(&to) else {
            return;
        };
        let result = if delivered {
            Ok(snapshot)
        } else {
            self.log.catching_up.remove(&to);
            Err(SnapshotFailed)
        };
        self.raft.on_snapshot_status(to, result);
    }

    /// Claims the keys of a snapshot's region, together with the keys whose data it replaces. The
    /// installation destroys `sources`, so their ranges do not conflict.
    pub(crate) fn claim_snapshot_range(
        &self,
        region: &Region,
        sources: &StoppedSources,
        range_owners: &RangeOwners,
    ) -> Result<(), GroupId> {
        if self.lifecycle.install().is_some() || self.offered.is_some() {
            // This snapshot will be rejected. Keep the claim of the earlier one.
            return Ok(());
        }
        let mut range = region.range();
        if let Some(before) = self.region() {
            range = range.hull(&before.range());
        }
        for source in sources.iter().filter_map(|(_, it)| it.leftover.as_ref()) {
            range = range.hull(&source.range());
        }
        let dying: BTreeSet<GroupId> = sources.iter().map(|(group, _)| *group).collect();
        range_owners.claim_replacing(self.group, &range, &dying)
    }

    /// Resets the claim to the current region if the snapshot was rejected.
    pub(crate) fn reset_claim(&self, range_owners: &RangeOwners) {
        let is_idle = self.offered.is_none() && self.lifecycle.install().is_none();
        let region = self.region().filter(|_| is_idle);
        range_owners.set_ranges(region.map(|region| (self.group, region.range())));
    }

    /// Updates the claim of a peer without a region to the range in its leader's message, unless
    /// another group holds some of those keys.
    pub(crate) fn claim_announced_range(&self, message: &PeerMessage, range_owners: &RangeOwners) {
        if let Some(range) = &message.range
            && self.state.is_none()
            && self.offered.is_none()
            && self.lifecycle.install().is_none()
        {
            // On conflict, the peer keeps its current claim, and its snapshot will be rejected too.
            let _unchanged = range_owners.claim(self.group, range);
        }
    }

    /// Offers a received snapshot to the core, whose next Ready shows whether it is accepted.
    /// `sources` are the stopped local peers of absorbed regions, which the installation destroys.
    pub(crate) fn on_snapshot_received(
        &mut self,
        received: ReceivedSnapshot,
        sources: StoppedSources,
        run: &mut Run<'_, S::Reply>,
    ) {
        let ReceivedSnapshot {
            message,
            state,
            handle,
        } = received;
        let (group, from) = (self.group, message.from.id);
        let reason = match self.offer_snapshot(&message, &state, run) {
            Ok(()) => {
                self.offered = Some(Box::new(OfferedSnapshot {
                    state,
                    handle,
                    sources,
                }));
                return;
            }
            Err(reason) => reason,
        };
        self.resume_sources(sources, run);
        run.effects.snapshot_discards.push(handle);
        run.drop_message(group, from, reason);
    }

    /// Checks whether the peer can currently accept a snapshot.
    pub(crate) fn admit_snapshot(&self, run: &mut Run<'_, S::Reply>) -> Result<(), DropReason> {
        if !self.lifecycle.participates_in_raft() {
            return Err(DropReason::OutOfService);
        }
        if !self.is_split_flushed() && !planted(Mutant::SnapshotBeforeSplitFlushed) {
            run.effects.flush = true;
            return Err(DropReason::SnapshotNotWanted);
        }
        let is_busy = self.lifecycle.install().is_some() || self.offered.is_some();
        if is_busy || self.merging.pending_snapshot.is_some() {
            return Err(DropReason::SnapshotNotWanted);
        }
        Ok(())
    }

    fn offer_snapshot(
        &mut self,
        message: &PeerMessage,
        state: &crate::region::RegionState,
        run: &mut Run<'_, S::Reply>,
    ) -> Result<(), DropReason> {
        self.admit_snapshot(run)?;
        let PeerBody::Raft(raft) = &message.body else {
            return Err(DropReason::Misaddressed);
        };
        let MessageBody::Snapshot(snapshot) = &raft.body else {
            return Err(DropReason::Misaddressed);
        };
        let is_consistent = raft.from == message.from.id
            && raft.to == self.peer.id
            && state.region.id == self.group
            && state.region.epoch.is_plausible()
            && state.region.configuration() == snapshot.metadata.configuration;
        if !is_consistent {
            return Err(DropReason::Misaddressed);
        }
        let is_member = state.region.peer(self.peer.id).is_some();
        if !is_member || state.region.epoch.is_behind(self.epoch()) {
            return Err(DropReason::SnapshotNotWanted);
        }
        self.remember_non_member(message.from);
        self.raft
            .step(raft.clone(), run.now)
            .map_err(DropReason::Refused)
    }

    /// Discards an offered snapshot that the core did not accept, and resumes its sources.
    pub(super) fn discard_offer(&mut self, run: &mut Run<'_, S::Reply>) {
        if let Some(offer) = self.offered.take() {
            run.effects.snapshot_discards.push(offer.handle);
            self.resume_sources(offer.sources, run);
        }
    }

    /// Logs the start of installing a snapshot that the core accepted. The ingest follows once the
    /// record is durable.
    pub(super) fn begin_install(
        &mut self,
        metadata: SnapshotMetadata,
        run: &mut Run<'_, S::Reply>,
    ) {
        let offer = self
            .offered
            .take()
            .expect("the core installs only what was offered");
        let before = self.region().cloned();
        if before.is_some() {
            // Stop serving reads, because the keys may be dropped or given to another region before
            // the new state takes effect.
            run.announce(RegionChange::Gone {
                group: self.group,
                peer: self.peer.id,
            });
        }
        let leftovers = offer
            .sources
            .iter()
            .filter_map(|(_, it)| it.leftover.clone());
        let absorbed: Vec<Region> = leftovers.collect();
        let record = InstallRecord {
            handle: offer.handle,
            before: before.as_ref().map(|region| region.as_ref().clone()),
            after: offer.state.clone(),
            absorbed: absorbed.clone(),
        };
        // Use one batch, so that a restart finds both the installation and its sources' tombstones,
        // or neither.
        for (source, tombstone) in &offer.sources {
            run.record(Record::Tombstone {
                group: *source,
                payload: tombstone.encode(),
            });
        }
        run.record(Record::Installing {
            group: self.group,
            snapshot: metadata.last,
            payload: record.encode(),
        });
        self.await_durable(AwaitedRecord::Installing(metadata.last), run);
        self.committed.clear();
        self.committed_bytes = 0;
        self.parked = None;
        self.splitting = None;
        self.merging.pending_merge = None;
        for proposed in self.requests.take_skipped(metadata.last.index) {
            let doubt = Outcome::Undetermined(UndeterminedReason::SnapshotInstalled);
            run.reply(Some(proposed.waiter), doubt);
        }
        let stage = if self.lifecycle.is_birth_durable() {
            InstallStage::Recording
        } else {
            InstallStage::Creating
        };
        self.transition_to(LifecycleState::Installing(Box::new(Install {
            stage,
            metadata,
            state: Arc::new(offer.state),
            before,
            absorbed,
            sources: offer.sources,
            handle: offer.handle,
        })));
    }

    /// Starts replacing the data once the `Installing` record is durable.
    pub(crate) fn on_installing_durable(&mut self, snapshot: EntryId, run: &mut Run<'_, S::Reply>) {
        let is_it = |install: &&mut Install| install.metadata.last == snapshot;
        if let Some(install) = self.lifecycle.install_mut().filter(is_it) {
            for (source, tombstone) in std::mem::take(&mut install.sources) {
                let recorded = Some(Box::new(tombstone));
                self.send_local(source, LocalBody::DestroySource { recorded }, run);
            }
            self.request_install(run);
        }
    }

    /// Retries an installation that the shell could not start.
    pub(super) fn retry_install(&mut self, run: &mut Run<'_, S::Reply>) {
        let install = self.lifecycle.install();
        if install.is_some_and(|install| install.stage == InstallStage::Refused) {
            self.request_install(run);
        }
    }

    fn request_install(&mut self, run: &mut Run<'_, S::Reply>) {
        let Some(install) = self.lifecycle.install_mut() else {
            return;
        };
        install.stage = InstallStage::Replacing;
        let mut drop = S::ranges(&install.state.region);
        let before = install.before.iter().map(Arc::as_ref);
        for range in before.chain(&install.absorbed).flat_map(S::ranges) {
            if !drop.contains(&range) {
                drop.push(range);
            }
        }
        if planted(Mutant::SnapshotLeavesOldKeys) {
            drop.clear();
        }
        run.effects.snapshot_installs.push(SnapshotInstall {
            group: self.group,
            peer: self.peer,
            snapshot: install.metadata.last,
            state: install.state.clone(),
            drop,
            handle: install.handle,
        });
    }

    pub(crate) fn on_snapshot_installed(
        &mut self,
        snapshot: EntryId,
        result: Result<(), InstallError>,
        run: &mut Run<'_, S::Reply>,
    ) {
        let is_damaged = self.lifecycle.is_damaged();
        let is_it = |install: &&mut Install| install.metadata.last == snapshot;
        let Some(install) = self.lifecycle.install_mut().filter(is_it) else {
            return;
        };
        if let Err(error) = result {
            // The shell has stopped working on the installation, so a damaged peer can be
            // destroyed.
            install.stage = InstallStage::Refused;
            if is_damaged {
                self.transition_to(LifecycleState::Damaged(DamagedPhase::Waiting));
            } else if let InstallError::Damaged(error) = error {
                self.on_damage(error, run);
            }
            return;
        }
        let next = if is_damaged {
            LifecycleState::Damaged(DamagedPhase::Waiting)
        } else {
            LifecycleState::Active
        };
        let (LifecycleState::Installing(install)
        | LifecycleState::Damaged(DamagedPhase::Installing(install))) = self.transition_to(next)
        else {
            unreachable!("it was looked at above");
        };
        let record = InstallRecord {
            handle: install.handle,
            before: None,
            after: install.state.as_ref().clone(),
            absorbed: Vec::new(),
        };
        run.record(Record::Installed {
            group: self.group,
            snapshot,
            payload: record.encode(),
        });
        self.applied = snapshot;
        self.log.on_cut(snapshot, LogIndex(u64::MAX));
        let state = self.set_state(install.state.as_ref().clone());
        if let Err(error) = self.machine.restore(&state, run.reader) {
            return self.on_damage(error, run);
        }
        self.raft.on_snapshot_installed(&install.metadata);
        run.announce(RegionChange::Region {
            peer: self.peer.id,
            state,
        });
        self.announce_leader(run);
    }
}
