//! Ends a read on the pool once its caller has left or its deadline has passed.

use std::cell::Cell;
use std::fmt;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tinykv_command::limits::Allowance;

use crate::context::platform::Platform;
use crate::serve::admission::memory::CallMemory;

/// A read asks after each key. The clock is read once for this many.
const CHECKS_PER_CLOCK_READ: u64 = 64;

/// Lives as long as the future of a call, which is dropped when the client cancels or disconnects.
#[derive(Default)]
pub(super) struct Caller(Arc<()>);

/// The memory and the time of a read on another thread than its caller's.
pub(super) struct PoolAllowance {
    pub(super) memory: CallMemory,
    caller: Weak<()>,
    platform: Arc<dyn Platform>,
    deadline: Duration,
    checks: Cell<u64>,
}

impl Caller {
    pub(super) fn allow(
        &self,
        memory: CallMemory,
        platform: Arc<dyn Platform>,
        deadline: Duration,
    ) -> PoolAllowance {
        PoolAllowance {
            memory,
            caller: Arc::downgrade(&self.0),
            platform,
            deadline,
            checks: Cell::new(0),
        }
    }
}

impl Allowance for PoolAllowance {
    fn grow_to(&self, bytes: usize) -> bool {
        self.memory.grow_to(bytes)
    }

    fn refused_bytes(&self) -> usize {
        self.memory.refused_bytes()
    }

    fn has_ended(&self) -> bool {
        self.checks.update(|it| it + 1);
        let reads_clock = self.checks.get().is_multiple_of(CHECKS_PER_CLOCK_READ);
        self.caller.strong_count() == 0 || (reads_clock && self.platform.now() > self.deadline)
    }
}

impl fmt::Debug for PoolAllowance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.memory.fmt(f)
    }
}
