//! One replica's part in a split: proposing, preparing and applying it as the parent, and waiting
//! for the local parent as a child. `shard/splitting.rs` connects parents with children and
//! explains the protocol.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tinykv_lsm::OriginId;
use tinykv_mutants::{Mutant, planted};
use tinykv_raft::{EntryId, GroupId, Initial, LogIndex};

use super::Replica;
use super::applying::Progress;
use super::life::LifecycleState;
use super::lifecycle::initial_raft_state;
use crate::command::AdminCommand;
use crate::effects::RegionChange;
use crate::event::{BirthParams, PeerBody};
use crate::machine::{ReadError, Reshape, StateMachine};
use crate::outcome::{Answer, BusyReason, Refusal};
use crate::record::SplitPoint;
use crate::region::{FIRST_ENTRY, Region, RegionEpoch, RegionState, StoreId};
use crate::run::{Run, busy};
use crate::split::{SplitIds, split_into_parts};

/// A split that this leader proposed and has not applied. The lease is not renewed meanwhile.
#[derive(Clone, Copy, Debug)]
pub(super) struct ProposedSplit {
    entry: EntryId,
    /// The lease's expiry time when the split was proposed.
    lease_until: Option<Duration>,
}

/// A committed, valid split that is waiting for its children to be created.
#[derive(Debug)]
pub(super) struct PendingSplit {
    entry: EntryId,
    /// The parent region after the split.
    left: Region,
    children: Vec<Arc<RegionState>>,
    /// Whether all birth records are durable and the children are ready.
    is_ready: bool,
}

impl PendingSplit {
    /// Returns the pairs that the state machine writes with the first state of one part.
    fn pairs<S: StateMachine>(&self, parent: &RegionState, part: &Region) -> Vec<(Bytes, Bytes)> {
        let children = self.children.iter().map(|it| &it.region);
        let after: Vec<&Region> = std::iter::once(&self.left).chain(children).collect();
        let reshape = Reshape {
            entry: self.entry,
            before: &[parent],
            after: &after,
        };
        S::on_reshape(&reshape, part)
    }
}

impl<S: StateMachine> Replica<S> {
    pub(super) fn propose_split(
        &mut self,
        epoch: RegionEpoch,
        keys: Vec<Bytes>,
        ids: Vec<SplitIds>,
        run: &Run<'_, S::Reply>,
    ) -> Result<EntryId, Refusal> {
        self.admit_split_or_merge(epoch, run)?;
        split_into_parts(&self.region, &keys, &ids).map_err(Refusal::Split)?;
        let entry = self.propose_command(epoch, &AdminCommand::Split { keys, ids }, run)?;
        self.proposed_split = Some(ProposedSplit {
            entry,
            lease_until: self.published.as_ref().map(|cell| cell.valid_until),
        });
        Ok(entry)
    }

    /// Checks the preconditions for proposing a split or any step of a merge.
    pub(super) fn admit_split_or_merge(
        &self,
        epoch: RegionEpoch,
        run: &Run<'_, S::Reply>,
    ) -> Result<(), Refusal> {
        if self.transfer.is_some() {
            return Err(busy(run.config, BusyReason::Transferring));
        }
        if epoch != self.region.epoch {
            return Err(self.epoch_not_match());
        }
        if self.raft.is_membership_pending() || self.region.is_joint() {
            return Err(busy(run.config, BusyReason::MembershipPending));
        }
        if self.proposed_split.is_some() || self.splitting.is_some() {
            return Err(busy(run.config, BusyReason::Splitting));
        }
        Ok(())
    }

    /// Returns the cap on the lease's expiry while a split is proposed but not applied. The cap is
    /// safe because each child's vote hold starts at its creation, which follows the proposal.
    pub(super) fn lease_limit(&mut self) -> Option<Option<Duration>> {
        let split = self.proposed_split?;
        if planted(Mutant::ParentLeaseKeptInSplit) {
            return None;
        }
        let is_over =
            self.applied.index >= split.entry.index || self.raft.term() != split.entry.term;
        if is_over {
            self.proposed_split = None;
            return None;
        }
        Some(split.lease_until)
    }

    pub(super) fn epoch_not_match(&self) -> Refusal {
        Refusal::EpochNotMatch {
            regions: vec![self.region.clone()],
        }
    }

    /// Applies a committed split: rejects it, parks it until the children are created, or executes
    /// it.
    pub(super) fn apply_split(
        &mut self,
        entry: EntryId,
        epoch: RegionEpoch,
        keys: &[Bytes],
        ids: &[SplitIds],
        run: &mut Run<'_, S::Reply>,
    ) -> Result<Progress<S::Reply>, ReadError> {
        if let Some(splitting) = self
            .splitting
            .take_if(|it| it.entry == entry && it.is_ready)
        {
            let answer = self.become_left_part(splitting, run);
            return Ok(Progress::Done(Ok(Some(answer))));
        }
        let Some(state) = &self.state else {
            return Err(ReadError("a split before the first state".to_owned()));
        };
        if epoch != self.region.epoch {
            return Ok(Progress::Done(Err(self.epoch_not_match())));
        }
        if self.region.is_joint() {
            let refusal = busy(run.config, BusyReason::MembershipPending);
            return Ok(Progress::Done(Err(refusal)));
        }
        let (left, children) = match split_into_parts(&self.region, keys, ids) {
            Ok(parts) => parts,
            Err(refusal) => return Ok(Progress::Done(Err(Refusal::Split(refusal)))),
        };
        let child = |region| {
            Arc::new(RegionState {
                region,
                ..state.as_ref().clone()
            })
        };
        self.splitting = Some(PendingSplit {
            entry,
            left,
            children: children.into_iter().map(child).collect(),
            is_ready: false,
        });
        Ok(Progress::Parked)
    }

    fn become_left_part(
        &mut self,
        splitting: PendingSplit,
        run: &mut Run<'_, S::Reply>,
    ) -> Answer<S::Reply> {
        let state = self.state.as_ref().expect("a split is applied to a state");
        for (key, value) in splitting.pairs::<S>(state, &splitting.left) {
            run.effects.apply.put(key, value);
        }
        let state = RegionState {
            region: splitting.left,
            ..state.as_ref().clone()
        };
        // Revoke the lease on the right part before any effect of this run can reveal the split.
        self.revoke_lease(run);

        self.change_state(state, run);
        let children = splitting.children.iter();
        let children = children.map(|state| Arc::new(state.region.clone()));
        Answer::Split(
            std::iter::once(self.region.clone())
                .chain(children)
                .collect(),
        )
    }

    /// Returns whether apply is blocked on a split whose children are not all ready.
    pub(super) fn awaits_children(&self) -> bool {
        self.splitting.as_ref().is_some_and(|it| !it.is_ready)
    }

    /// Returns the split that apply is blocked on, with the children that it creates.
    pub(crate) fn split_prepared(&self) -> Option<(SplitPoint, Vec<Arc<RegionState>>)> {
        let splitting = self.splitting.as_ref().filter(|it| !it.is_ready)?;
        if !self.lifecycle.may_apply() {
            return None;
        }
        let point = SplitPoint {
            group: self.group,
            peer: self.peer.id,
            index: splitting.entry.index,
        };
        Some((point, splitting.children.clone()))
    }

    /// Returns the pairs to write with a child's first state. They are not written with the parent's, because
    /// a replayed split must leave a destroyed or newer child untouched.
    pub(crate) fn first_pairs_of(&self, child: &Region) -> Vec<(Bytes, Bytes)> {
        let split = self.splitting.as_ref().zip(self.state.as_ref());
        let (splitting, state) = split.expect("children are activated by a prepared split");
        splitting.pairs::<S>(state, child)
    }

    /// Records that other local groups depend on this replica applying up to `index`. Until it has,
    /// it accepts no snapshot and is not removed.
    pub(crate) fn raise_split_floor(&mut self, index: LogIndex) {
        self.split_floor = self.split_floor.max(index);
    }

    /// Returns whether the replica has yet to apply `index`. A damaged replica may still do so
    /// after a restart that finds it intact.
    pub(crate) fn lags_behind(&self, index: LogIndex) -> bool {
        self.applied.index < index
    }

    /// Returns whether the replica has yet to apply `index` and can do so without a restart.
    pub(crate) fn has_yet_to_apply(&self, index: LogIndex) -> bool {
        !self.lifecycle.is_damaged() && self.lags_behind(index)
    }

    pub(crate) fn is_below_split_floor(&self) -> bool {
        self.applied.index < self.split_floor
    }

    /// Lets the split be applied in this run, because all children are ready.
    pub(crate) fn proceed_with_split(&mut self) {
        if let Some(splitting) = &mut self.splitting {
            splitting.is_ready = true;
        }
    }

    /// Returns whether this replica's splits are flushed: the one that created it and those in
    /// which it is the parent. It accepts no snapshot until then, because a logged installation is
    /// redone after a crash. The parent's replay from before the split would overwrite a child's
    /// snapshot, and a parent's snapshot would skip its children's initial data.
    pub(super) fn is_split_flushed(&self) -> bool {
        let birth = match self.parent {
            Some(_) => FIRST_ENTRY.index,
            None => LogIndex(0),
        };
        self.log.flushed >= self.split_floor.max(birth)
    }

    /// Returns whether all applied entries that the children depend on are flushed.
    pub(crate) fn may_be_destroyed(&self) -> bool {
        self.log.flushed >= self.split_floor.min(self.applied.index)
    }

    /// Creates a child whose local parent is about to apply the split. Its birth record is logged
    /// in this run, and it stays inactive until [`Replica::activate_child`].
    pub(crate) fn create_by_split(
        birth: BirthParams,
        parent: SplitPoint,
        machine: S,
        run: &mut Run<'_, S::Reply>,
    ) -> Replica<S> {
        let initial = Initial {
            birth: tinykv_raft::Birth::Split,
            ..initial_raft_state(&birth.state, run.now)
        };
        Replica::create(birth, Some(parent), initial, machine, run)
    }

    pub(crate) fn parent(&self) -> Option<SplitPoint> {
        self.parent
    }

    /// Activates the child in the run in which its parent applies the split. The child's first
    /// state goes into the same batch. It applies nothing in this run, because the batch is not
    /// visible yet. `leader` is the store of the parent's leader.
    pub(crate) fn activate_child(&mut self, leader: Option<StoreId>, run: &mut Run<'_, S::Reply>) {
        self.transition_to(LifecycleState::Initializing);
        self.is_state_dirty = true;
        run.effects.apply.put(
            S::state_key(self.group),
            self.state.as_ref().expect("a child has a state").encode(),
        );
        self.is_state_dirty = false;
        run.effects
            .apply
            .applied(OriginId(self.group.0), self.applied.index.0);
        self.restore(run);
        run.announce(RegionChange::Region {
            peer: self.peer.id,
            state: self.state.clone().expect("a child has a state"),
        });
        self.announce_leader(run);

        // The child beside the parent's leader campaigns at once. The others are usually created later and
        // miss its request, so each notifies it once created. Writes would otherwise wait for its next tick.
        self.campaigns_first = leader == Some(self.peer.store);
        self.retry_early_campaign(run);
        if let Some(first) = self.other_peers().find(|it| Some(it.store) == leader) {
            let probe = self.envelope(first, PeerBody::Probe);
            run.effects.messages.push(probe);
        }
    }

    /// Lets the child apply entries, once the batch that activated it is written.
    pub(crate) fn enable_apply(&mut self) {
        if matches!(self.lifecycle, LifecycleState::Initializing) {
            self.transition_to(LifecycleState::Active);
        }
    }

    /// Repeats the child's early campaign until there is a leader, because its other peers are
    /// created slightly later.
    pub(super) fn retry_early_campaign(&mut self, run: &Run<'_, S::Reply>) {
        if !self.campaigns_first {
            return;
        }
        let is_over = self.raft.leader().is_some() || self.leaderless_ticks > CAMPAIGN_FIRST_TICKS;
        if is_over {
            self.campaigns_first = false;
        } else {
            self.raft.campaign_first(run.now);
        }
    }

    /// Marks the child as damaged, because its parent will never apply the split.
    pub(crate) fn fail_waiting_child(&mut self, parent: GroupId, run: &mut Run<'_, S::Reply>) {
        let error = format!("its parent here, group {parent}, cannot apply the split any more");
        self.on_damage(ReadError(error), run);
    }
}

/// Ticks for which the child on the store of the parent's leader campaigns early. Afterwards it is
/// an ordinary voter.
const CAMPAIGN_FIRST_TICKS: u32 = 20;
