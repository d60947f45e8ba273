//! Injects faults into the fsyncs of a running process, using `strace`.

use std::process::{Child, Command, Stdio};

use crate::chaos::fleet::Fleet;
use crate::{Node, Site};

/// An `strace` attached to a process. Dropping it ends the fault.
pub(super) struct Injection(Child);

impl Injection {
    /// Attaches to the process. `fault` is in the syntax of `strace -e inject`.
    pub(super) fn begin(fleet: &Fleet, node: Node, fault: &str) -> Result<Injection, String> {
        let id = fleet.cluster.process_id(node).ok_or("it does not run")?;
        let inject = format!("inject=fdatasync,fsync:{fault}");
        let mut strace = Command::new("strace");
        strace
            .args(["-f", "-q", "-e", "trace=fdatasync,fsync", "-e", &inject])
            .args(["-o", "/dev/null", "-p", &id.to_string()])
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let site = Site::default();
        let child = site.prepare(&mut strace).and_then(|()| strace.spawn());
        child
            .map(Injection)
            .map_err(|error| format!("strace: {error}"))
    }
}

impl Drop for Injection {
    fn drop(&mut self) {
        // `strace` may have exited along with the traced process.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
