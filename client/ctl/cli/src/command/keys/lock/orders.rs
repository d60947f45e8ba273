//! The messages from `lock` to its [guard](super::guard): one line with the [`Plan`], and then [`Order`]s.

use std::ffi::OsString;
use std::time::Duration;

use libc::{c_int, pid_t};
use serde::{Deserialize, Serialize};

/// The job to run.
#[derive(Debug, Deserialize, Serialize)]
pub(super) struct Plan {
    /// The program and its arguments.
    pub(super) words: Vec<OsString>,
    /// The process group to join, or `None` for a new one.
    pub(super) group: Option<pid_t>,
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
    Signal(c_int),
    /// The terminal has sent this signal to the whole process group of `lock`.
    TerminalSignal(c_int),
}

impl Order {
    pub(super) const BYTES: usize = 8;

    /// The lowest byte is the kind, and the others are the value.
    pub(super) fn encode(self) -> [u8; Order::BYTES] {
        let (kind, value) = match self {
            Order::Lease(time) => (0, time.as_millis() as u64),
            Order::Signal(number) => (1, number as u64),
            Order::TerminalSignal(number) => (2, number as u64),
        };
        (value << 8 | kind).to_le_bytes()
    }

    pub(super) fn decode(bytes: [u8; Order::BYTES]) -> Order {
        let value = u64::from_le_bytes(bytes) >> 8;
        match bytes[0] {
            0 => Order::Lease(Duration::from_millis(value)),
            1 => Order::Signal(value as c_int),
            _ => Order::TerminalSignal(value as c_int),
        }
    }
}
