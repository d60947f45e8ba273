//! The merge protocol, and the interaction of sources and targets on one store.
//!
//! A *source* is merged into its neighbour, the *target*. Both have peers on the same stores, and
//! all their peers are voters. Two logs are involved, so one of them must decide the outcome.
//!
//! # The target's log decides
//!
//! 1. *Freeze*, in the source's log ([`AdminCommand::PrepareMerge`](crate::AdminCommand)). The
//!    entry names the target at one epoch `e`. From the proposal onwards, the source's leader
//!    serves no reads and accepts no proposals. Once the freeze is applied, every peer rejects all
//!    later entries except the one that ends it.
//! 2. *Replicate to all peers.* The source's leader waits until all its peers, not just a majority,
//!    have persisted the freeze. No peer therefore ever needs an entry from a destroyed source, and
//!    the target's log need not carry any. The cost is that no merge can happen while a peer is
//!    down. After [`ShardConfig::merge_timeout_ticks`](crate::ShardConfig), the source asks its
//!    target to decline.
//! 3. *Commit*, in the target's log ([`AdminCommand::CommitMerge`](crate::AdminCommand)). The entry
//!    is valid only if the target's whole epoch at that index is `e`.
//! 4. *Roll back*, in the source's log ([`AdminCommand::RollbackMerge`](crate::AdminCommand)). The
//!    entry is proposed only after seeing a target state that has left `e` and does not list the
//!    source as absorbed.
//!
//! Epochs only increase, so a target leaves `e` exactly once, through one entry of its log. That
//! entry is either this commit or another change (a split, a membership change, its own freeze, a
//! [`AdminCommand::DeclineMerge`](crate::AdminCommand)), after which no commit that names `e` can
//! ever be valid. From the commit onwards, the target's state lists the source
//! ([`MergeState::absorbed`](crate::MergeState)). The list survives restarts and is passed on to snapshots
//! and to any region that absorbs the target. *Any* applied state of the target beyond `e`
//! therefore determines the outcome, however that state was reached ([`MergeStatus`]).
//!
//! An absorbed source is never unfrozen, and an unfrozen source can never be absorbed under that
//! freeze. The list has a maximum length. If the target may have forgotten a merge, it does not
//! answer, and the source keeps waiting.
//!
//! # Applying the merge on each store
//!
//! A target that reaches a valid commit pauses until the source's local peer has applied its log up
//! to the freeze and stopped ([`LocalBody::StopSource`]). The commit proves that the freeze is
//! committed. One batch then holds the target's new state, its applied index and the source's final
//! state ([`MergePhase::Merged`](crate::MergePhase)). The source may be on another shard. The two
//! exchange ordered messages through [`Effects::local`](crate::Effects), each sent after the
//! sender's applied state is written, so neither shard blocks.
//!
//! # Crash recovery
//!
//! Let `i` be the commit's index and `f` the target's flushed index. After a crash, the engine
//! holds a prefix of the applied writes of all groups together.
//!
//! * *`f < i`.* The engine has nothing of the merge. The source exists and is frozen, or will be
//!   once it has replayed its log. That log is complete, because the source's tombstone is logged
//!   only once `f >= i` and a log is compacted only up to its flushed index. The target reaches `i`
//!   again and waits again. No read or write is served in between, because any leader of the source
//!   has the freeze in its log before its own first entry.
//! * *`f >= i`.* The engine records the source as merged. The source's peer is destroyed, and its
//!   data stays.
//!
//! Until `f >= i`, the target accepts no snapshot and is not destroyed, because its log is needed
//! to replay the merge. Splits have the same rule (`shard/splitting.rs`).
//!
//! # Snapshots
//!
//! A lagging target may receive a snapshot of the merged region while the source's local peer,
//! which also lags, holds some of the keys. The snapshot's state lists the source as absorbed, so
//! the source stops at its current position ([`LocalBody::StopForSnapshot`]). One log batch holds
//! the target's `Installing` record and the source's tombstone (M6). If the source were destroyed
//! first, the target might still reach the commit through its log and not find it. If the snapshot
//! is not installed, the source resumes.
//!
//! # Removal and failure
//!
//! * A source that is asked to leave first queries its target, which may still need it. The request
//!   comes from placement or from its group's tombstones: a message to a peer that a merge
//!   destroyed is answered with the target and the target's first key
//!   ([`MergeMessage::Merged`](crate::MergeMessage)).
//! * If the target has no local peer, the source leaves, unless a region older than the target
//!   still holds that first key. The target may be a child of that region that is not yet split off
//!   locally, and would reach the commit through its log.
//! * If the target has declined, the source leaves if its log ends with that freeze. A merge that
//!   needs this peer would have put a later freeze in its log, as in every peer's. A peer that is
//!   created after that starts from a snapshot.
//! * A source leaves without a query if its own group reports its removal, by a dismissal or by a
//!   message to a newer peer on this store. A frozen region rejects membership changes, and a
//!   merged one has no further changes. Every freeze that included this peer was therefore rolled
//!   back, even one that the peer still sees, and a commit for a later freeze does not name this
//!   peer.
//! * A target whose source is missing or damaged is marked as damaged and replaced. The source of a
//!   damaged or removed target is left for placement to find.
//! * Leadership may change on either side at any time, because the region states hold all
//!   information about a merge.
//!
//! # Limitations
//!
//! If none of a frozen source's stores has a peer of the target, the source never learns the
//! outcome and keeps waiting. This requires the source to be leaderless for as long as it takes to
//! move the target off all its stores.

use std::sync::Arc;

use tinykv_raft::{GroupId, LogIndex};

use super::Shard;
use crate::effects::DropReason;
use crate::event::{
    LocalBody, LocalMessage, MergeMessage, PeerBody, PeerMessage, ReceivedSnapshot, SourceStopped,
};
use crate::machine::StateMachine;
use crate::merge::MergeStatus;
use crate::record::TombstoneRecord;
use crate::region::RegionEpoch;
use crate::replica::StoppedSources;
use crate::run::Run;
use crate::tombstone::Tombstone;

impl<S: StateMachine> Shard<S> {
    /// Handles a message from another group on this store, possibly on another shard.
    pub(super) fn on_local(&mut self, message: LocalMessage, run: &mut Run<'_, S::Reply>) {
        if self.is_shut_down {
            return;
        }
        let LocalMessage { from, to, body } = message;
        match body {
            LocalBody::DestroySource { recorded } => {
                return self.on_destroy_source(to, recorded, run);
            }
            body if !self.replicas.contains(to) => {
                return self.reply_for_absent_group(from, to, body, run);
            }
            _ => {}
        }
        let range_owners = Arc::clone(&self.range_owners);
        let Some(replica) = self.touch(to) else {
            return;
        };
        match body {
            LocalBody::MergeRequest {
                target,
                epoch,
                request,
            } => replica.on_merge_request(from, target, epoch, request, run),
            LocalBody::MergeStatus {
                target,
                epoch,
                status,
            } => {
                let may_be_needed = status == MergeStatus::NotHere
                    && replica.may_target_still_appear(&range_owners);
                if !may_be_needed {
                    replica.on_merge_status(target, epoch, status, run);
                }
            }
            LocalBody::StopSource { peer, prepared } => {
                replica.on_stop_source(from, peer, prepared)
            }
            LocalBody::StopForSnapshot => replica.on_stop_for_snapshot(from, run),
            LocalBody::SourceStopped(answer) => {
                replica.on_source_stopped(from, answer, run);
                if let Some((received, stopped)) = replica.take_pending_snapshot() {
                    self.accept_snapshot(to, received, stopped, run);
                }
            }
            LocalBody::Resume => replica.resume(),
            LocalBody::TargetGone => replica.on_target_gone(run),
            LocalBody::DestroySource { .. } => {}
        }
    }

    /// Answers a local message on behalf of a group that has no peer here.
    fn reply_for_absent_group(
        &mut self,
        asker: GroupId,
        absent: GroupId,
        body: LocalBody,
        run: &mut Run<'_, S::Reply>,
    ) {
        let answer = match body {
            LocalBody::MergeRequest { target, epoch, .. } => LocalBody::MergeStatus {
                target,
                epoch,
                status: MergeStatus::NotHere,
            },
            LocalBody::StopSource { .. } | LocalBody::StopForSnapshot => {
                LocalBody::SourceStopped(SourceStopped::Never("it has no peer on this store"))
            }
            LocalBody::SourceStopped(_) => LocalBody::TargetGone,
            LocalBody::MergeStatus { .. }
            | LocalBody::Resume
            | LocalBody::TargetGone
            | LocalBody::DestroySource { .. } => return,
        };
        let tombstone = self.tombstones.get(&absent);
        let merge_target = tombstone.and_then(|tombstone| tombstone.record.merged_into.as_ref());
        let merge_target = merge_target.map(|merge_target| merge_target.group);
        let message = match (merge_target, body) {
            // Forward the request to the absorbing region, which answers or forwards it again.
            (Some(merge_target), body @ LocalBody::MergeRequest { .. }) => LocalMessage {
                from: asker,
                to: merge_target,
                body,
            },
            _ => LocalMessage {
                from: absent,
                to: asker,
                body: answer,
            },
        };
        run.effects.local.push(message);
    }

    /// Answers a message for a peer that a merge destroyed by naming the merge target.
    pub(super) fn reply_merged(&self, message: &PeerMessage, run: &mut Run<'_, S::Reply>) {
        let tombstone = self.tombstones.get(&message.group);
        let is_it = |record: &&TombstoneRecord| record.peer.id == message.to.id;
        let record = tombstone.map(|tombstone| &tombstone.record).filter(is_it);
        let told = record.and_then(|it| Some((it.peer, it.merged_into.clone()?)));
        let Some((peer, into)) = told else {
            return;
        };
        run.effects.messages.push(PeerMessage {
            group: message.group,
            from: peer,
            to: message.from,
            epoch: RegionEpoch::default(),
            keep_after: LogIndex(0),
            range: None,
            body: PeerBody::Merge(MergeMessage::Merged { into }),
        });
    }

    /// Destroys a source whose target has durably taken over its data.
    fn on_destroy_source(
        &mut self,
        group: GroupId,
        recorded: Option<Box<TombstoneRecord>>,
        run: &mut Run<'_, S::Reply>,
    ) {
        if !self
            .replicas
            .get(group)
            .is_some_and(|it| it.may_be_taken_over())
        {
            return;
        }
        self.touch(group);
        self.range_owners.release(group);
        let Some(record) = recorded else {
            return self.destroy(group, run);
        };
        if let Some(replica) = self.remove(group) {
            replica.destroy_without_logging(run);
            let mut tombstone = Tombstone::recording(*record);
            tombstone.on_recorded::<S>(group, run);
            self.insert_tombstone(group, tombstone);
        }
    }

    pub(super) fn on_snapshot_received(
        &mut self,
        received: ReceivedSnapshot,
        run: &mut Run<'_, S::Reply>,
    ) {
        let group = received.message.group;
        let range_owners = Arc::clone(&self.range_owners);
        let admitted = match self.resolve_recipient(&received.message, true, run) {
            Ok(replica) => {
                let absorbed = received.state.merges.absorbed.iter();
                let sources = range_owners.holders(absorbed.map(|it| it.group));
                if sources.is_empty() {
                    return self.accept_snapshot(group, received, Vec::new(), run);
                }
                let admitted = replica.admit_snapshot(run);
                if admitted.is_ok() {
                    return replica.await_sources(received, sources, run);
                }
                admitted
            }
            Err(reason) => Err(reason),
        };
        if let Err(reason) = admitted {
            run.effects.snapshot_discards.push(received.handle);
            run.drop_message(group, received.message.from.id, reason);
        }
    }

    /// Claims a snapshot's range and offers the snapshot to the replica. It is dropped if a group
    /// other than `sources` holds some of the keys.
    fn accept_snapshot(
        &mut self,
        group: GroupId,
        received: ReceivedSnapshot,
        sources: StoppedSources,
        run: &mut Run<'_, S::Reply>,
    ) {
        let range_owners = Arc::clone(&self.range_owners);
        let Some(replica) = self.touch(group) else {
            return;
        };
        match replica.claim_snapshot_range(&received.state.region, &sources, &range_owners) {
            Ok(()) => {
                replica.on_snapshot_received(received, sources, run);
                replica.reset_claim(&range_owners);
            }
            Err(other) => {
                replica.resume_sources(sources, run);
                run.effects.snapshot_discards.push(received.handle);
                let from = received.message.from.id;
                run.drop_message(group, from, DropReason::Overlap(other));
            }
        }
    }
}
