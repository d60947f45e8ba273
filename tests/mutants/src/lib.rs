//! The bug bank: inactive bugs that can be planted one at a time, to test whether the simulator
//! detects them.
//!
//! Each [`Mutant`] is a bug that has occurred, or easily could, in a system like this one. It adds
//! a single condition to the production code, `planted(Mutant::…)`, so the mutated code is
//! otherwise identical to production. The bank plants one mutant and runs the first 2,000 seeds,
//! with only the checks that are always enabled. It records which seed and which check detected the
//! bug, and every change must pass those seeds. An undetected mutant reveals a gap in the simulator.
//!
//! ```text
//! cargo run --release -p tinykv-lab --features mutants -- bank
//! ```
//!
//! This crate's `README.md` lists the results, including the mutants that the replica scripts
//! detect. Any test can be run with a mutant, and should then fail:
//!
//! ```text
//! TINYKV_MUTANT=MergedDataDropped cargo test -p tinykv-replica --features tinykv-mutants/planted
//! ```
//!
//! # Mutants are not compiled into releases
//!
//! Without this crate's `planted` feature, the crate has no state and cannot plant anything.
//! [`planted`] is then a constant `false`, so the compiler removes each condition and the code that
//! it guards. Only the `mutants` feature of `tinykv-lab` enables it. That feature is off by
//! default, and only the bank's commands name it; `.ci/check_workspace.py` enforces both rules.
//!
//! # Writing a good mutant
//!
//! A mutant breaks a guarantee; slowing the system down is not enough. It models a single bug. If
//! two safeguards protect the same guarantee, it removes both, and its description says so. It must
//! be detected by its effect, never by an assertion about the mutant itself.

mod guarantees;
mod mutant;

pub use mutant::Mutant;

#[cfg(feature = "planted")]
use std::sync::LazyLock;
#[cfg(feature = "planted")]
use std::sync::atomic::{AtomicUsize, Ordering};

/// The one-based position of the planted mutant, or zero if none is planted.
#[cfg(feature = "planted")]
static PLANTED: LazyLock<AtomicUsize> = LazyLock::new(|| AtomicUsize::new(planted_from_env()));

/// Returns the position of the mutant that `TINYKV_MUTANT` plants at startup, or zero if the
/// variable is unset.
#[cfg(feature = "planted")]
fn planted_from_env() -> usize {
    let Ok(name) = std::env::var("TINYKV_MUTANT") else {
        return 0;
    };
    match Mutant::named(&name) {
        Some(mutant) => mutant as usize + 1,
        None => panic!("TINYKV_MUTANT={name} is no mutant; `bank --list` names them"),
    }
}

/// Returns whether the mutant is planted, which is never the case in this build.
#[cfg(not(feature = "planted"))]
#[inline(always)]
pub const fn planted(_mutant: Mutant) -> bool {
    false
}

/// Returns whether the mutant is planted.
#[cfg(feature = "planted")]
#[inline]
pub fn planted(mutant: Mutant) -> bool {
    PLANTED.load(Ordering::Relaxed) == mutant as usize + 1
}

/// Plants a mutant in this process, replacing any previous one.
#[cfg(feature = "planted")]
pub fn plant(mutant: Mutant) {
    PLANTED.store(mutant as usize + 1, Ordering::Relaxed);
}
