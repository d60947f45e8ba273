//! Applies committed entries in log order.
//!
//! An entry's writes, the region's state and the applied index go into one batch. The result never
//! depends on the clock, on leadership or on the presence of a waiter.

use bytes::Bytes;
use tinykv_lsm::OriginId;
use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{Entry, EntryId, Payload};

use super::{ParkedEntry, Replica};
use crate::command::{AdminCommand, DecodedEntry, decode_entry};
use crate::effects::{ChecksumRequest, ObservedEntry, RegionChange, ValueFetch};
use crate::machine::{ApplyContext, NeedsKeys, ReadError, StagedWrites, StateMachine, Write};
use crate::outcome::{Answer, Outcome, Refusal};
use crate::region::{RegionEpoch, RegionState};
use crate::run::Run;

/// The number of proposals to prefetch after each cache miss, and the cap on their total.
/// Prefetching looks up every key twice, which does not pay off for a rare miss such as a filter's
/// false positive.
const PREFETCHES_PER_MISS: u32 = 32;
const PREFETCHES_MAX: u32 = 1024;

/// The result of trying to apply one entry.
pub(super) enum Progress<R> {
    /// The entry was applied. This includes a rejection, which is identical on every replica.
    Done(Result<Option<Answer<R>>, Refusal>),
    /// The entry must wait for values from disk, for children to be created or for a merge source
    /// to stop.
    Parked,
}

impl<S: StateMachine> Replica<S> {
    /// Applies committed entries until one has to wait.
    pub(super) fn apply_committed(&mut self, run: &mut Run<'_, S::Reply>) {
        let before = self.applied;
        let mut damage = None;

        // An entry that waits blocks all later ones, because they may depend on it. So does a checksum:
        // it is computed after the batch is written, and must see no later entry.
        while self.lifecycle.may_apply()
            && !self.awaits_children()
            && !self.awaits_source()
            && !self.is_being_checked
            && self.parked.as_ref().is_none_or(|parked| !parked.is_waiting)
        {
            // The entry stays in the queue until it is done. A parked one is applied again from the
            // start.
            let Some(entry) = self.committed.front().cloned() else {
                break;
            };
            assert_eq!(
                entry.id.index,
                self.applied.index.next(),
                "group {}: entry {} does not follow {}",
                self.group,
                entry.id,
                self.applied
            );
            match self.apply_entry(&entry, run) {
                Ok(Progress::Done(outcome)) => {
                    // A rejected entry counts as applied too. The reply is only queued here, and leaves
                    // after the batch is written.
                    self.committed.pop_front();
                    self.committed_bytes -= entry.size();
                    self.parked = None;
                    self.applied = entry.id;
                    self.answer(entry.id, outcome, run);
                    self.maybe_continue_removal();
                }
                Ok(Progress::Parked) => break,
                Err(error) => {
                    damage = Some(error);
                    break;
                }
            }
        }

        // Add the applied index to the batch that holds the entries' writes. A crash then keeps both or
        // neither, so the replay neither skips an entry nor repeats one.
        if self.applied != before {
            assert!(
                self.applied.index <= self.raft.durable() || planted(Mutant::OwnEntryBeforeFsync),
                "group {}: entry {} is applied before it is durable",
                self.group,
                self.applied
            );
            self.write_applied(run);
            self.raft.on_applied(self.applied.index);
        }

        // Handle damage last. The entries before the failed one have their writes in the batch, and
        // need their applied index all the same.
        if let Some(error) = damage {
            self.on_damage(error, run);
        }
    }

    /// Adds the region's state, if it changed, and the applied index to the batch after the data.
    pub(super) fn write_applied(&mut self, run: &mut Run<'_, S::Reply>) {
        if std::mem::take(&mut self.is_state_dirty) {
            let state = self
                .state
                .as_ref()
                .expect("only an existing state gets dirty");
            run.effects
                .apply
                .put(S::state_key(self.group), state.encode());
        }
        run.effects
            .apply
            .applied(OriginId(self.group.0), self.applied.index.0);
    }

    /// Sets the region state that an applied entry produced, and announces it.
    pub(super) fn change_state(&mut self, state: RegionState, run: &mut Run<'_, S::Reply>) {
        self.is_state_dirty = true;
        let state = self.set_state(state);
        if self.lifecycle.is_birth_durable() {
            run.announce(RegionChange::Region {
                peer: self.peer.id,
                state,
            });
        }
    }

    fn apply_entry(
        &mut self,
        entry: &Entry,
        run: &mut Run<'_, S::Reply>,
    ) -> Result<Progress<S::Reply>, ReadError> {
        let encoded = match &entry.payload {
            Payload::Empty => return Ok(Progress::Done(Ok(None))),
            Payload::Membership(change) if !change.steps.is_empty() && self.freeze().is_some() => {
                return Ok(Progress::Done(Err(self.merging_refusal(run))));
            }
            Payload::Membership(change) => {
                let outcome = self.apply_change(change, run)?;
                return Ok(Progress::Done(
                    outcome.map(|()| Some(self.changed_answer())),
                ));
            }
            Payload::Command(encoded) => encoded,
        };
        // An entry of an unknown kind was written by a newer version. Skipping it would make this
        // replica diverge, so the replica must stop.
        let decoded = decode_entry(encoded).map_err(|error| ReadError(error.to_string()))?;
        let ends_freeze = |decoded: &DecodedEntry| {
            let DecodedEntry::Admin { command, .. } = decoded else {
                return false;
            };
            matches!(command, AdminCommand::RollbackMerge { .. })
        };
        if self.freeze().is_some() && !planted(Mutant::FreezeForgotten) && !ends_freeze(&decoded) {
            return Ok(Progress::Done(Err(self.merging_refusal(run))));
        }
        match decoded {
            DecodedEntry::Machine { epoch, body } => {
                self.apply_command(entry.id, epoch, &body, run)
            }
            DecodedEntry::Admin { epoch, command } => {
                self.apply_admin(entry.id, epoch, command, run)
            }
        }
    }

    fn apply_admin(
        &mut self,
        entry: EntryId,
        epoch: RegionEpoch,
        command: AdminCommand,
        run: &mut Run<'_, S::Reply>,
    ) -> Result<Progress<S::Reply>, ReadError> {
        let outcome = match command {
            AdminCommand::Open => self.check_version(Some(epoch)).map(|()| {
                self.apply_open(run);
                self.changed_answer()
            }),
            AdminCommand::Split { keys, ids } => {
                return self.apply_split(entry, epoch, &keys, &ids, run);
            }
            AdminCommand::PrepareMerge { target } => self.apply_prepare(entry, epoch, &target, run),
            AdminCommand::CommitMerge { source } => {
                return self.apply_commit_merge(entry, epoch, source, run);
            }
            AdminCommand::DeclineMerge { .. } => self.apply_decline(epoch, run),
            AdminCommand::RollbackMerge { prepared } => self.apply_rollback(prepared, run),
            AdminCommand::Check { id } => self.check_version(Some(epoch)).map(|()| {
                self.begin_check(entry, id, run);
                self.changed_answer()
            }),
        };
        Ok(Progress::Done(outcome.map(Some)))
    }

    /// Requests a checksum and pauses apply until the next run, at the next tick at the latest. The
    /// shell takes its snapshot after writing this run's batch.
    fn begin_check(&mut self, entry: EntryId, id: u64, run: &mut Run<'_, S::Reply>) {
        let state = self.state.as_ref().expect("entries are applied to a state");
        self.is_being_checked = true;
        run.effects.checks.push(ChecksumRequest {
            group: self.group,
            peer: self.peer.id,
            entry,
            id,
            state: state.clone(),
            ranges: S::ranges(&self.region),
        });
    }

    fn apply_open(&mut self, run: &mut Run<'_, S::Reply>) {
        let state = self.state.as_ref().expect("entries are applied to a state");
        if !state.open {
            let open = RegionState {
                open: true,
                ..state.as_ref().clone()
            };
            self.change_state(open, run);
        }
    }

    fn apply_command(
        &mut self,
        entry: EntryId,
        epoch: RegionEpoch,
        body: &Bytes,
        run: &mut Run<'_, S::Reply>,
    ) -> Result<Progress<S::Reply>, ReadError> {
        let Some(state) = self.state.clone() else {
            return Err(ReadError("a command before the first state".to_owned()));
        };

        // Check the command again, because a split or a merge may have been applied since it was
        // proposed (K6). The checks use only replicated state, so all replicas reject the same
        // commands. Only the epoch's version counts, since a membership change moves no keys.
        let is_blind = planted(Mutant::EpochIgnoredAtApply);
        if let Err(refusal) = self.check_version(Some(epoch))
            && !is_blind
        {
            return Ok(Progress::Done(Err(refusal)));
        }
        if !state.open {
            return Ok(Progress::Done(Err(Refusal::NotOpen)));
        }
        let command = match S::decode(body) {
            Ok(command) => command,
            Err(refusal) => return Ok(Progress::Done(Err(refusal))),
        };
        if let Err(refusal) = S::check(&self.region, &command)
            && !is_blind
        {
            return Ok(Progress::Done(Err(refusal)));
        }

        // Execute the command with its writes staged outside the batch. The engine lacks this run's
        // writes, so reads find those of earlier entries through the overlay.
        let nothing = std::collections::BTreeMap::new();
        let mut context = ApplyContext {
            reader: run.reader,
            overlay: &self.overlay,
            batch: &run.effects.apply,
            fetched: self
                .parked
                .as_ref()
                .map_or(&nothing, |parked| &parked.fetched),
            state: &state,
            staged: StagedWrites {
                writes: std::mem::take(&mut run.writes),
                ..StagedWrites::default()
            },
        };
        let result = self
            .machine
            .apply(&self.region, entry, command, &mut context);
        let staged = context.staged;

        // Keep all of the staged writes or none. A shard must not wait for the disk, so a command that
        // misses the cache is parked, and runs again once its keys are fetched.
        match result {
            Ok(reply) => {
                self.commit_staged(entry, staged, &state, run);
                Ok(Progress::Done(Ok(Some(Answer::Applied { entry, reply }))))
            }
            Err(NeedsKeys(keys)) => {
                let fetch = ValueFetch {
                    group: self.group,
                    entry,
                    keys,
                    omits_payloads: staged.omits_payloads,
                };
                self.park(fetch, run);
                Ok(Progress::Parked)
            }
        }
    }

    fn commit_staged(
        &mut self,
        entry: EntryId,
        mut staged: StagedWrites,
        state: &RegionState,
        run: &mut Run<'_, S::Reply>,
    ) {
        if planted(Mutant::JournalInLaterBatch) {
            let record = staged
                .writes
                .pop_if(|it| matches!(it, Write::Put(key, _) if key.starts_with(b"h")));
            let earlier = std::mem::replace(&mut self.overlay.delayed, record.map(Box::new));
            staged.writes.extend(earlier.map(|it| *it));
        }
        let writes = if run.config.observe_writes {
            staged.writes.clone()
        } else {
            Vec::new()
        };
        self.overlay
            .commit(staged.writes.drain(..), &mut run.effects.apply);
        run.writes = staged.writes;
        if let Some(machine) = staged.machine {
            self.is_state_dirty = true;
            let state = self.set_state(RegionState {
                machine,
                ..state.clone()
            });
            run.announce(RegionChange::Machine(state));
        }
        if run.config.observe && !staged.observed.is_empty() || !writes.is_empty() {
            run.effects.observed.push(ObservedEntry {
                group: self.group,
                entry,
                events: staged.observed,
                writes,
            });
        }
    }

    fn park(&mut self, fetch: ValueFetch, run: &mut Run<'_, S::Reply>) {
        let (entry, keys) = (fetch.entry, &fetch.keys);
        let fetched = match self.parked.take() {
            Some(parked) if parked.entry == entry => parked.fetched,
            _ => Default::default(),
        };
        assert!(
            !keys.is_empty() && keys.iter().all(|key| !fetched.contains_key(key)),
            "group {}: entry {entry} asks again for what it was given",
            self.group
        );
        self.prefetches_left = PREFETCHES_MAX.min(self.prefetches_left + PREFETCHES_PER_MISS);
        self.parked = Some(ParkedEntry {
            entry,
            is_waiting: true,
            fetched,
        });
        run.effects.value_fetches.push(fetch);
    }

    fn answer(
        &mut self,
        entry: EntryId,
        outcome: Result<Option<Answer<S::Reply>>, Refusal>,
        run: &mut Run<'_, S::Reply>,
    ) {
        let (own, superseded) = self.requests.take_applied(entry);
        for proposed in superseded {
            run.refuse(Some(proposed.waiter), Refusal::Superseded { by: entry });
        }
        let Some(proposed) = own else { return };
        match outcome {
            Ok(Some(answer)) => run.reply(Some(proposed.waiter), Outcome::Ok(answer)),
            Ok(None) => unreachable!("nobody proposes empty entries"),
            Err(refusal) => run.refuse(Some(proposed.waiter), refusal),
        }
    }

    pub(super) fn changed_answer(&self) -> Answer<S::Reply> {
        Answer::Changed(self.region.clone())
    }
}
