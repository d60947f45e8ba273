//! Injected operating system errors, at the calls for which Linux can return them.

use nix::errno::Errno;

use crate::{Call, Prng};

/// An operating system error that is not caused by the data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SystemError {
    /// `EMFILE`: the process has no file descriptor left.
    ProcessDescriptors,
    /// `ENFILE`: the system has no file descriptor left.
    MachineDescriptors,
    /// `ENOMEM`: out of memory.
    Memory,
    /// `EAGAIN`: the resource is temporarily unavailable.
    Busy,
    /// `ENOSPC`: the disk is full. In a sync, the pages that it covered never reach the disk.
    DiskFull,
    /// `EDQUOT`: the quota is exceeded. It affects the same calls as `DiskFull`.
    QuotaFull,
    /// `EIO`: an I/O error. In a sync, the pages that it covered never reach the disk.
    Io,
    /// `EOPNOTSUPP`: the file system has no hard links or no locks.
    Unsupported,
}

impl SystemError {
    /// All errors that can be transient on a working machine, for tests that enumerate them.
    pub const ALL: [SystemError; 7] = [
        SystemError::ProcessDescriptors,
        SystemError::MachineDescriptors,
        SystemError::Memory,
        SystemError::Busy,
        SystemError::DiskFull,
        SystemError::QuotaFull,
        SystemError::Io,
    ];

    /// Returns the error number.
    pub fn errno(self) -> Errno {
        match self {
            SystemError::ProcessDescriptors => Errno::EMFILE,
            SystemError::MachineDescriptors => Errno::ENFILE,
            SystemError::Memory => Errno::ENOMEM,
            SystemError::Busy => Errno::EAGAIN,
            SystemError::DiskFull => Errno::ENOSPC,
            SystemError::QuotaFull => Errno::EDQUOT,
            SystemError::Io => Errno::EIO,
            SystemError::Unsupported => Errno::EOPNOTSUPP,
        }
    }

    /// Returns the calls that can fail with this error.
    pub fn calls(self) -> &'static [Call] {
        match self {
            SystemError::ProcessDescriptors | SystemError::MachineDescriptors => &[
                Call::Create,
                Call::Open,
                Call::List,
                Call::OpenDir,
                Call::Lock,
            ],
            SystemError::Memory => &[
                Call::CreateDir,
                Call::Create,
                Call::Open,
                Call::Remove,
                Call::Rename,
                Call::Link,
                Call::List,
                Call::Stat,
                Call::OpenDir,
                Call::Lock,
                Call::Read,
                Call::Write,
                Call::SetLen,
            ],
            // `Lock` is excluded, because there `EAGAIN` means that another process holds the lock.
            SystemError::Busy => &[
                Call::Create,
                Call::Open,
                Call::List,
                Call::OpenDir,
                Call::Read,
                Call::Write,
            ],
            // Copy-on-write file systems need space for removing a name, too.
            SystemError::DiskFull | SystemError::QuotaFull => &[
                Call::CreateDir,
                Call::Create,
                Call::Remove,
                Call::Rename,
                Call::Link,
                Call::SyncDir,
                Call::Write,
                Call::SetLen,
                Call::Sync,
            ],
            SystemError::Io => &Call::ALL,
            SystemError::Unsupported => &[Call::Link, Call::Lock],
        }
    }
}

/// An error to inject, and the calls that it affects.
#[derive(Clone, Debug)]
pub struct Fault {
    error: SystemError,
    calls: &'static [Call],
    trigger: Trigger,
    /// Matching calls since the injection.
    matched_calls: u64,
}

#[derive(Clone, Copy, Debug)]
enum Trigger {
    /// Fails the calls numbered `first..=last`, counting from 1.
    Numbered { first: u64, last: u64 },
    /// Fails each call with probability `1 / one_in`.
    Chance { one_in: u64 },
}

impl Fault {
    /// Creates a fault that fails the `n`-th matching call after injection, counting from 1.
    pub fn nth(error: SystemError, n: u64) -> Fault {
        Fault::new(error, Trigger::Numbered { first: n, last: n })
    }

    /// Creates a fault that fails the `n`-th matching call after injection, and all later ones
    /// until [`super::SimEnv::clear_faults`].
    pub fn from_nth(error: SystemError, n: u64) -> Fault {
        let last = u64::MAX;
        Fault::new(error, Trigger::Numbered { first: n, last })
    }

    /// Creates a fault that fails each matching call with probability `1 / one_in`, determined by
    /// the seed.
    pub fn one_in(error: SystemError, one_in: u64) -> Fault {
        Fault::new(error, Trigger::Chance { one_in })
    }

    /// Restricts the fault to these kinds of calls. By default, all of [`SystemError::calls`]
    /// match.
    pub fn at(mut self, calls: &'static [Call]) -> Fault {
        self.calls = calls;
        self
    }

    fn new(error: SystemError, when: Trigger) -> Fault {
        Fault {
            error,
            calls: error.calls(),
            trigger: when,
            matched_calls: 0,
        }
    }

    fn should_fail(&mut self, call: Call, random: &mut Prng) -> bool {
        if !self.calls.contains(&call) {
            return false;
        }
        self.matched_calls += 1;
        match self.trigger {
            Trigger::Numbered { first, last } => (first..=last).contains(&self.matched_calls),
            Trigger::Chance { one_in } => random.chance(one_in),
        }
    }
}

/// A machine's injected faults and call counts.
#[derive(Clone, Debug)]
pub(super) struct Faults {
    pub(super) injected: Vec<Fault>,
    counts: [u64; Call::ALL.len()],
    /// A separate generator, so that injecting a fault does not change the machine's other random
    /// choices.
    random: Prng,
}

impl Faults {
    pub(super) fn new(seed: u64) -> Faults {
        Faults {
            injected: Vec::new(),
            counts: [0; Call::ALL.len()],
            random: Prng::new(!seed),
        }
    }

    /// Counts a call, and returns the error to inject into it, if any.
    pub(super) fn on_call(&mut self, call: Call) -> Option<SystemError> {
        self.counts[call as usize] += 1;
        let mut error = None;
        for fault in &mut self.injected {
            if fault.should_fail(call, &mut self.random) {
                error = error.or(Some(fault.error));
            }
        }
        error
    }

    pub(super) fn count(&self, calls: &[Call]) -> u64 {
        calls.iter().map(|call| self.counts[*call as usize]).sum()
    }

    /// Returns the number of bytes that a failed write of `len` bytes still writes.
    pub(super) fn partial_write_len(&mut self, len: usize) -> usize {
        self.random.below(len as u64) as usize
    }
}
