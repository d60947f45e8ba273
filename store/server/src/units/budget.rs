//! The work and memory that a unit may use.
//!
//! The cost of a unit is known only after it has run. It therefore starts with a small budget, and runs again
//! with a larger one if it exceeds that.

use tinykv_types::unit::{Budget, Limit};

/// The counted work that stands for a millisecond.
pub(super) const WORK_PER_MS: u64 = 1_000_000;

/// The limits beyond which a unit fails.
#[derive(Clone, Copy, Debug)]
pub struct UnitLimits {
    /// The counted work, in milliseconds.
    pub time_ms: u64,
    /// The memory in bytes, which is all that the store has for calls.
    pub memory_bytes: usize,
}

/// The resources that the units of a batch may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum BudgetClass {
    /// About 2 ms, on a thread that serves connections.
    Inline,
    /// About 20 ms, while other calls wait.
    Quick,
    /// The [`UnitLimits`], for one call alone.
    Long,
}

impl BudgetClass {
    /// Returns the class for a unit that has exceeded this one.
    pub(super) fn next(self) -> BudgetClass {
        match self {
            BudgetClass::Inline => BudgetClass::Quick,
            BudgetClass::Quick | BudgetClass::Long => BudgetClass::Long,
        }
    }
}

impl UnitLimits {
    pub(super) fn budget(self, class: BudgetClass) -> Budget {
        // A script collects its garbage only at its limit, so that lies below the limit of the whole unit.
        let part_bytes = self.memory_bytes / 4 * 3;
        let (time_ms, memory_bytes, written_bytes) = match class {
            BudgetClass::Inline => (2, 1 << 20, 1 << 20),
            BudgetClass::Quick => (20, 8 << 20, 4 << 20),
            BudgetClass::Long => (self.time_ms, part_bytes, part_bytes),
        };
        Budget {
            work: time_ms * WORK_PER_MS,
            memory_bytes,
            written_bytes,
        }
    }

    /// Describes an exceeded limit, with the setting that raises it.
    pub(super) fn describe(self, limit: Limit) -> String {
        match limit {
            Limit::Work => format!(
                "the command or script exceeds its budget of about {} ms of work (--resp-time-limit-ms)",
                self.time_ms
            ),
            Limit::Memory | Limit::Written => format!(
                "the command or script does not fit into the {} MiB of memory for calls (--memory)",
                self.memory_bytes >> 20
            ),
        }
    }
}
