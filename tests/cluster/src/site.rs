//! Where a process of a cluster runs and what surrounds it.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::fd::AsRawFd;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Where a process runs. The default is this machine as it is.
#[derive(Clone, Debug, Default)]
pub struct Site {
    /// Its data directory; none: beside those of the others.
    pub data_dir: Option<PathBuf>,
    /// The file that stands for its network namespace; none: the caller's.
    pub namespace: Option<PathBuf>,
    /// Variables added to its environment.
    pub environment: Vec<(String, String)>,
    /// Seconds by which its monotonic clocks are ahead, in a time namespace of its own; none: the
    /// caller's clocks.
    pub clock_ahead: Option<u64>,
    /// Where it writes its log.
    pub output: Output,
    /// Limits of open files, soft and hard; none: the caller's.
    pub open_files_max: Option<(u64, u64)>,
    /// The file by which it enters a control group; none: the caller's group.
    pub control_group: Option<PathBuf>,
}

/// Where the standard output and error of a process go.
#[derive(Clone, Debug, Default)]
pub enum Output {
    /// To a file beside those of the other processes.
    #[default]
    Beside,
    /// To this file.
    File(PathBuf),
    /// Into a pipe that has no reader.
    ClosedPipe,
}

impl Output {
    /// The file, if there is one; `beside` is where the others are.
    pub(crate) fn file(&self, beside: PathBuf) -> PathBuf {
        match self {
            Output::File(path) => path.clone(),
            Output::Beside | Output::ClosedPipe => beside,
        }
    }

    /// Both ends for a command.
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
    /// Lets the command begin there. Should the calling thread die, the process does, too.
    pub(crate) fn prepare(&self, command: &mut Command) -> io::Result<()> {
        command.envs(self.environment.iter().map(|(name, value)| (name, value)));
        let namespace = self.namespace.as_ref().map(File::open).transpose()?;
        let offsets = self.clock_ahead.map(offsets);
        let open_files = self.open_files_max.map(|(soft, hard)| libc::rlimit {
            rlim_cur: soft,
            rlim_max: hard,
        });
        let control_group = self.control_group.as_ref();
        let control_group = control_group
            .map(|path| File::options().write(true).open(path))
            .transpose()?;
        // SAFETY: between fork and exec only system calls are made, on memory that was allocated
        // before the fork.
        unsafe {
            command.pre_exec(move || {
                succeeded(libc::prctl(
                    libc::PR_SET_PDEATHSIG,
                    libc::SIGKILL as libc::c_ulong,
                ))?;
                if let Some(mut group) = control_group.as_ref() {
                    // The process that writes.
                    group.write_all(b"0")?;
                }
                if let Some(limit) = &open_files {
                    succeeded(libc::setrlimit(libc::RLIMIT_NOFILE, limit))?;
                }
                if let Some(namespace) = &namespace {
                    succeeded(libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNET))?;
                }
                if let Some(offsets) = &offsets {
                    // The namespace is entered by the exec that follows (Linux 6.3 and later).
                    succeeded(libc::unshare(libc::CLONE_NEWTIME))?;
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

fn succeeded(code: libc::c_int) -> io::Result<()> {
    match code {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}
