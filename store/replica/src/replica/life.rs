//! The life of a peer: the one state it is in, what it may do there, and the one function that
//! changes it.
//!
//! What each event makes of a peer; where nothing stands the event changes nothing, or cannot come:
//!
//! | state | its record is durable | snapshot taken | merge target needs it still | removed | other |
//! | --- | --- | --- | --- | --- | --- |
//! | `Creating(Bootstrap)` | `Active` | `Installing` | | `Removing` | |
//! | `Creating(Message)` | `Uninitialized` | `Installing` | | `Removing` | |
//! | `Creating(Split)` | `AwaitingSplit` | | | | |
//! | `AwaitingSplit` | | | | | parent applies the split: `Initializing` |
//! | `Initializing` | | | | | the run is written: `Active` |
//! | `Uninitialized` | | `Installing` | `Stopped` | `Removing` | |
//! | `Active` | | `Installing` | `Stopped` | `Removing`, or `PendingRemoval` if others depend on its log | |
//! | `Installing` | | | | | data replaced: `Active` |
//! | `Stopped` | | | | | target gives up: `Active` or `Uninitialized`; target has all: destroyed |
//! | `PendingRemoval` | | | | | all is applied that others depend on: `Removing` |
//! | `Removing` | | | | | its log is not needed: destroyed |
//!
//! Damage makes `Damaged` of every state. A damaged peer takes no part any more, but what was going
//! on with it goes on ([`Damage`]), and it is removed like any other.

use super::{Install, InstallStage, Replica};
use crate::machine::StateMachine;
use crate::merge::MergePhase;
use crate::region::RegionState;

/// The states that exist.
#[derive(Debug)]
pub(crate) enum Life {
    /// The record of its creation is not durable yet: nothing may leave that reveals this peer.
    Creating(Origin),
    /// Created by a split that its parent here has yet to apply: it does nothing.
    AwaitingSplit,
    /// Its parent here applies the split in this run: it applies nothing before that is written.
    Initializing,
    /// It waits for its first snapshot.
    Uninitialized,
    /// In service.
    Active,
    /// A snapshot replaces its data. Nothing is applied meanwhile.
    Installing(Box<Install>),
    /// A merge source that does nothing any more.
    Stopped(Stop),
    /// It was removed, and first applies what others depend on.
    PendingRemoval,
    /// It is destroyed as soon as nothing needs its log.
    Removing(FlushWait),
    /// It takes no part until it is replaced.
    Damaged(Damage),
}

/// What created a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Origin {
    /// The founding of its group, with a first state.
    Bootstrap,
    /// A message of another peer.
    Message,
    /// A split that its parent here is about to apply.
    Split,
}

/// Why a merge source does nothing any more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// All of its log is applied, and its target has the data.
    Applied,
    /// It stands where it stood, and is destroyed with the installation of its target's snapshot; it
    /// goes on if that does not come about.
    ForSnapshot,
}

/// How long a removed peer has waited until its log is not needed any more.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct FlushWait {
    /// Ticks, from 0.
    pub(super) ticks: u32,
}

/// What goes on with a damaged peer.
#[derive(Debug)]
pub(crate) enum Damage {
    /// The record of its creation is not durable yet.
    Creating(Origin),
    /// It waits to be removed.
    Waiting,
    /// The shell still replaces its data.
    Installing(Box<Install>),
    /// A merge source, destroyed when its target is done.
    Stopped(Stop),
    /// It is destroyed as soon as nothing needs its log.
    Removing(FlushWait),
}

impl Life {
    /// The state of a peer that a restart found, with the state of its region, if it has any.
    pub(super) fn recovered(region: Option<&RegionState>, awaits_split: bool) -> Life {
        match region.map(|region| &region.merges.phase) {
            // Its merge target has absorbed it, and that is flushed.
            Some(MergePhase::Merged { .. }) => Life::Removing(FlushWait::default()),
            _ if awaits_split => Life::AwaitingSplit,
            Some(MergePhase::Apart | MergePhase::Frozen(_)) => Life::Active,
            None => Life::Uninitialized,
        }
    }

    /// Whether time, messages and the log's progress concern it.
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

    /// Whether requests and leases may rest on its data.
    pub(crate) fn may_serve(&self) -> bool {
        self.takes_part() && !matches!(self, Life::Installing(_))
    }

    /// Whether committed entries may be applied.
    pub(crate) fn may_apply(&self) -> bool {
        self.may_serve() && !matches!(self, Life::Initializing)
    }

    /// Whether it may hibernate.
    pub(crate) fn may_sleep(&self) -> bool {
        matches!(self, Life::Active)
    }

    /// Whether messages of other peers reach it. A damaged peer hears that it was removed.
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

    /// Whether it can stop where it stands, for a snapshot of the region that has absorbed it.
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

    /// Whether the record of its creation is durable.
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

    /// Whether its parent here has yet to apply the split that created it.
    pub(crate) fn awaits_split(&self) -> bool {
        matches!(self, Life::Creating(Origin::Split) | Life::AwaitingSplit)
    }

    pub(crate) fn is_damaged(&self) -> bool {
        matches!(self, Life::Damaged(_))
    }

    /// Whether it is destroyed as soon as nothing needs its log.
    pub(crate) fn is_removing(&self) -> bool {
        matches!(self, Life::Removing(_) | Life::Damaged(Damage::Removing(_)))
    }

    /// The snapshot that is replacing its data.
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

    /// Why it does nothing any more, if its merge target has it or is about to.
    pub(crate) fn stopped(&self) -> Option<Stop> {
        match self {
            Life::Stopped(stop) | Life::Damaged(Damage::Stopped(stop)) => Some(*stop),
            _ => None,
        }
    }

    /// Whether there is such a transition: the table of the module, row by row.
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
    /// The state of its life.
    pub(crate) fn life(&self) -> &Life {
        &self.life
    }

    /// Every change of the state, but for its beginning. Returns what it was before.
    pub(super) fn become_(&mut self, next: Life) -> Life {
        assert!(
            self.life.may_become(&next),
            "group {}: a peer that is {:?} never becomes {next:?}",
            self.group,
            self.life
        );
        std::mem::replace(&mut self.life, next)
    }

    /// The peer takes no part any more; what was going on with it goes on.
    pub(super) fn become_damaged(&mut self) {
        let goes_on = match self.become_(Life::Damaged(Damage::Waiting)) {
            Life::Creating(origin) => Damage::Creating(origin),
            // What the shell could not start is not asked for again.
            Life::Installing(install) if install.stage != InstallStage::Refused => {
                Damage::Installing(install)
            }
            Life::Stopped(stop) => Damage::Stopped(stop),
            // What others depend on it will never apply.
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

    /// It does nothing any more, for the sake of its merge target.
    pub(super) fn become_stopped(&mut self, stop: Stop) {
        self.become_(match self.life {
            Life::Damaged(_) => Life::Damaged(Damage::Stopped(stop)),
            _ => Life::Stopped(stop),
        });
    }

    /// Its merge target does not need it to stop any more.
    pub(super) fn become_resumed(&mut self) {
        self.become_(match self.life {
            Life::Damaged(_) => Life::Damaged(Damage::Waiting),
            _ if self.state.is_none() => Life::Uninitialized,
            _ => Life::Active,
        });
    }

    /// It was removed. Says nothing if it cannot go now: whoever removes it says so again.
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
            // Until the split is applied the keys are the parent's.
            Life::Creating(Origin::Split) | Life::AwaitingSplit | Life::Initializing => return,
            Life::Installing(_) | Life::Damaged(Damage::Installing(_)) => return,
            Life::Stopped(_) | Life::Damaged(Damage::Stopped(_)) => return,
            Life::PendingRemoval | Life::Removing(_) | Life::Damaged(Damage::Removing(_)) => return,
        };
        self.become_(next);
    }

    /// Panics in debug builds if the state contradicts what the peer has.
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
