//! The messages from `lock` to its [guard](super::guard): one line with the [`Plan`], and then [`Order`]s.

use std::ffi::OsString;
use std::time::Duration;

use nix::sys::signal::Signal;
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

/// The job to run.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Plan {
    /// The program and its arguments.
    pub(super) words: Vec<OsString>,
    /// The process group to join, or `None` for a new one.
    pub(super) group: Option<i32>,
    /// The time until the lock is lost.
    pub(super) lease: Duration,
    /// The time between SIGTERM and SIGKILL if the lock is lost.
    pub(super) grace: Duration,
    /// Whether the job ends with the command's own process.
    pub(super) leaves_background: bool,
}

/// A message about a running job. Its size is fixed, so that a signal handler can send it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// The lock is lost after this time, unless another such order follows.
    Lease(Duration),
    /// `lock` has received this signal.
    Signal(Signal),
    /// The terminal has sent this signal to the whole process group of `lock`.
    TerminalSignal(Signal),
}

impl Plan {
    /// Returns the process group to join.
    pub(super) fn group(&self) -> Option<Pid> {
        self.group.map(Pid::from_raw)
    }
}

impl Order {
    pub(super) const BYTES: usize = 8;

    /// The lowest byte is the kind, and the others are the value.
    pub(super) fn encode(self) -> [u8; Order::BYTES] {
        let (kind, value) = match self {
            Order::Lease(time) => (0, time.as_millis() as u64),
            Order::Signal(signal) => (1, signal as u64),
            Order::TerminalSignal(signal) => (2, signal as u64),
        };
        (value << 8 | kind).to_le_bytes()
    }

    pub(super) fn decode(bytes: [u8; Order::BYTES]) -> Order {
        let value = u64::from_le_bytes(bytes) >> 8;
        let signal = || Signal::try_from(value as i32).expect("`lock` has encoded a signal");
        match bytes[0] {
            0 => Order::Lease(Duration::from_millis(value)),
            1 => Order::Signal(signal()),
            _ => Order::TerminalSignal(signal()),
        }
    }
}
