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
//! progress continue ([`Damage`]), and it is removed like any other peer.

use super::{Install, InstallStage, Replica};
use crate::machine::StateMachine;
use crate::merge::MergePhase;
use crate::region::RegionState;

/// A peer's lifecycle state.
#[derive(Debug)]
pub(crate) enum Life {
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
    Stopped(Stop),
    /// The peer was removed, but must first apply the entries that other local groups depend on.
    PendingRemoval,
    /// The peer is destroyed as soon as its log is not needed.
    Removing(FlushWait),
    /// The peer does not participate and waits to be replaced.
    Damaged(Damage),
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
pub(crate) enum Stop {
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
pub(crate) enum Damage {
    /// The birth record is not durable yet.
    Creating(Origin),
    /// The peer is waiting to be removed.
    Waiting,
    /// The shell is still replacing the peer's data.
    Installing(Box<Install>),
    /// The peer is a stopped merge source and is destroyed when its target finishes.
    Stopped(Stop),
    /// The peer is destroyed as soon as its log is not needed.
    Removing(FlushWait),
}

impl Life {
    /// Returns the state of a peer found at restart, given its region's state, if any.
    pub(super) fn recovered(region: Option<&RegionState>, awaits_split: bool) -> Life {
        match region.map(|region| &region.merges.phase) {
            // The merge target has absorbed the region, and the merge is flushed.
            Some(MergePhase::Merged { .. }) => Life::Removing(FlushWait::default()),
            _ if awaits_split => Life::AwaitingSplit,
            Some(MergePhase::Apart | MergePhase::Frozen(_)) => Life::Active,
            None => Life::Uninitialized,
        }
    }

    /// Returns whether the peer participates in Raft: it handles ticks, messages and log progress.
    pub(crate) fn takes_part(&self) -> bool {
        match self {
            Life::Creating(Origin::Bootstrap | Origin::Message)
            | Life::Initializing
            | Life::Uninitialized
            | Life::Active
            | Life::Installing(_)
            | Life::PendingRemoval => true,
            Life::Creating(Origin::Split)
            | Life::AwaitingSplit
            | Life::Stopped(_)
            | Life::Removing(_)
            | Life::Damaged(_) => false,
        }
    }

    /// Returns whether the peer's data may be used for requests and leases.
    pub(crate) fn may_serve(&self) -> bool {
        self.takes_part() && !matches!(self, Life::Installing(_))
    }

    /// Returns whether committed entries may be applied.
    pub(crate) fn may_apply(&self) -> bool {
        self.may_serve() && !matches!(self, Life::Initializing)
    }

    /// Returns whether the peer may hibernate.
    pub(crate) fn may_sleep(&self) -> bool {
        matches!(self, Life::Active)
    }

    /// Returns whether the peer receives messages from other peers. A damaged peer does, so that it
    /// learns of its removal.
    pub(crate) fn answers(&self) -> bool {
        match self {
            Life::Creating(Origin::Bootstrap | Origin::Message)
            | Life::Initializing
            | Life::Uninitialized
            | Life::Active
            | Life::Installing(_)
            | Life::Damaged(Damage::Creating(_) | Damage::Waiting | Damage::Installing(_)) => true,
            Life::Creating(Origin::Split)
            | Life::AwaitingSplit
            | Life::Stopped(_)
            | Life::PendingRemoval
            | Life::Removing(_)
            | Life::Damaged(Damage::Stopped(_) | Damage::Removing(_)) => false,
        }
    }

    /// Returns whether the peer can stop at its current position for a snapshot of the region that
    /// absorbed it.
    pub(crate) fn may_stop(&self) -> bool {
        match self {
            Life::Uninitialized
            | Life::Active
            | Life::Stopped(_)
            | Life::Damaged(Damage::Waiting | Damage::Stopped(_)) => true,
            Life::Creating(_)
            | Life::AwaitingSplit
            | Life::Initializing
            | Life::Installing(_)
            | Life::PendingRemoval
            | Life::Removing(_)
            | Life::Damaged(Damage::Creating(_) | Damage::Installing(_) | Damage::Removing(_)) => {
                false
            }
        }
    }

    /// Returns whether the peer's birth record is durable.
    pub(crate) fn is_recorded(&self) -> bool {
        match self {
            Life::Creating(_) | Life::Damaged(Damage::Creating(_)) => false,
            Life::Installing(install) | Life::Damaged(Damage::Installing(install)) => {
                install.stage != InstallStage::Creating
            }
            Life::AwaitingSplit
            | Life::Initializing
            | Life::Uninitialized
            | Life::Active
            | Life::Stopped(_)
            | Life::PendingRemoval
            | Life::Removing(_)
            | Life::Damaged(Damage::Waiting | Damage::Stopped(_) | Damage::Removing(_)) => true,
        }
    }

    /// Returns whether the local parent has yet to apply the split that created this peer.
    pub(crate) fn awaits_split(&self) -> bool {
        matches!(self, Life::Creating(Origin::Split) | Life::AwaitingSplit)
    }

    pub(crate) fn is_damaged(&self) -> bool {
        matches!(self, Life::Damaged(_))
    }

    /// Returns whether the peer is destroyed as soon as its log is not needed.
    pub(crate) fn is_removing(&self) -> bool {
        matches!(self, Life::Removing(_) | Life::Damaged(Damage::Removing(_)))
    }

    /// Returns the snapshot installation in progress, if any.
    pub(crate) fn install(&self) -> Option<&Install> {
        match self {
            Life::Installing(install) | Life::Damaged(Damage::Installing(install)) => Some(install),
            _ => None,
        }
    }

    pub(super) fn install_mut(&mut self) -> Option<&mut Install> {
        match self {
            Life::Installing(install) | Life::Damaged(Damage::Installing(install)) => Some(install),
            _ => None,
        }
    }

    /// Returns the reason the peer has stopped, if it is a stopped merge source.
    pub(crate) fn stopped(&self) -> Option<Stop> {
        match self {
            Life::Stopped(stop) | Life::Damaged(Damage::Stopped(stop)) => Some(*stop),
            _ => None,
        }
    }

    /// Returns whether the transition to `next` is allowed. Mirrors the table in the module
    /// documentation.
    fn may_become(&self, next: &Life) -> bool {
        if let Life::Damaged(Damage::Waiting) = next {
            return !matches!(self, Life::Damaged(Damage::Waiting | Damage::Removing(_)));
        }
        match self {
            Life::Creating(Origin::Bootstrap) => {
                matches!(next, Life::Active | Life::Installing(_) | Life::Removing(_))
            }
            Life::Creating(Origin::Message) => {
                matches!(
                    next,
                    Life::Uninitialized | Life::Installing(_) | Life::Removing(_)
                )
            }
            Life::Creating(Origin::Split) => matches!(next, Life::AwaitingSplit),
            Life::AwaitingSplit => matches!(next, Life::Initializing),
            Life::Initializing | Life::Installing(_) => matches!(next, Life::Active),
            Life::Uninitialized => {
                matches!(
                    next,
                    Life::Installing(_) | Life::Stopped(_) | Life::Removing(_)
                )
            }
            Life::Active => matches!(
                next,
                Life::Installing(_) | Life::Stopped(_) | Life::PendingRemoval | Life::Removing(_)
            ),
            Life::Stopped(_) => matches!(next, Life::Active | Life::Uninitialized),
            Life::PendingRemoval => matches!(next, Life::Removing(_)),
            Life::Removing(_) => false,
            Life::Damaged(Damage::Waiting) => matches!(next, Life::Damaged(_)),
            Life::Damaged(Damage::Creating(_)) => {
                matches!(next, Life::Damaged(Damage::Removing(_)))
            }
            Life::Damaged(Damage::Installing(_) | Damage::Stopped(_) | Damage::Removing(_)) => {
                false
            }
        }
    }
}

impl<S: StateMachine> Replica<S> {
    /// Returns the peer's lifecycle state.
    pub(crate) fn life(&self) -> &Life {
        &self.life
    }

    /// Moves to `next` and returns the previous state. Every transition goes through this function.
    pub(super) fn become_(&mut self, next: Life) -> Life {
        assert!(
            self.life.may_become(&next),
            "group {}: a peer that is {:?} never becomes {next:?}",
            self.group,
            self.life
        );
        std::mem::replace(&mut self.life, next)
    }

    /// Marks the peer as damaged, preserving any operation in progress.
    pub(super) fn become_damaged(&mut self) {
        let goes_on = match self.become_(Life::Damaged(Damage::Waiting)) {
            Life::Creating(origin) => Damage::Creating(origin),
            // An installation that the shell could not start is not retried.
            Life::Installing(install) if install.stage != InstallStage::Refused => {
                Damage::Installing(install)
            }
            Life::Stopped(stop) => Damage::Stopped(stop),
            // A damaged peer will never apply the entries that other groups depend on.
            Life::PendingRemoval => Damage::Removing(FlushWait::default()),
            Life::Removing(wait) => Damage::Removing(wait),
            Life::AwaitingSplit
            | Life::Initializing
            | Life::Uninitialized
            | Life::Active
            | Life::Installing(_)
            | Life::Damaged(_) => return,
        };
        self.become_(Life::Damaged(goes_on));
    }

    /// Stops this merge source for its target.
    pub(super) fn become_stopped(&mut self, stop: Stop) {
        self.become_(match self.life {
            Life::Damaged(_) => Life::Damaged(Damage::Stopped(stop)),
            _ => Life::Stopped(stop),
        });
    }

    /// Resumes a merge source whose target does not need it to stay stopped.
    pub(super) fn become_resumed(&mut self) {
        self.become_(match self.life {
            Life::Damaged(_) => Life::Damaged(Damage::Waiting),
            _ if self.state.is_none() => Life::Uninitialized,
            _ => Life::Active,
        });
    }

    /// Starts removing the peer. Has no effect in states that do not allow it, because the removal
    /// is requested again later.
    pub(super) fn become_removed(&mut self) {
        let next = match &self.life {
            Life::Creating(Origin::Bootstrap | Origin::Message)
            | Life::Uninitialized
            | Life::Active => match self.owes_children() {
                true => Life::PendingRemoval,
                false => Life::Removing(FlushWait::default()),
            },
            Life::Damaged(Damage::Creating(_) | Damage::Waiting) => {
                Life::Damaged(Damage::Removing(FlushWait::default()))
            }
            // The keys belong to the parent until the split is applied.
            Life::Creating(Origin::Split) | Life::AwaitingSplit | Life::Initializing => return,
            Life::Installing(_) | Life::Damaged(Damage::Installing(_)) => return,
            Life::Stopped(_) | Life::Damaged(Damage::Stopped(_)) => return,
            Life::PendingRemoval | Life::Removing(_) | Life::Damaged(Damage::Removing(_)) => return,
        };
        self.become_(next);
    }

    /// Panics in debug builds if the lifecycle state is inconsistent with the presence of a region.
    pub(crate) fn check_life(&self) {
        let has_region = match &self.life {
            Life::Creating(Origin::Bootstrap | Origin::Split)
            | Life::AwaitingSplit
            | Life::Initializing
            | Life::Active
            | Life::PendingRemoval => Some(true),
            Life::Creating(Origin::Message) | Life::Uninitialized => Some(false),
            Life::Installing(_) | Life::Stopped(_) | Life::Removing(_) | Life::Damaged(_) => None,
        };
        debug_assert!(
            has_region.is_none_or(|it| it == self.state.is_some()),
            "group {}: a peer that is {:?} and has the region {:?}",
            self.group,
            self.life,
            self.state
        );
    }
}

#[cfg(test)]
mod tests;
