//! Shrinks a failing seed by removing, step by step, everything that the failure does not need.
//!
//! A reduced setup produces a different run, so it is accepted only if it fails in the same way.
//! Failures are compared by the id at the start of the violation message.

use super::setup::Setup;
use super::{Outcome, run_with};

/// Searches for the smallest setup with which the seed fails in the same way as with `setup`.
/// Returns `None` if the seed does not fail.
pub fn minimize(
    seed: u64,
    setup: &Setup,
    progress: &mut dyn FnMut(&str),
) -> Option<MinimalFailure> {
    let first = run_with(seed, setup, false);
    let violation = first.violation.clone()?;
    let mut search = Search {
        seed,
        class: class_of(&violation).to_owned(),
        best: MinimalFailure {
            setup: setup.clone(),
            violation,
            runs: 1,
        },
        faults_due: first.faults_due,
        progress,
    };
    search.shrink_kinds();
    search.shrink_clients();
    search.shrink_faults();
    search.shrink_phase();
    search.shrink_kinds();
    Some(search.best)
}

/// The smallest failing run found for a seed.
#[derive(Clone, Debug)]
pub struct MinimalFailure {
    /// The reduced setup.
    pub setup: Setup,
    /// The violation that the reduced setup produces.
    pub violation: String,
    /// Number of runs that the search took.
    pub runs: u64,
}

struct Search<'a> {
    seed: u64,
    class: String,
    best: MinimalFailure,
    /// Number of scheduled faults in the smallest failing run so far.
    faults_due: u64,
    progress: &'a mut dyn FnMut(&str),
}

impl Search<'_> {
    /// Tries a change to the setup, and keeps it if the seed still fails in the same way.
    fn attempt(&mut self, change: impl FnOnce(&mut Setup)) -> bool {
        let mut setup = self.best.setup.clone();
        change(&mut setup);
        if setup == self.best.setup {
            return false;
        }
        self.best.runs += 1;
        let Outcome {
            violation,
            faults_due: struck,
            ..
        } = run_with(self.seed, &setup, false);
        match violation {
            Some(violation) if class_of(&violation) == self.class => {
                (self.progress)(&setup.arguments());
                self.best.setup = setup;
                self.best.violation = violation;
                self.faults_due = struck;
                true
            }
            _ => false,
        }
    }

    fn shrink_kinds(&mut self) {
        for kind in Setup::kinds() {
            self.attempt(|setup| {
                setup.without.insert(kind);
            });
        }
    }

    fn shrink_clients(&mut self) {
        let (_, most) = self.best.setup.profile.clients();
        for count in 1..most {
            if self.attempt(|setup| setup.clients = Some(count)) {
                return;
            }
        }
    }

    /// Finds the shortest failing prefix of the fault sequence by bisection.
    fn shrink_faults(&mut self) {
        let (mut passes, mut fails) = (None, self.faults_due);
        while fails > passes.map_or(0, |passes: u64| passes + 1) {
            let middle = passes.map_or(0, |passes| passes + 1).midpoint(fails - 1);
            if self.attempt(|setup| setup.faults = Some(middle)) {
                fails = middle;
            } else {
                passes = Some(middle);
            }
        }
    }

    fn shrink_phase(&mut self) {
        let whole = self.best.setup.safety_phase().as_millis() as u64;
        let (mut passes, mut fails) = (0, whole);
        while fails - passes > 50 {
            let middle = passes.midpoint(fails);
            if self.attempt(|setup| setup.phase_ms = Some(middle)) {
                fails = middle;
            } else {
                passes = middle;
            }
        }
    }
}

/// Returns the class of a violation, which is the id at the start of its message.
fn class_of(violation: &str) -> &str {
    let head = violation.split(':').next().unwrap_or_default();
    match head {
        // An assertion is identified by its text up to the first digit.
        "assertion" => violation
            .split(|c: char| c.is_ascii_digit())
            .next()
            .unwrap_or(head),
        _ => head,
    }
}
