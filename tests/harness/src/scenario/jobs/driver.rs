//! Runs a program that uses a job queue, and counts what happens to each job.
//!
//! The program prints `ready` once its workers run. For each number on its standard input it adds that
//! many jobs, which are numbered from 0. It prints `added N` when the server has acknowledged a job,
//! `started N` when a worker gets it, and `completed N` when it has read the result back. At the end of
//! its input it checks that the queue is empty, and exits.

use std::collections::BTreeSet;
use std::process::Stdio;
use std::time::Duration;

use tempfile::NamedTempFile;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines};
use tokio::process::{Child, ChildStdout, Command};
use tokio::time::timeout;

/// Maximum time without a line from the program.
const SILENCE_LIMIT: Duration = Duration::from_secs(90);

/// A running program. Dropping it kills the program.
pub(super) struct Driver {
    child: Child,
    lines: Lines<BufReader<ChildStdout>>,
    stderr: NamedTempFile,
    /// The number of jobs that the program was told to add.
    requested: usize,
    added: BTreeSet<usize>,
    started: BTreeSet<usize>,
    completed: BTreeSet<usize>,
}

impl Driver {
    /// Starts the program, and waits until its workers run.
    pub(super) async fn start(mut command: Command) -> Result<Driver, String> {
        let stderr = NamedTempFile::new().map_err(|error| error.to_string())?;
        let spawned = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(stderr.reopen().map_err(|error| error.to_string())?)
            .kill_on_drop(true)
            .spawn();
        let mut child = spawned.map_err(|error| format!("cannot start the driver: {error}"))?;
        let mut driver = Driver {
            lines: BufReader::new(child.stdout.take().expect("it is piped")).lines(),
            child,
            stderr,
            requested: 0,
            added: BTreeSet::new(),
            started: BTreeSet::new(),
            completed: BTreeSet::new(),
        };
        match driver.next_line().await?.as_deref() {
            Some("ready") => Ok(driver),
            other => Err(driver.failure(&format!("the driver began with {other:?}"))),
        }
    }

    /// Tells the program to add jobs.
    pub(super) async fn add(&mut self, jobs: usize) -> Result<(), String> {
        self.requested += jobs;
        let stdin = self.child.stdin.as_mut().expect("it is piped");
        let written = stdin.write_all(format!("{jobs}\n").as_bytes()).await;
        written.map_err(|error| self.failure(&error.to_string()))
    }

    /// Waits until at most `jobs` jobs have not reached a worker.
    pub(super) async fn until_waiting(&mut self, jobs: usize) -> Result<(), String> {
        self.until(|it| it.started.len() + jobs >= it.requested)
            .await
    }

    /// Waits until all jobs are completed.
    pub(super) async fn until_completed(&mut self) -> Result<(), String> {
        self.until(|it| it.completed.len() >= it.requested).await
    }

    /// Lets the program exit, and checks that each job was added, started and completed once.
    pub(super) async fn finish(mut self) -> Result<usize, String> {
        drop(self.child.stdin.take());
        while let Some(line) = self.next_line().await? {
            self.record(&line)?;
        }
        let status = self.child.wait().await.map_err(|error| error.to_string())?;
        let is_whole = |jobs: &BTreeSet<usize>| jobs.iter().copied().eq(0..self.requested);
        let events = [&self.added, &self.started, &self.completed];
        if status.success() && events.into_iter().all(is_whole) {
            Ok(self.completed.len())
        } else {
            Err(self.failure(&format!("the driver ended with {status}")))
        }
    }

    async fn until(&mut self, holds: impl Fn(&Driver) -> bool) -> Result<(), String> {
        while !holds(self) {
            let line = self.next_line().await?;
            self.record(&line.ok_or_else(|| self.failure("the driver ended early"))?)?;
        }
        Ok(())
    }

    async fn next_line(&mut self) -> Result<Option<String>, String> {
        match timeout(SILENCE_LIMIT, self.lines.next_line()).await {
            Ok(line) => line.map_err(|error| error.to_string()),
            Err(_) => Err(self.failure(&format!("no progress for {SILENCE_LIMIT:?}"))),
        }
    }

    fn record(&mut self, line: &str) -> Result<(), String> {
        let is_first = match line
            .split_once(' ')
            .map(|(event, job)| (event, job.parse()))
        {
            Some(("added", Ok(job))) => self.added.insert(job),
            Some(("started", Ok(job))) => self.started.insert(job),
            Some(("completed", Ok(job))) => self.completed.insert(job),
            _ => return Err(self.failure(&format!("the driver printed {line:?}"))),
        };
        if is_first {
            Ok(())
        } else {
            Err(self.failure(&format!("{line:?} happened twice")))
        }
    }

    fn failure(&self, problem: &str) -> String {
        let unfinished: Vec<_> = self.added.difference(&self.completed).take(10).collect();
        format!(
            "{problem}; of {} jobs, {} were added, {} started and {} completed; the first unfinished \
             are {unfinished:?}\n{}",
            self.requested,
            self.added.len(),
            self.started.len(),
            self.completed.len(),
            std::fs::read_to_string(self.stderr.path()).unwrap_or_default()
        )
    }
}
