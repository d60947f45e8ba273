//! Supervises the child process that tests one mutant.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use tinykv_mutants::Mutant;

use super::child::SeedResult;

/// A seed that runs this long counts as hung. A normal seed takes a fraction of a second.
const SEED_TIME_MAX: Duration = Duration::from_mins(1);

/// The parameters for testing one mutant.
#[derive(Clone, Debug)]
pub(crate) struct MutantRun {
    /// The mutant to enable; `None` for the control run.
    pub mutant: Option<Mutant>,
    /// The seeds to run, in order.
    pub seeds: Vec<u64>,
}

/// The failure that detected a mutant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Detection {
    /// The seed that failed.
    pub seed: u64,
    /// The check that failed, identified by its id if it has one.
    pub check: String,
    /// The full failure message.
    pub violation: String,
}

impl MutantRun {
    /// Runs `program`, which is this executable, as the child. Returns `None` if all seeds pass.
    ///
    /// # Errors
    /// The child cannot be started, killed or waited for.
    pub(crate) fn run(&self, program: &Path) -> Result<Option<Detection>, String> {
        let name = self.mutant.map_or("none".to_owned(), |m| format!("{m:?}"));
        let mut child = Command::new(program)
            .args(["bank", "--child", &name])
            .args(self.seeds.iter().map(u64::to_string))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .map_err(|error| format!("{} does not start: {error}", program.display()))?;
        let said = read_results(&mut child);
        let mut clean = 0;
        let failed = loop {
            match said.recv_timeout(SEED_TIME_MAX) {
                Ok(SeedResult::Clean(_)) => clean += 1,
                Ok(SeedResult::Failed(_, violation)) => break Some(violation),
                Err(RecvTimeoutError::Timeout) => {
                    break Some(format!("hang: no end within {SEED_TIME_MAX:?}"));
                }
                Err(RecvTimeoutError::Disconnected) => break None,
            }
        };
        let status = end(&mut child, failed.is_some()).map_err(|error| error.to_string())?;
        let failed = failed.or_else(|| (!status.success()).then(|| format!("death: {status}")));
        let seed = self.seeds.get(clean).or(self.seeds.last());
        Ok(failed.zip(seed).map(|(violation, &seed)| Detection {
            seed,
            check: check_of(&violation),
            violation,
        }))
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "whether a child hangs can only be seen beside a thread that waits for its next line"
)]
fn read_results(child: &mut Child) -> Receiver<SeedResult> {
    let (tell, said) = mpsc::channel();
    let out = child.stdout.take().expect("it is piped");
    std::thread::spawn(move || {
        for line in BufReader::new(out).lines().map_while(Result::ok) {
            if let Some(line) = SeedResult::parse(&line)
                && tell.send(line).is_err()
            {
                break;
            }
        }
    });
    said
}

fn end(child: &mut Child, is_over: bool) -> std::io::Result<ExitStatus> {
    if is_over {
        child.kill()?;
    }
    child.wait()
}

/// Extracts the failed check from a violation message: a contract id, or else a short description.
fn check_of(violation: &str) -> String {
    let mut parts = violation.split(": ");
    let first = parts.next().unwrap_or_default();
    let is_id = |word: &str| {
        let mut chars = word.chars();
        chars.next().is_some_and(|c| c.is_ascii_uppercase())
            && word.len() > 1
            && chars.all(|c| c.is_ascii_digit())
    };
    if is_id(first) || first == "liveness" || first == "hang" || first == "death" {
        return first.to_owned();
    }
    match parts.find(|part| is_id(part)) {
        Some(id) if first == "assertion" => format!("{id} (assertion)"),
        Some(id) => id.to_owned(),
        None if first == "assertion" => first.to_owned(),
        None => "refused to start".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::check_of;

    #[test]
    fn a_check_is_named_by_its_id_if_it_has_one() {
        assert_eq!(check_of("R1: group 2 has leaders 3 and 4"), "R1");
        assert_eq!(
            check_of("assertion: D5: a crash looks like damage"),
            "D5 (assertion)"
        );
        assert_eq!(check_of("assertion: left == right"), "assertion");
        assert_eq!(
            check_of("liveness: 15s after everything was mended"),
            "liveness"
        );
        assert_eq!(
            check_of("store 1001: the log is unusable"),
            "refused to start"
        );
    }
}
