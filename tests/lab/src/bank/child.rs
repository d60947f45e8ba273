//! The child process of one mutant, which runs seeds until one fails.

use std::io::{self, Write};

use nix::sys::resource::{Resource, setrlimit};
use tinykv_mutants::{Mutant, plant};

use tinykv_sim::{self as sim, Profile};

/// A line of the child's output.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum SeedResult {
    /// The seed passed.
    Clean(u64),
    /// The seed failed with the given violation.
    Failed(u64, String),
}

impl SeedResult {
    /// Parses a line written by [`run`].
    pub(crate) fn parse(line: &str) -> Option<SeedResult> {
        let (word, rest) = line.split_once(' ')?;
        match word {
            "clean" => Some(SeedResult::Clean(rest.parse().ok()?)),
            "failed" => {
                let (seed, why) = rest.split_once(' ')?;
                Some(SeedResult::Failed(seed.parse().ok()?, why.to_owned()))
            }
            _ => None,
        }
    }
}

/// Runs seeds until one fails, and prints one line per seed.
///
/// # Errors
/// The parent has closed the pipe.
pub(crate) fn run(mutant: Option<Mutant>, seeds: &[u64]) -> io::Result<()> {
    limit_memory();
    if let Some(mutant) = mutant {
        plant(mutant);
    }
    let mut out = io::stdout().lock();
    for &seed in seeds {
        let failed =
            move |violation: &str| format!("failed {seed} {}", violation.replace('\n', " "));
        sim::on_fatal_violation(move |it| println!("{}", failed(it)));
        match sim::run(seed, Profile::Quick, false).violation {
            None => writeln!(out, "clean {seed}")?,
            Some(violation) => return writeln!(out, "{}", failed(&violation)),
        }
        out.flush()?;
    }
    Ok(())
}

/// Limits the address space, so that a runaway mutant cannot exhaust the host's memory.
fn limit_memory() {
    const BYTES_MAX: u64 = 4 << 30;
    setrlimit(Resource::RLIMIT_AS, BYTES_MAX, BYTES_MAX)
        .expect("a process may lower its own limits");
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seed_result_lines_round_trip() {
        assert_eq!(SeedResult::parse("clean 7"), Some(SeedResult::Clean(7)));
        let failed = SeedResult::Failed(3, "R1: two leaders".to_owned());
        assert_eq!(SeedResult::parse("failed 3 R1: two leaders"), Some(failed));
        assert_eq!(SeedResult::parse("thread panicked"), None);
    }
}
