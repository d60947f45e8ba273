//! Stops one thread of a process for a while, as a busy machine does to a thread with much work.

use std::io;
use std::path::Path;
use std::ptr::null_mut;
use std::time::Duration;

use super::{Cluster, Node};

impl Cluster {
    /// Stops the thread called `name` for `time`, while the process's other threads keep running.
    ///
    /// # Errors
    /// The process has no such thread, or this process may not trace it.
    pub fn hold_thread(&self, node: Node, name: &str, time: Duration) -> io::Result<()> {
        let process = self.process_id(node).ok_or(io::ErrorKind::NotFound)?;
        let thread = find_thread(process, name)?;
        let trace = |request| {
            // SAFETY: these requests use neither pointer, and the process has not been reaped.
            check(unsafe { libc::ptrace(request, thread, null_mut::<()>(), null_mut::<()>()) })
        };
        trace(libc::PTRACE_SEIZE)?;
        trace(libc::PTRACE_INTERRUPT)?;
        // SAFETY: the status may be null.
        check(unsafe { libc::waitpid(thread, null_mut(), libc::__WALL) }.into())?;
        #[expect(clippy::disallowed_methods, reason = "the time is the fault")]
        std::thread::sleep(time);
        trace(libc::PTRACE_DETACH)
    }
}

fn find_thread(process: u32, name: &str) -> io::Result<libc::pid_t> {
    for task in Path::new(&format!("/proc/{process}/task")).read_dir()? {
        let task = task?;
        // Another thread may have ended meanwhile.
        let found = std::fs::read_to_string(task.path().join("comm")).unwrap_or_default();
        if found.trim_end() == name {
            let id = task.file_name().to_string_lossy().parse();
            return id.map_err(io::Error::other);
        }
    }
    Err(io::ErrorKind::NotFound.into())
}

fn check(result: libc::c_long) -> io::Result<()> {
    match result {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    }
}
