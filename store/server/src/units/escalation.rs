//! Chooses how a call runs next, from the steps of its earlier attempts. It is pure.
//!
//! | step | effect |
//! | --- | --- |
//! | too long | the next budget; locks for a write, and for a read that had the largest budget |
//! | needs locks | locks |
//! | conflict, blocked | a short read joins the turns; locks after [`CONFLICTS_MAX`] of them |

use tinykv_machine::probe;

use super::batch::Step;
use super::budget::BudgetClass;

/// Number of conflicts and foreign locks after which a call takes locks itself, and so cannot starve.
const CONFLICTS_MAX: u32 = 3;

/// The way in which an attempt runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Attempt {
    /// As a turn of its own.
    Alone,
    /// In the region's next turn.
    Queued,
    /// In a transaction.
    Locked,
}

/// The needs of a call that its attempts have shown.
#[derive(Debug)]
pub(super) struct Escalation {
    pub(super) class: BudgetClass,
    pub(super) needs_locks: bool,
    only_reads: bool,
    conflicts: u32,
}

impl Escalation {
    /// Begins a call that only reads, with its expected budget.
    pub(super) fn for_read(class: BudgetClass) -> Escalation {
        Escalation {
            class,
            needs_locks: false,
            only_reads: true,
            conflicts: 0,
        }
    }

    /// Begins a call that may write.
    pub(super) fn for_write(class: BudgetClass) -> Escalation {
        Escalation {
            class,
            needs_locks: class == BudgetClass::Long,
            only_reads: false,
            conflicts: 0,
        }
    }

    /// Returns whether the call must leave a shared stream. One that left only after an attempt under locks
    /// would lose its promotion.
    pub(super) fn is_long(&self, may_be_long: impl FnOnce() -> bool) -> bool {
        self.class == BudgetClass::Long
            || (self.only_reads && self.class == BudgetClass::Quick)
            || (self.needs_locks && may_be_long())
    }

    /// Returns the next attempt, and sets its budget.
    pub(super) fn next_attempt(&mut self) -> Attempt {
        if self.needs_locks {
            self.class = self.class.max(BudgetClass::Quick);
            Attempt::Locked
        } else if self.only_reads && (self.conflicts == 0 || self.class == BudgetClass::Long) {
            Attempt::Alone
        } else {
            self.class = BudgetClass::Quick;
            Attempt::Queued
        }
    }

    /// Records the step with which an attempt has ended.
    pub(super) fn on_step(&mut self, step: &Step) {
        match step {
            Step::TooLong => {
                self.needs_locks |= !self.only_reads || self.class == BudgetClass::Long;
                self.class = self.class.next();
            }
            Step::NeedsLocks => self.needs_locks = true,
            Step::Conflict | Step::Blocked(_) => self.conflicts += 1,
            _ => {}
        }
        if self.conflicts >= CONFLICTS_MAX && !self.needs_locks {
            probe::hit("unit_locks_after_setbacks");
            self.needs_locks = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Attempt::{Alone, Locked, Queued};
    use super::BudgetClass::{Inline, Long, Quick};
    use super::*;

    #[test]
    fn repeated_obstacles_lead_to_locks() {
        let (read, write) = (Escalation::for_read, Escalation::for_write);
        for (mut call, step, expected) in [
            (
                read(Inline),
                Step::TooLong,
                &[
                    (Alone, Inline),
                    (Alone, Quick),
                    (Alone, Long),
                    (Locked, Long),
                ][..],
            ),
            (
                read(Inline),
                Step::Conflict,
                &[
                    (Alone, Inline),
                    (Queued, Quick),
                    (Queued, Quick),
                    (Locked, Quick),
                ],
            ),
            (
                write(Inline),
                Step::TooLong,
                &[(Queued, Quick), (Locked, Long)],
            ),
            (
                write(Inline),
                Step::NeedsLocks,
                &[(Queued, Quick), (Locked, Quick)],
            ),
            (write(Inline), Step::Later, &[(Queued, Quick); 5]),
            (write(Long), Step::Later, &[(Locked, Long)]),
        ] {
            for attempt in expected {
                assert_eq!((call.next_attempt(), call.class), *attempt, "{expected:?}");
                call.on_step(&step);
            }
        }
    }
}
