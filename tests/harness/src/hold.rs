//! Stops one thread of a process for a while, as a busy machine does to a thread with much work.

use std::io;
use std::path::Path;
use std::time::Duration;

use nix::sys::ptrace;
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::Pid;

use super::{Cluster, Node};

impl Cluster {
    /// Stops the thread called `name` for `time`, while the process's other threads keep running.
    ///
    /// # Errors
    /// The process has no such thread, or this process may not trace it.
    pub fn hold_thread(&self, node: Node, name: &str, time: Duration) -> io::Result<()> {
        let process = self.process_id(node).ok_or(io::ErrorKind::NotFound)?;
        let thread = find_thread(process, name)?;
        ptrace::seize(thread, ptrace::Options::empty())?;
        ptrace::interrupt(thread)?;
        waitpid(thread, Some(WaitPidFlag::__WALL))?;
        #[expect(clippy::disallowed_methods, reason = "the time is the fault")]
        std::thread::sleep(time);
        Ok(ptrace::detach(thread, None)?)
    }
}

fn find_thread(process: u32, name: &str) -> io::Result<Pid> {
    for task in Path::new(&format!("/proc/{process}/task")).read_dir()? {
        let task = task?;
        // Another thread may have ended meanwhile.
        let found = std::fs::read_to_string(task.path().join("comm")).unwrap_or_default();
        if found.trim_end() == name {
            let id = task.file_name().to_string_lossy().parse();
            return id.map(Pid::from_raw).map_err(io::Error::other);
        }
    }
    Err(io::ErrorKind::NotFound.into())
}
