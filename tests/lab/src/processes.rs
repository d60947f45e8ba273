//! Manages the processes of third-party systems.

use std::fs::File;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use tempfile::TempDir;
use tokio::time::{Instant, interval};

use tinykv_harness::Site;

/// Timeout for a system to respond after it starts.
const START_TIME_MAX: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A callback that receives the command lines of third-party programs.
pub(crate) type CommandLogger = fn(String);

/// Processes that share a temporary directory. Dropping this value kills them and removes the
/// directory.
pub(crate) struct Processes {
    children: Vec<Child>,
    dir: TempDir,
}

/// Checks that a program can be run. The error includes `remedy`, which explains how to install it.
pub(crate) fn check(program: &Path, remedy: &str) -> Result<(), String> {
    let output = Command::new(program).arg("--version").output();
    match output {
        Ok(_) => Ok(()),
        Err(error) => Err(format!(
            "{} cannot be run: {error}\n{remedy}",
            program.display()
        )),
    }
}

/// Returns the resident memory of a process, excluding file-mapped pages. The kernel can evict
/// those, and etcd maps its database.
pub(crate) fn memory_bytes(process: u32) -> Result<u64, String> {
    let path = format!("/proc/{process}/status");
    let status = std::fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    let mut lines = status.lines();
    let kibibytes = lines.find_map(|line| line.strip_prefix("RssAnon:")?.strip_suffix("kB"));
    let kibibytes: Option<u64> = kibibytes.and_then(|number| number.trim().parse().ok());
    Ok(kibibytes.ok_or_else(|| format!("{path} has no RssAnon"))? << 10)
}

impl Processes {
    pub(crate) fn new(dir: &Path) -> Result<Processes, String> {
        let dir = tempfile::tempdir_in(dir).map_err(|error| error.to_string())?;
        Ok(Processes {
            children: Vec::new(),
            dir,
        })
    }

    pub(crate) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(crate) fn start(
        &mut self,
        mut command: Command,
        tell: CommandLogger,
    ) -> Result<(), String> {
        tell(format!("{command:?}"));
        let mut start = || {
            let log = File::create(self.log(self.children.len()))?;
            command
                .stdin(Stdio::null())
                .stdout(log.try_clone()?)
                .stderr(log);
            Site::default().prepare(&mut command)?;
            command.spawn()
        };
        let child = start().map_err(|error| format!("{command:?}: {error}"))?;
        self.children.push(child);
        Ok(())
    }

    pub(crate) fn ids(&self) -> Vec<u32> {
        self.children.iter().map(Child::id).collect()
    }

    pub(crate) fn logs(&self) -> String {
        let logs = (0..self.children.len()).map(|number| std::fs::read_to_string(self.log(number)));
        logs.map(Result::unwrap_or_default).collect()
    }

    fn log(&self, number: usize) -> std::path::PathBuf {
        self.dir().join(format!("{number}.log"))
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for child in &mut self.children {
            // `kill` fails only if the process has already exited.
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// Retries `look` until it succeeds or `START_TIME_MAX` elapses.
pub(crate) async fn retry_until_ready<T>(
    mut look: impl AsyncFnMut() -> Result<T, String>,
) -> Result<T, String> {
    let end = Instant::now() + START_TIME_MAX;
    let mut looks = interval(POLL_INTERVAL);
    loop {
        looks.tick().await;
        match look().await {
            Err(_) if Instant::now() < end => {}
            outcome => return outcome,
        }
    }
}
