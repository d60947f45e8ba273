//! Starts, monitors and stops the child processes. No child outlives the playground.

use std::fs::OpenOptions;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};
use std::time::Duration;

use nix::sys::prctl;
use nix::sys::signal::{SIGTERM, kill};
use nix::unistd::Pid;
use tinykv_backup::{KEY_FILE_VAR, Keys};
use tokio::process::{Child, Command};

use super::layout::ProcessConfig;

/// Time allowed for a process to transfer its leaders and close its files.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);

/// The environment variable that sets a process's memory budget.
const MEMORY_VARIABLE: &str = "TINYKV_MEMORY";

/// The settings in the environment that reach a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Inherited {
    /// All but the certificates. They are the user's own, and may belong to another cluster.
    Settings,
    /// Only those that give access to backups. The others may be those of a real process, as in its container.
    BackupAccess,
}

impl Inherited {
    fn excludes(self, variable: &str) -> bool {
        match self {
            Inherited::Settings => {
                ["TINYKV_TLS_CA", "TINYKV_TLS_CERT", "TINYKV_TLS_KEY"].contains(&variable)
            }
            Inherited::BackupAccess => {
                variable.starts_with("TINYKV_") && !variable.starts_with("TINYKV_BACKUP_")
            }
        }
    }
}

/// A process of the playground.
#[derive(Debug)]
pub(crate) struct Process {
    pub(crate) config: ProcessConfig,
    pub(crate) id: u32,
    child: Child,
    ended: bool,
    /// The arguments of [`Process::start`], for a restart.
    memory: u64,
    inherited: Inherited,
}

impl Process {
    /// Starts this binary in the planned role, with its output redirected to its log. The memory
    /// budget is `memory` bytes unless an inherited setting gives one.
    ///
    /// The child gets its own process group, so that Ctrl-C reaches only the playground, which then
    /// stops the children in order. If the playground dies without doing so, the kernel terminates
    /// the child.
    ///
    /// # Errors
    /// Returns a user-facing message if the log cannot be opened or the process cannot be started.
    pub(crate) fn start(
        planned: ProcessConfig,
        memory: u64,
        inherited: Inherited,
    ) -> Result<Process, String> {
        let describe = |error: std::io::Error| format!("{}: {error}", planned.name);
        let log = OpenOptions::new()
            .create(true)
            .append(true)
            .open(&planned.log)
            .map_err(|error| format!("{}: {error}", planned.log.display()))?;
        let mut command = Command::new(std::env::current_exe().map_err(describe)?);
        command
            .args(&planned.arguments)
            .stdin(Stdio::null())
            .stdout(log.try_clone().map_err(describe)?)
            .stderr(log)
            .process_group(0)
            .kill_on_drop(true);
        for (variable, _) in std::env::vars_os() {
            if inherited.excludes(&variable.to_string_lossy()) {
                command.env_remove(variable);
            }
        }
        if inherited.excludes(MEMORY_VARIABLE) || std::env::var_os(MEMORY_VARIABLE).is_none() {
            command.env(MEMORY_VARIABLE, memory.to_string());
        }
        command.envs(Keys::file().map(|path| (KEY_FILE_VAR, path)));
        // SAFETY: prctl is async-signal-safe and does not touch the parent's state.
        unsafe {
            command.pre_exec(|| Ok(prctl::set_pdeathsig(SIGTERM)?));
        }
        let child = command.spawn().map_err(describe)?;
        let id = child
            .id()
            .ok_or_else(|| format!("{}: ended at once", planned.name))?;
        Ok(Process {
            config: planned,
            id,
            child,
            ended: false,
            memory,
            inherited,
        })
    }

    /// Starts the process again, unless it is running.
    ///
    /// # Errors
    /// Those of [`Process::start`].
    pub(crate) fn restart(&mut self) -> Result<(), String> {
        self.poll_exit();
        if self.ended {
            *self = Process::start(self.config.clone(), self.memory, self.inherited)?;
        }
        Ok(())
    }

    /// Sends SIGKILL to the process, and waits for it to exit.
    pub(crate) async fn kill(&mut self) {
        // Killing fails only if the process has already exited.
        let _ = self.child.kill().await;
        self.ended = true;
    }

    /// Returns the exit status if the process has exited since the last call.
    pub(crate) fn poll_exit(&mut self) -> Option<ExitStatus> {
        if self.ended {
            return None;
        }
        // An error would mean that the child no longer exists, which is impossible before it is
        // reaped.
        let status = self.child.try_wait().ok().flatten()?;
        self.ended = true;
        Some(status)
    }

    pub(crate) fn is_running(&self) -> bool {
        !self.ended
    }

    /// Sends SIGTERM to the process. [`Self::wait_for_exit`] waits for it to exit.
    pub(crate) fn terminate(&self) {
        if self.is_running() {
            // The child has not been reaped, so its id cannot refer to another process.
            let _a_timeout_kills_it = kill(Pid::from_raw(self.id.cast_signed()), SIGTERM);
        }
    }

    /// Waits for the process to exit, and kills it after a timeout.
    ///
    /// Returns whether it exited before the timeout.
    pub(crate) async fn wait_for_exit(&mut self) -> bool {
        if self.ended {
            return true;
        }
        let in_time = tokio::time::timeout(STOP_TIMEOUT, self.child.wait())
            .await
            .is_ok();
        if !in_time {
            self.kill().await;
        }
        self.ended = true;
        in_time
    }
}

/// Describes an exit status, as in "exited with code 3" or "was killed by signal 9".
pub(crate) fn describe(status: ExitStatus) -> String {
    match (status.code(), status.signal()) {
        (Some(code), _) => format!("exited with code {code}"),
        (None, Some(signal)) => format!("was killed by signal {signal}"),
        (None, None) => "ended".to_owned(),
    }
}

/// The exit code of a process whose data directory can no longer be used in the cluster.
const STORAGE_EXIT_CODE: i32 = 3;

/// Returns advice for the user about a process that exited with `status`.
pub(crate) fn exit_advice(status: ExitStatus, command_line: &str) -> String {
    match status.code() {
        Some(STORAGE_EXIT_CODE) => {
            "its data directory cannot be used any more: the store was drained, the member \
             removed, or the directory is damaged or belongs to another cluster; see its log"
                .to_owned()
        }
        _ => format!("start it again with:\n  {command_line}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_is_not_suggested_for_an_unusable_data_directory() {
        // The exit code is in the second byte of a wait status, a signal in the first.
        let next = |raw| exit_advice(ExitStatus::from_raw(raw), "tinykv-ctl role-store");
        assert!(next(3 << 8).contains("cannot be used any more"));
        for raw in [0, 9, 74 << 8] {
            assert_eq!(next(raw), "start it again with:\n  tinykv-ctl role-store");
        }
    }
}
