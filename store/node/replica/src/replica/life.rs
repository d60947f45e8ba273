//! A peer's lifecycle: its states, the operations allowed in each, and the single function that
//! changes the state.
//!
//! The table shows the next state for each event. An empty cell means that the event has no effect
//! or cannot occur:
//!
//! | state | its record is durable | snapshot accepted | merge target stops it | removed | other |
//! | --- | --- | --- | --- | --- | --- |
//! | `Creating(Bootstrap)` | `Active` | `Installing` | | `Removing` | |
//! | `Creating(Message)` | `Uninitialized` | `Installing` | | `Removing` | |
//! | `Creating(Split)` | `AwaitingSplit` | | | | |
//! | `AwaitingSplit` | | | | | parent applies the split: `Initializing` |
//! | `Initializing` | | | | | the run is written: `Active` |
//! | `Uninitialized` | | `Installing` | `Stopped` | `Removing` | |
//! | `Active` | | `Installing` | `Stopped` | `Removing`, or `PendingRemoval` if others depend on its log | |
//! | `Installing` | | | | | data replaced: `Active` |
//! | `Stopped` | | | | | target aborts: `Active` or `Uninitialized`; target has taken over: destroyed |
//! | `PendingRemoval` | | | | | the entries that others depend on are applied: `Removing` |
//! | `Removing` | | | | | its log is not needed: destroyed |
//!
//! Damage moves any state to `Damaged`. A damaged peer stops participating, but operations in
//! progress continue ([`DamagedPhase`]), and it is removed like any other peer.

use super::{Install, InstallStage, Replica};
use crate::machine::StateMachine;
use crate::merge::MergePhase;
use crate::region::RegionState;

/// A peer's lifecycle state.
#[derive(Debug)]
pub(crate) enum LifecycleState {
    /// The birth record is not durable yet, so no message may reveal this peer.
    Creating(Origin),
    /// The peer is inactive until its local parent applies the split that created it.
    AwaitingSplit,
    /// The local parent applies the split in this run. The peer applies nothing until that batch is
    /// written.
    Initializing,
    /// The peer is waiting for its first snapshot.
    Uninitialized,
    /// In service.
    Active,
    /// A snapshot is replacing the peer's data. Nothing is applied meanwhile.
    Installing(Box<Install>),
    /// The peer is a merge source that has stopped.
    Stopped(StopReason),
    /// The peer was removed, but must first apply the entries that other local groups depend on.
    PendingRemoval,
    /// The peer is destroyed as soon as its log is not needed.
    Removing(FlushWait),
    /// The peer does not participate and waits to be replaced.
    Damaged(DamagedPhase),
}

/// The cause of a peer's creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The bootstrap of its group, with a first state.
    Bootstrap,
    /// A message from another peer.
    Message,
    /// A split that the local parent is about to apply.
    Split,
}

/// The reason a merge source has stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StopReason {
    /// The source has applied its whole log, and the target takes over the data.
    Applied,
    /// The source stopped at its current position and is destroyed when the target installs its
    /// snapshot. It resumes if the snapshot is not installed.
    ForSnapshot,
}

/// The time that a removed peer has waited for its log to become unnecessary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FlushWait {
    /// Ticks waited so far.
    pub(super) ticks: u32,
}

/// The operation in progress on a damaged peer.
#[derive(Debug)]
pub(crate) enum DamagedPhase {
    /// The birth record is not durable yet.
    Creating(Origin),
    /// The peer is waiting to be removed.
    Waiting,
    /// The shell is still replacing the peer's data.
    Installing(Box<Install>),
    /// The peer is a stopped merge source and is destroyed when its target finishes.
    Stopped(StopReason),
    /// The peer is destroyed as soon as its log is not needed.
    Removing(FlushWait),
}

impl LifecycleState {
    /// Returns the state of a peer found at restart, given its region's state, if any.
    pub(super) fn recovered(region: Option<&RegionState>, awaits_split: bool) -> LifecycleState {
        match region.map(|region| &region.merges.phase) {
            // The merge target has absorbed the region, and the merge is flushed.
            Some(MergePhase::Merged { .. }) => LifecycleState::Removing(FlushWait::default()),
            _ if awaits_split => LifecycleState::AwaitingSplit,
            Some(MergePhase::Apart | MergePhase::Frozen(_)) => LifecycleState::Active,
            None => LifecycleState::Uninitialized,
        }
    }

    /// Returns whether the peer participates in Raft: it handles ticks, messages and log progress.
    pub(crate) fn participates_in_raft(&self) -> bool {
        match self {
            LifecycleState::Creating(Origin::Bootstrap | Origin::Message)
            | LifecycleState::Initializing
            | LifecycleState::Uninitialized
            | LifecycleState::Active
            | LifecycleState::Installing(_)
            | LifecycleState::PendingRemoval => true,
            LifecycleState::Creating(Origin::Split)
            | LifecycleState::AwaitingSplit
            | LifecycleState::Stopped(_)
            | LifecycleState::Removing(_)
            | LifecycleState::Damaged(_) => false,
        }
    }

    /// Returns whether the peer's data may be used for requests and leases.
    pub(crate) fn may_serve(&self) -> bool {
        self.participates_in_raft() && !matches!(self, LifecycleState::Installing(_))
    }

    /// Returns whether committed entries may be applied.
    pub(crate) fn may_apply(&self) -> bool {
        self.may_serve() && !matches!(self, LifecycleState::Initializing)
    }

    /// Returns whether the peer may hibernate.
    pub(crate) fn may_hibernate(&self) -> bool {
        matches!(self, LifecycleState::Active)
    }

    /// Returns whether the peer receives messages from other peers. A damaged peer does, so that it
    /// learns of its removal.
    pub(crate) fn receives_messages(&self) -> bool {
        match self {
            LifecycleState::Creating(Origin::Bootstrap | Origin::Message)
            | LifecycleState::Initializing
            | LifecycleState::Uninitialized
            | LifecycleState::Active
            | LifecycleState::Installing(_)
            | LifecycleState::Damaged(
                DamagedPhase::Creating(_) | DamagedPhase::Waiting | DamagedPhase::Installing(_),
            ) => true,
            LifecycleState::Creating(Origin::Split)
            | LifecycleState::AwaitingSplit
            | LifecycleState::Stopped(_)
            | LifecycleState::PendingRemoval
            | LifecycleState::Removing(_)
            | LifecycleState::Damaged(DamagedPhase::Stopped(_) | DamagedPhase::Removing(_)) => {
                false
            }
        }
    }

    /// Returns whether the peer can stop at its current position for a snapshot of the region that
    /// absorbed it.
    pub(crate) fn may_stop(&self) -> bool {
        match self {
            LifecycleState::Uninitialized
            | LifecycleState::Active
            | LifecycleState::Stopped(_)
            | LifecycleState::Damaged(DamagedPhase::Waiting | DamagedPhase::Stopped(_)) => true,
            LifecycleState::Creating(_)
            | LifecycleState::AwaitingSplit
            | LifecycleState::Initializing
            | LifecycleState::Installing(_)
            | LifecycleState::PendingRemoval
            | LifecycleState::Removing(_)
            | LifecycleState::Damaged(
                DamagedPhase::Creating(_) | DamagedPhase::Installing(_) | DamagedPhase::Removing(_),
            ) => false,
        }
    }

    /// Returns whether the peer's birth record is durable.
    pub(crate) fn is_birth_durable(&self) -> bool {
        match self {
            LifecycleState::Creating(_) | LifecycleState::Damaged(DamagedPhase::Creating(_)) => {
                false
            }
            LifecycleState::Installing(install)
            | LifecycleState::Damaged(DamagedPhase::Installing(install)) => {
                install.stage != InstallStage::Creating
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
            ) => true,
        }
    }

    /// Returns whether the local parent has yet to apply the split that created this peer.
    pub(crate) fn awaits_split(&self) -> bool {
        matches!(
            self,
            LifecycleState::Creating(Origin::Split) | LifecycleState::AwaitingSplit
        )
    }

    pub(crate) fn is_damaged(&self) -> bool {
        matches!(self, LifecycleState::Damaged(_))
    }

    /// Returns whether the peer is destroyed as soon as its log is not needed.
    pub(crate) fn is_removing(&self) -> bool {
        matches!(
            self,
            LifecycleState::Removing(_) | LifecycleState::Damaged(DamagedPhase::Removing(_))
        )
    }

    /// Returns the snapshot installation in progress, if any.
    pub(crate) fn install(&self) -> Option<&Install> {
        match self {
            LifecycleState::Installing(install)
            | LifecycleState::Damaged(DamagedPhase::Installing(install)) => Some(install),
            _ => None,
        }
    }

    pub(super) fn install_mut(&mut self) -> Option<&mut Install> {
        match self {
            LifecycleState::Installing(install)
            | LifecycleState::Damaged(DamagedPhase::Installing(install)) => Some(install),
            _ => None,
        }
    }

    /// Returns the reason the peer has stopped, if it is a stopped merge source.
    pub(crate) fn stop_reason(&self) -> Option<StopReason> {
        match self {
            LifecycleState::Stopped(stop)
            | LifecycleState::Damaged(DamagedPhase::Stopped(stop)) => Some(*stop),
            _ => None,
        }
    }

    /// Returns whether the transition to `next` is allowed. Mirrors the table in the module
    /// documentation.
    fn may_become(&self, next: &LifecycleState) -> bool {
        if let LifecycleState::Damaged(DamagedPhase::Waiting) = next {
            return !matches!(
                self,
                LifecycleState::Damaged(DamagedPhase::Waiting | DamagedPhase::Removing(_))
            );
        }
        match self {
            LifecycleState::Creating(Origin::Bootstrap) => {
                matches!(
                    next,
                    LifecycleState::Active
                        | LifecycleState::Installing(_)
                        | LifecycleState::Removing(_)
                )
            }
            LifecycleState::Creating(Origin::Message) => {
                matches!(
                    next,
                    LifecycleState::Uninitialized
                        | LifecycleState::Installing(_)
                        | LifecycleState::Removing(_)
                )
            }
            LifecycleState::Creating(Origin::Split) => {
                matches!(next, LifecycleState::AwaitingSplit)
            }
            LifecycleState::AwaitingSplit => matches!(next, LifecycleState::Initializing),
            LifecycleState::Initializing | LifecycleState::Installing(_) => {
                matches!(next, LifecycleState::Active)
            }
            LifecycleState::Uninitialized => {
                matches!(
                    next,
                    LifecycleState::Installing(_)
                        | LifecycleState::Stopped(_)
                        | LifecycleState::Removing(_)
                )
            }
            LifecycleState::Active => matches!(
                next,
                LifecycleState::Installing(_)
                    | LifecycleState::Stopped(_)
                    | LifecycleState::PendingRemoval
                    | LifecycleState::Removing(_)
            ),
            LifecycleState::Stopped(_) => {
                matches!(next, LifecycleState::Active | LifecycleState::Uninitialized)
            }
            LifecycleState::PendingRemoval => matches!(next, LifecycleState::Removing(_)),
            LifecycleState::Removing(_) => false,
            LifecycleState::Damaged(DamagedPhase::Waiting) => {
                matches!(next, LifecycleState::Damaged(_))
            }
            LifecycleState::Damaged(DamagedPhase::Creating(_)) => {
                matches!(next, LifecycleState::Damaged(DamagedPhase::Removing(_)))
            }
            LifecycleState::Damaged(
                DamagedPhase::Installing(_) | DamagedPhase::Stopped(_) | DamagedPhase::Removing(_),
            ) => false,
        }
    }
}

impl<S: StateMachine> Replica<S> {
    /// Returns the peer's lifecycle state.
    pub(crate) fn lifecycle(&self) -> &LifecycleState {
        &self.lifecycle
    }

    /// Moves to `next` and returns the previous state. Every transition goes through this function.
    pub(super) fn transition_to(&mut self, next: LifecycleState) -> LifecycleState {
        assert!(
            self.lifecycle.may_become(&next),
            "group {}: a peer that is {:?} never becomes {next:?}",
            self.group,
            self.lifecycle
        );
        std::mem::replace(&mut self.lifecycle, next)
    }

    /// Marks the peer as damaged, preserving any operation in progress.
    pub(super) fn become_damaged(&mut self) {
        let goes_on = match self.transition_to(LifecycleState::Damaged(DamagedPhase::Waiting)) {
            LifecycleState::Creating(origin) => DamagedPhase::Creating(origin),
            // An installation that the shell could not start is not retried.
            LifecycleState::Installing(install) if install.stage != InstallStage::Refused => {
                DamagedPhase::Installing(install)
            }
            LifecycleState::Stopped(stop) => DamagedPhase::Stopped(stop),
            // A damaged peer will never apply the entries that other groups depend on.
            LifecycleState::PendingRemoval => DamagedPhase::Removing(FlushWait::default()),
            LifecycleState::Removing(wait) => DamagedPhase::Removing(wait),
            LifecycleState::AwaitingSplit
            | LifecycleState::Initializing
            | LifecycleState::Uninitialized
            | LifecycleState::Active
            | LifecycleState::Installing(_)
            | LifecycleState::Damaged(_) => return,
        };
        self.transition_to(LifecycleState::Damaged(goes_on));
    }

    /// Stops this merge source for its target.
    pub(super) fn become_stopped(&mut self, stop: StopReason) {
        self.transition_to(match self.lifecycle {
            LifecycleState::Damaged(_) => LifecycleState::Damaged(DamagedPhase::Stopped(stop)),
            _ => LifecycleState::Stopped(stop),
        });
    }

    /// Resumes a merge source whose target does not need it to stay stopped.
    pub(super) fn become_resumed(&mut self) {
        self.transition_to(match self.lifecycle {
            LifecycleState::Damaged(_) => LifecycleState::Damaged(DamagedPhase::Waiting),
            _ if self.state.is_none() => LifecycleState::Uninitialized,
            _ => LifecycleState::Active,
        });
    }

    /// Starts removing the peer. Has no effect in states that do not allow it, because the removal
    /// is requested again later.
    pub(super) fn become_removed(&mut self) {
        let next = match &self.lifecycle {
            LifecycleState::Creating(Origin::Bootstrap | Origin::Message)
            | LifecycleState::Uninitialized
            | LifecycleState::Active => {
                if self.is_below_split_floor() {
                    LifecycleState::PendingRemoval
                } else {
                    LifecycleState::Removing(FlushWait::default())
                }
            }
            LifecycleState::Damaged(DamagedPhase::Creating(_) | DamagedPhase::Waiting) => {
                LifecycleState::Damaged(DamagedPhase::Removing(FlushWait::default()))
            }
            // The keys belong to the parent until the split is applied.
            LifecycleState::Creating(Origin::Split)
            | LifecycleState::AwaitingSplit
            | LifecycleState::Initializing => return,
            LifecycleState::Installing(_)
            | LifecycleState::Damaged(DamagedPhase::Installing(_)) => return,
            LifecycleState::Stopped(_) | LifecycleState::Damaged(DamagedPhase::Stopped(_)) => {
                return;
            }
            LifecycleState::PendingRemoval
            | LifecycleState::Removing(_)
            | LifecycleState::Damaged(DamagedPhase::Removing(_)) => return,
        };
        self.transition_to(next);
    }

    /// Panics in debug builds if the lifecycle state is inconsistent with the presence of a region.
    pub(crate) fn check_lifecycle(&self) {
        let has_region = match &self.lifecycle {
            LifecycleState::Creating(Origin::Bootstrap | Origin::Split)
            | LifecycleState::AwaitingSplit
            | LifecycleState::Initializing
            | LifecycleState::Active
            | LifecycleState::PendingRemoval => Some(true),
            LifecycleState::Creating(Origin::Message) | LifecycleState::Uninitialized => {
                Some(false)
            }
            LifecycleState::Installing(_)
            | LifecycleState::Stopped(_)
            | LifecycleState::Removing(_)
            | LifecycleState::Damaged(_) => None,
        };
        debug_assert!(
            has_region.is_none_or(|it| it == self.state.is_some()),
            "group {}: a peer that is {:?} and has the region {:?}",
            self.group,
            self.lifecycle,
            self.state
        );
    }
}

#[cfg(test)]
mod tests;
