//! A child process that does not outlive its owner.

use std::io::{self, BufReader};
use std::process::{Child, ChildStdout, Command, Stdio};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;
use tinykv_harness::Site;

/// A running process. Dropping it sends SIGTERM and waits for the process to exit.
#[derive(Debug)]
pub(crate) struct Server(Child);

impl Server {
    /// Starts a process, and waits for the JSON value that it prints once it is ready.
    ///
    /// # Errors
    /// The process cannot be spawned, or it exits or prints something else.
    pub(crate) fn start<T: DeserializeOwned>(command: &mut Command) -> io::Result<(Server, T)> {
        Site::default().prepare(command)?;
        let mut server = Server(
            command
                .stdin(Stdio::null())
                .stdout(Stdio::piped())
                .spawn()?,
        );
        let output: &mut ChildStdout = server.0.stdout.as_mut().expect("the output is piped");
        let values = serde_json::Deserializer::from_reader(BufReader::new(output));
        let ready = values.into_iter().next();
        let exited = || io::Error::other(format!("{command:?} exited before it was ready"));
        Ok((server, ready.ok_or_else(exited)??))
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // The child has not been reaped, so its id cannot refer to another process. `drop` cannot
        // report an error, and the exit status is that of the signal.
        let _ = kill(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGTERM);
        let _ = self.0.wait();
    }
}
