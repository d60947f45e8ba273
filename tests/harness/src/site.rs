//! The environment in which a cluster's process runs.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::prctl::set_pdeathsig;
use nix::sys::resource::{Resource, setrlimit};
use nix::sys::signal::Signal;

/// The flag for a new time namespace, which `nix` does not name.
const CLONE_NEWTIME: CloneFlags = CloneFlags::from_bits_retain(libc::CLONE_NEWTIME);

/// The environment of a process. By default, it inherits the caller's.
#[derive(Clone, Debug, Default)]
pub struct Site {
    /// The data directory; `None` places it in the cluster's directory.
    pub data_dir: Option<PathBuf>,
    /// The file of the network namespace to enter; `None` keeps the caller's namespace. Only in such a
    /// namespace may a process without certificates listen beyond loopback.
    pub namespace: Option<PathBuf>,
    /// Additional environment variables.
    pub environment: Vec<(String, String)>,
    /// Seconds to add to the monotonic clocks, using a new time namespace; `None` keeps the
    /// caller's clocks.
    pub clock_ahead: Option<u64>,
    /// The destination of the log.
    pub output: Output,
    /// The soft and hard limits on open files; `None` keeps the caller's limits.
    pub open_files_max: Option<(u64, u64)>,
    /// The `cgroup.procs` file of the control group to join; `None` keeps the caller's group.
    pub control_group: Option<PathBuf>,
}

/// The destination of a process's standard output and standard error.
#[derive(Clone, Debug, Default)]
pub enum Output {
    /// A file in the cluster's directory, next to the other logs.
    #[default]
    ClusterDir,
    /// The given file.
    File(PathBuf),
    /// A pipe that has no reader.
    ClosedPipe,
}

impl Output {
    /// Returns the configured log file, or `beside` if there is none.
    pub(crate) fn file(&self, beside: PathBuf) -> PathBuf {
        match self {
            Output::File(path) => path.clone(),
            Output::ClusterDir | Output::ClosedPipe => beside,
        }
    }

    /// Opens the standard output and standard error for a command.
    pub(crate) fn open(&self, file: &Path) -> io::Result<(Stdio, Stdio)> {
        if matches!(self, Output::ClosedPipe) {
            let (_, writer) = io::pipe()?;
            return Ok((writer.try_clone()?.into(), writer.into()));
        }
        let log = OpenOptions::new().create(true).append(true).open(file)?;
        Ok((log.try_clone()?.into(), log.into()))
    }
}

impl Site {
    /// Configures `command` to run in this environment. The process is killed if the thread that
    /// spawns it exits.
    ///
    /// # Errors
    /// The file of the namespace or of the control group cannot be opened.
    pub fn prepare(&self, command: &mut Command) -> io::Result<()> {
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        let namespace = self.namespace.as_ref().map(File::open).transpose()?;
        let offsets = self.clock_ahead.map(offsets);
        let open_files = self.open_files_max;
        let control_group = self.control_group.as_ref();
        let control_group = control_group
            .map(|path| File::options().write(true).open(path))
            .transpose()?;
        // SAFETY: between fork and exec, the closure only makes system calls, on memory that was
        // allocated before the fork.
        unsafe {
            command.pre_exec(move || {
                set_pdeathsig(Signal::SIGKILL)?;
                if let Some(mut group) = control_group.as_ref() {
                    // `0` refers to the writing process.
                    group.write_all(b"0")?;
                }
                if let Some((soft, hard)) = open_files {
                    setrlimit(Resource::RLIMIT_NOFILE, soft, hard)?;
                }
                if let Some(namespace) = &namespace {
                    setns(namespace, CloneFlags::CLONE_NEWNET)?;
                }
                if let Some(offsets) = &offsets {
                    // The namespace is entered by the exec that follows (Linux 6.3 and later).
                    unshare(CLONE_NEWTIME)?;
                    File::options()
                        .write(true)
                        .open("/proc/self/timens_offsets")?
                        .write_all(offsets.as_bytes())?;
                }
                Ok(())
            });
        }
        Ok(())
    }
}

fn offsets(seconds: u64) -> String {
    format!("monotonic {seconds} 0\nboottime {seconds} 0\n")
}
