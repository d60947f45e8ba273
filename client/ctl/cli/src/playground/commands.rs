//! The commands that a test sends to a playground's standard input.
//!
//! A line is `kill NAME` or `start NAME`. The reply is a line of JSON: `{"ok":true}` once the process has ended
//! or serves again, or `{"error":"…"}`. The end of the input stops the playground, so it cannot outlive a test
//! that is killed.

use std::future::pending;
use std::time::Duration;

use serde_json::json;
use tinykv_client::Credentials;
use tinykv_console::output::print_best_effort;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::process::{Process, describe};
use super::{READY_TIMEOUT, STATUS_TIMEOUT, last_lines};

/// The interval at which a started process is probed.
const PROBE_INTERVAL: Duration = Duration::from_millis(20);

/// The lines of standard input.
pub(super) struct Commands {
    lines: mpsc::UnboundedReceiver<String>,
    /// Closes at the end of the input, even if earlier lines are still queued.
    open: watch::Receiver<()>,
}

impl Commands {
    /// Starts reading in a thread, which ends with the input or with the process.
    pub(super) fn listen() -> std::io::Result<Commands> {
        let ((sender, lines), (is_open, open)) = (mpsc::unbounded_channel(), watch::channel(()));
        std::thread::Builder::new().spawn(move || {
            let _is_open = is_open;
            let mut lines = std::io::stdin().lines().map_while(Result::ok);
            let _the_playground_may_be_stopping = lines.try_for_each(|line| sender.send(line));
        })?;
        Ok(Commands { lines, open })
    }

    /// Returns a future that completes at the end of the input.
    pub(super) fn closed(&self) -> impl Future<Output = ()> + use<> {
        let mut open = self.open.clone();
        async move { drop(open.changed().await) }
    }

    pub(super) async fn next(&mut self) -> String {
        match self.lines.recv().await {
            Some(line) => line,
            None => pending().await,
        }
    }
}

/// Executes a line, and prints the reply.
pub(super) async fn execute(line: &str, processes: &mut [Process], credentials: &Credentials) {
    let reply = match try_execute(line, processes, credentials).await {
        Ok(()) => json!({ "ok": true }),
        Err(error) => json!({ "error": error }),
    };
    print_best_effort(&reply.to_string());
}

async fn try_execute(
    line: &str,
    processes: &mut [Process],
    credentials: &Credentials,
) -> Result<(), String> {
    let (verb @ ("kill" | "start"), name) = line.trim().split_once(' ').unwrap_or_default() else {
        return Err("the commands are `kill NAME` and `start NAME`".to_owned());
    };
    let index = processes.iter().position(|it| it.config.name == name);
    let index = index.ok_or_else(|| format!("there is no process {name}"))?;
    if verb == "kill" {
        processes[index].kill().await;
        return Ok(());
    }
    processes[index].restart()?;
    // A process is ready only if its regions have leaders, which may need the others that were killed.
    let role = processes[index].config.role;
    let is_complete = processes
        .iter()
        .all(|it| it.config.role != role || it.is_running());
    let path = if is_complete { "/readyz" } else { "/livez" };
    wait_for_page(&mut processes[index], path, credentials).await
}

async fn wait_for_page(
    process: &mut Process,
    path: &'static str,
    credentials: &Credentials,
) -> Result<(), String> {
    let deadline = Instant::now() + READY_TIMEOUT;
    let channel = credentials.channel(&process.config.address);
    let problem = loop {
        if let Ok(Ok(page)) = timeout(STATUS_TIMEOUT, channel.get(path)).await
            && page.status().is_success()
        {
            return Ok(());
        }
        if let Some(status) = process.poll_exit() {
            break describe(status);
        }
        if Instant::now() >= deadline {
            break format!("was not ready within {} s", READY_TIMEOUT.as_secs());
        }
        sleep(PROBE_INTERVAL).await;
    };
    Err(format!(
        "{} {problem}; its log ends with:\n{}",
        process.config.name,
        last_lines(process)
    ))
}
