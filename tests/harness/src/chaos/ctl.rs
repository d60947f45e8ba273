//! Runs `tinykv-ctl` as one user of a cluster, without blocking the clients' thread.

use std::path::PathBuf;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use crate::{Cluster, Placements, Site};

/// The time for which a command is repeated. It covers many faults in a row.
const RETRY_TIME_MAX: Duration = Duration::from_mins(5);
/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// The program, and the identity that it and other clients use.
#[derive(Clone, Debug)]
pub(super) struct Ctl {
    pub(super) program: PathBuf,
    pub(super) placements: Placements,
    /// The variables that give the program the same identity as `placements`.
    pub(super) environment: Vec<(String, String)>,
    /// The directory against which relative paths are resolved.
    pub(super) dir: PathBuf,
}

impl Ctl {
    /// Returns the tool of a cluster without TLS.
    pub(super) fn of(cluster: &Cluster) -> Ctl {
        Ctl {
            program: cluster.binary().to_owned(),
            placements: cluster.placements(),
            environment: Vec::new(),
            dir: cluster.log_dir().to_owned(),
        }
    }

    /// Returns a command with JSON output. `line` is split into arguments at spaces.
    pub(super) fn command(&self, line: &str) -> Result<Command, String> {
        let mut command = Command::new(&self.program);
        command
            .args(["-u", &self.placements.join(","), "-o", "json"])
            .args(line.split(' '))
            .current_dir(&self.dir)
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        let site = Site {
            environment: self.environment.clone(),
            ..Site::default()
        };
        let prepared = site.prepare(command.as_std_mut());
        prepared.map_err(|error| error.to_string())?;
        Ok(command)
    }

    /// Runs a command once, and returns its standard output if it exits with 0.
    pub(super) async fn run(&self, line: &str) -> Result<Vec<u8>, String> {
        let output = self.command(line)?.output().await;
        let output = output.map_err(|error| format!("`{line}`: {error}"))?;
        if output.status.success() {
            return Ok(output.stdout);
        }
        let errors = String::from_utf8_lossy(&output.stderr);
        Err(format!("`{line}`: {}: {}", output.status, errors.trim()))
    }

    /// Runs a command once, and parses its output whatever the exit code. A command that reports a
    /// problem still prints its state.
    pub(super) async fn state(&self, line: &str) -> Result<Value, String> {
        let output = self.command(line)?.output().await;
        let output = output.map_err(|error| format!("`{line}`: {error}"))?;
        serde_json::from_slice(&output.stdout).map_err(|_| format!("`{line}`: {output:?}"))
    }

    /// Repeats a command until it exits with 0, and returns its standard output.
    pub(super) async fn until_done(self, line: impl AsRef<str>) -> Result<Vec<u8>, String> {
        repeat(|| self.run(line.as_ref())).await
    }
}

/// Repeats an attempt until it succeeds, and prints each new error. Returns the last one after five minutes.
pub(super) async fn repeat<T, F>(mut attempt: impl FnMut() -> F) -> Result<T, String>
where
    F: Future<Output = Result<T, String>>,
{
    let (deadline, mut last) = (Instant::now() + RETRY_TIME_MAX, String::new());
    loop {
        match tokio::time::timeout_at(deadline, attempt()).await {
            Ok(Ok(done)) => return Ok(done),
            Ok(Err(problem)) => {
                // Messages that differ only in their figures are not repeated.
                let words = |it: &str| it.replace(|it: char| !it.is_alphabetic(), "");
                if words(&problem) != words(&last) {
                    println!("{:36}again: {:.300}", "", problem.replace('\n', "; "));
                }
                last = problem;
            }
            Err(_) => return Err(format!("not done within {RETRY_TIME_MAX:?}: {last}")),
        }
        sleep(RETRY_PAUSE).await;
    }
}
