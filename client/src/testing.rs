//! A cluster of its own for each test of an application.
//!
//! ```no_run
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let playground = tinykv_client::testing::Playground::start()?;
//! let client = playground.builder().connect().await?;
//! assert_eq!(client.increment("visits", 1).await?, 1);
//! # Ok(())
//! # }
//! ```
//!
//! A [`Playground`] runs real processes, through the program `tinykv-ctl`. The
//! environment variable `TINYKV_CTL` names that program; otherwise it is searched on the `PATH`. Other
//! variables that begin with `TINYKV_` do not reach the cluster.

use std::ffi::OsString;
use std::fmt;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::path::PathBuf;
use std::process::{Child, ChildStdout, Command, Stdio};

use bytes::Bytes;
use parking_lot::Mutex;
use thiserror::Error as ThisError;

use crate::admin::KeyKind;
use crate::{AnyError, ClientBuilder};

/// The environment variable that names the program.
const PROGRAM_VARIABLE: &str = "TINYKV_CTL";

/// A running cluster, on free ports of this machine and in a temporary directory. Tests that run in parallel
/// can each have one.
///
/// Dropping it ends the processes and deletes the data. That also happens if the test is killed. If the
/// cluster is killed with it, the next playground deletes the data. Its methods
/// block, for about a second at the start, and may be called from async tests.
#[derive(Debug)]
#[must_use = "dropping a playground stops it"]
pub struct Playground {
    placement: String,
    redis_addresses: Vec<String>,
    process: Mutex<Process>,
}

/// Options of a [`Playground`].
#[derive(Clone, Debug)]
#[must_use]
pub struct PlaygroundOptions {
    stores: usize,
    program: Option<PathBuf>,
    split_keys: Vec<Bytes>,
}

/// The error of a [`Playground`].
#[derive(ThisError)]
#[non_exhaustive]
pub enum PlaygroundError {
    /// The program is not installed.
    #[error(
        "`{}` was not found. Install it with `cargo install --locked --path client/ctl` in a clone of TinyKV, \
         or set {PROGRAM_VARIABLE} to its path",
        program.display()
    )]
    NotInstalled {
        /// The name or the path of the program.
        program: PathBuf,
    },
    /// The program could not be run, or has reported an error.
    #[error("the playground has failed: {message}")]
    Failed {
        /// The cause.
        message: String,
    },
}

/// `tinykv-ctl playground`. It stops when its standard input closes, which the end of this process does too.
#[derive(Debug)]
struct Process {
    child: Child,
    replies: BufReader<ChildStdout>,
}

impl PlaygroundOptions {
    /// Creates options for one store.
    pub fn new() -> PlaygroundOptions {
        PlaygroundOptions {
            stores: 1,
            program: None,
            split_keys: Vec::new(),
        }
    }

    /// Sets the number of stores. With three, the cluster keeps serving while one is down.
    pub fn stores(self, stores: usize) -> PlaygroundOptions {
        PlaygroundOptions { stores, ..self }
    }

    /// Makes each key the first of a region before the test starts, for raw and for transactional keys. The
    /// test then crosses regions, as a large cluster does. [`RawClient::admin`](crate::RawClient::admin) splits
    /// later.
    pub fn split_at(
        mut self,
        keys: impl IntoIterator<Item = impl Into<Bytes>>,
    ) -> PlaygroundOptions {
        self.split_keys.extend(keys.into_iter().map(Into::into));
        self
    }

    /// Sets the path of `tinykv-ctl`.
    pub fn program(self, path: impl Into<PathBuf>) -> PlaygroundOptions {
        let program = Some(path.into());
        PlaygroundOptions { program, ..self }
    }
}

impl Playground {
    /// Starts a cluster with one store, and waits until it serves.
    ///
    /// # Errors
    /// Fails if `tinykv-ctl` is missing, or if the cluster is not ready within a minute.
    pub fn start() -> Result<Playground, PlaygroundError> {
        Playground::start_with(PlaygroundOptions::new())
    }

    /// Like `start`, but with options.
    ///
    /// # Errors
    /// Fails like [`Playground::start`], or if a split is refused.
    pub fn start_with(mut options: PlaygroundOptions) -> Result<Playground, PlaygroundError> {
        let split_keys = std::mem::take(&mut options.split_keys);
        let mut process = Process::spawn(options)?;
        let line = process.read_line()?;
        let placement = strings(&line, "address").next();
        let placement = placement.ok_or_else(|| failed(format!("it has printed `{line}`")))?;
        let playground = Playground {
            placement,
            redis_addresses: strings(&line, "redis").collect(),
            process: Mutex::new(process),
        };
        if !split_keys.is_empty() {
            let split = playground.split(split_keys);
            split.map_err(|error| failed(format!("cannot split: {error}")))?;
        }
        Ok(playground)
    }

    /// Returns a builder for clients of this cluster, of any kind.
    pub fn builder(&self) -> ClientBuilder {
        ClientBuilder::new(&self.placement)
    }

    /// Returns the `host:port` of placement, for a program that creates its own client.
    pub fn placement(&self) -> &str {
        &self.placement
    }

    /// Returns each store's `host:port` for Redis clients.
    pub fn redis_addresses(&self) -> &[String] {
        &self.redis_addresses
    }

    /// Kills a store with SIGKILL, unless it is down. Stores are numbered from 0, as in
    /// [`Playground::redis_addresses`].
    ///
    /// # Errors
    /// Fails if there is no such store.
    pub fn kill_store(&self, index: usize) -> Result<(), PlaygroundError> {
        self.command("kill", index)
    }

    /// Starts a store again with its data and its addresses, unless it runs. Waits until it has caught up, or
    /// only until it answers if other stores are still down.
    ///
    /// # Errors
    /// Fails if there is no such store, or if it is not ready within a minute.
    pub fn restart_store(&self, index: usize) -> Result<(), PlaygroundError> {
        self.command("start", index)
    }

    fn split(&self, keys: Vec<Bytes>) -> Result<(), AnyError> {
        let admin = self.builder().connect_blocking()?.admin();
        Ok(admin.split(KeyKind::Any, keys)?)
    }

    fn command(&self, verb: &str, index: usize) -> Result<(), PlaygroundError> {
        let count = self.redis_addresses.len();
        if index >= count {
            return Err(failed(format!(
                "there is no store {index}; the last is {}",
                count - 1
            )));
        }
        let mut process = self.process.lock();
        if let Some(input) = &mut process.child.stdin {
            let _the_missing_reply_reports_it = writeln!(input, "{verb} store-{}", index + 1);
        }
        match process.read_line()? {
            reply if reply.starts_with(r#"{"ok""#) => Ok(()),
            reply => Err(failed(reply)),
        }
    }
}

impl Process {
    fn spawn(options: PlaygroundOptions) -> Result<Process, PlaygroundError> {
        let named = std::env::var_os(PROGRAM_VARIABLE).filter(|it| !it.is_empty());
        let default = || named.unwrap_or_else(|| OsString::from("tinykv-ctl")).into();
        let program = options.program.unwrap_or_else(default);
        let mut command = Command::new(&program);
        command
            .args([
                "-o",
                "json",
                "playground",
                "--free-ports",
                "--stdin-commands",
            ])
            .arg(format!("--stores={}", options.stores))
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        for (name, _) in std::env::vars_os() {
            if name.as_encoded_bytes().starts_with(b"TINYKV_") {
                command.env_remove(name);
            }
        }
        // A test runner kills a test's whole process group. The playground must outlive that to clean up.
        #[cfg(unix)]
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        let mut child = command.spawn().map_err(|error| match error.kind() {
            io::ErrorKind::NotFound => PlaygroundError::NotInstalled { program },
            _ => failed(format!("cannot run `{}`: {error}", program.display())),
        })?;
        let replies = BufReader::new(child.stdout.take().expect("it is a pipe"));
        Ok(Process { child, replies })
    }

    /// Returns the next line of output. If the program has ended instead, the error has its explanation.
    fn read_line(&mut self) -> Result<String, PlaygroundError> {
        let mut text = String::new();
        if self.replies.read_line(&mut text).is_ok_and(|len| len > 0) {
            return Ok(text.trim_end().to_owned());
        }
        drop(self.child.stdin.take());
        if let Some(errors) = &mut self.child.stderr {
            let _a_part_will_do = errors.read_to_string(&mut text);
        }
        Err(failed(match text.trim() {
            "" => "`tinykv-ctl` has ended",
            text => text,
        }))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // A forked child of the test keeps standard input open. Such a child finds no process here itself.
        #[cfg(target_os = "linux")]
        if let Ok(None) = self.child.try_wait() {
            // The child has not been reaped, so its id cannot refer to another process.
            let id = nix::unistd::Pid::from_raw(self.child.id().cast_signed());
            let _closed_input_also_ends_it = nix::sys::signal::kill(id, nix::sys::signal::SIGTERM);
        }
        // This closes standard input first.
        let _it_has_ended_either_way = self.child.wait();
    }
}

impl Default for PlaygroundOptions {
    fn default() -> PlaygroundOptions {
        PlaygroundOptions::new()
    }
}

impl fmt::Debug for PlaygroundError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Returns the values of a field in the playground's line of JSON, which lists placement first. Addresses need
/// no escapes, so this saves every dependent a parser.
fn strings(line: &str, field: &str) -> impl Iterator<Item = String> {
    let starts = Vec::from_iter(line.split(&format!(r#""{field}":""#)).skip(1));
    starts
        .into_iter()
        .filter_map(|it| Some(it.split_once('"')?.0.to_owned()))
}

fn failed(message: impl Into<String>) -> PlaygroundError {
    let message = message.into();
    PlaygroundError::Failed { message }
}
