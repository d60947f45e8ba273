//! Chooses how a call runs next, from the steps of its earlier attempts. It is pure.
//!
//! | step | effect |
//! | --- | --- |
//! | too long | the next budget; locks for a write. A read that had the largest budget counts as needing locks |
//! | needs locks | locks; a read of several regions is first validated instead |
//! | conflict, blocked | a short read of one region joins the turns; locks after [`CONFLICTS_MAX`] of them |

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
    /// As a read of several regions, which is validated.
    Validated,
    /// In a transaction.
    Locked,
}

/// The needs of a call that its attempts have shown.
#[derive(Debug)]
pub(super) struct Escalation {
    pub(super) class: BudgetClass,
    pub(super) needs_locks: bool,
    only_reads: bool,
    /// Whether the call could do without locks in several regions.
    may_validate: bool,
    /// Whether the call needs another region, or more keys than a turn may have.
    needs_transaction: bool,
    conflicts: u32,
}

impl Escalation {
    /// Begins a call that only reads, with its expected budget.
    pub(super) fn for_read(class: BudgetClass) -> Escalation {
        Escalation {
            class,
            needs_locks: false,
            only_reads: true,
            may_validate: true,
            needs_transaction: false,
            conflicts: 0,
        }
    }

    /// Begins a call that only reads, but must lock its watched keys to do so across regions.
    pub(super) fn for_watching_read(class: BudgetClass) -> Escalation {
        Escalation {
            may_validate: false,
            ..Escalation::for_read(class)
        }
    }

    /// Begins a call that may write.
    pub(super) fn for_write(class: BudgetClass) -> Escalation {
        Escalation {
            class,
            needs_locks: class == BudgetClass::Long,
            only_reads: false,
            may_validate: false,
            needs_transaction: false,
            conflicts: 0,
        }
    }

    /// Returns whether the call must leave a shared stream. One that left only after an attempt under locks
    /// would lose its promotion.
    pub(super) fn is_long(&self, may_be_long: impl FnOnce() -> bool) -> bool {
        self.class == BudgetClass::Long
            || (self.only_reads && self.class == BudgetClass::Quick && !self.is_validated())
            || (self.needs_locks && may_be_long())
    }

    /// Returns the next attempt, and sets its budget.
    pub(super) fn next_attempt(&mut self) -> Attempt {
        if self.needs_locks {
            self.class = self.class.max(BudgetClass::Quick);
            Attempt::Locked
        } else if self.is_validated() {
            self.class = self.class.max(BudgetClass::Quick);
            Attempt::Validated
        } else if self.only_reads && (self.conflicts == 0 || self.class == BudgetClass::Long) {
            Attempt::Alone
        } else {
            self.class = BudgetClass::Quick;
            Attempt::Queued
        }
    }

    /// Records that no turn can serve the call. If that is known, it has not done without locks either.
    pub(super) fn require_transaction(&mut self) {
        self.needs_locks |= !self.may_validate || self.needs_transaction;
        self.needs_transaction = true;
    }

    /// Records the step with which an attempt has ended.
    pub(super) fn on_step(&mut self, step: &Step) {
        match step {
            Step::TooLong => {
                // A turn limits its keys even with the largest budget, and a transaction does not.
                if !self.only_reads || self.class == BudgetClass::Long {
                    self.require_transaction();
                }
                self.class = self.class.next();
            }
            Step::NeedsLocks => self.require_transaction(),
            Step::Conflict | Step::Blocked(_) => self.conflicts += 1,
            _ => {}
        }
        if self.conflicts >= CONFLICTS_MAX && !self.needs_locks {
            probe::hit("unit_locks_after_setbacks");
            self.needs_locks = true;
        }
    }

    fn is_validated(&self) -> bool {
        self.needs_transaction && !self.needs_locks
    }
}

#[cfg(test)]
mod tests {
    use super::Attempt::{Alone, Locked, Queued, Validated};
    use super::BudgetClass::{Inline, Long, Quick};
    use super::*;

    #[test]
    fn a_read_of_several_regions_locks_only_after_conflicts() {
        let mut read = Escalation::for_read(Inline);
        let attempts = [
            Step::NeedsLocks,
            Step::Conflict,
            Step::Conflict,
            Step::Conflict,
        ]
        .map(|step| {
            read.on_step(&step);
            read.next_attempt()
        });
        assert_eq!(attempts, [Validated, Validated, Validated, Locked]);
        let mut watching = Escalation::for_watching_read(Inline);
        watching.on_step(&Step::NeedsLocks);
        assert_eq!(watching.next_attempt(), Locked);
    }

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
                    (Validated, Long),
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
