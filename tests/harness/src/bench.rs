//! Runs `tinykv-ctl bench` in the background, and follows its progress second by second.
//!
//! The load then comes from the same build as the stores, however the caller was built.

use std::io;
use std::process::Stdio;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt, BufReader, Lines};
use tokio::process::{Child, ChildStderr, Command};
use tokio::time::timeout;

use crate::{Cluster, Site};

/// Timeout for a line of output. The first progress line follows the writing of all keys.
const LINE_TIMEOUT: Duration = Duration::from_mins(2);

/// A benchmark that runs until it is stopped or dropped. It leaves its keys in the cluster.
#[derive(Debug)]
pub struct Bench {
    child: Child,
    lines: Lines<BufReader<ChildStderr>>,
}

/// The calls that ended within one second.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// Number of successful calls.
    pub calls: u64,
    /// Number of failed calls.
    pub errors: u64,
}

/// Returns the benchmark's key with this number. Keys sort in numeric order.
pub fn key(number: u64) -> String {
    format!("tinykv-ctl/bench/{number:012}")
}

impl Bench {
    /// Starts a benchmark. `workload` holds its name and flags, separated by spaces.
    ///
    /// # Errors
    /// The process cannot be spawned.
    pub fn start(cluster: &Cluster, workload: &str) -> io::Result<Bench> {
        let mut command = Command::new(cluster.binary());
        command
            .args(["-u", &cluster.placements().join(","), "--timeout", "30"])
            .args(["bench", "--keep", "--warm-up", "0", "--duration", "86400"])
            .args(workload.split(' '))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .kill_on_drop(true);
        Site::default().prepare(command.as_std_mut())?;
        let mut child = command.spawn()?;
        let errors = child.stderr.take().expect("standard error is piped");
        let lines = BufReader::new(errors).lines();
        Ok(Bench { child, lines })
    }

    /// Waits for the end of the next second of load.
    ///
    /// # Errors
    /// The benchmark has exited or is silent. The message includes its other output.
    pub async fn next_second(&mut self) -> io::Result<Progress> {
        let mut output = String::new();
        while let Ok(line) = timeout(LINE_TIMEOUT, self.lines.next_line()).await {
            let Some(line) = line? else { break };
            match Progress::parse(&line) {
                Some(progress) => return Ok(progress),
                None => output.extend(["\n", &line]),
            }
        }
        let problem = format!("`bench` reports no progress:{output}");
        Err(io::Error::other(problem))
    }

    /// Returns the benchmark's process id, unless it has exited.
    pub fn process_id(&self) -> Option<u32> {
        self.child.id()
    }

    /// Kills the benchmark and waits for it to exit.
    ///
    /// # Errors
    /// Killing or waiting for the process fails.
    pub async fn stop(mut self) -> io::Result<()> {
        self.child.kill().await
    }
}

impl Progress {
    fn parse(line: &str) -> Option<Progress> {
        let (calls, rest) = line.split_once(" calls a second, ")?;
        let (_, errors) = rest.strip_suffix(" errors")?.rsplit_once(' ')?;
        Some(Progress {
            calls: calls.parse().ok()?,
            errors: errors.parse().ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::Progress;

    #[test]
    fn only_progress_lines_are_parsed() {
        let expected = Progress {
            calls: 1200,
            errors: 3,
        };
        let line = "1200 calls a second, p99 4.10 ms, 3 errors";
        assert_eq!(Progress::parse(line), Some(expected));
        assert_eq!(Progress::parse("writing 20000 keys"), None);
    }
}
