//! Who may propose: a budget of bytes, the pressure of the engine, and room on the disk.
//!
//! Everything is checked before a command is proposed, so that a refusal means "definitely not
//! applied". Short shortages are waited out here, because several clients hand a busy server
//! straight to their user; longer ones are refused with a hint when to come back (F2, D8). The
//! smooth braking long before the engine's limit is the node's.

use std::sync::Arc;
use std::time::Duration;

use tinykv_lsm::{Lsm, Pressure, PressureCause};
use tinykv_node::memory::{Memory, Room, Shares};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

use crate::checks::RegionError;
use crate::command::transaction::Change;
use crate::command::{Operation, Percolator};
use crate::limits::COMMAND_BYTES_MAX;
use crate::platform::PlatformFuture;

/// What a command costs beside its bytes.
const COMMAND_OVERHEAD: usize = 512;

/// The budget is counted in units of so many bytes.
const UNIT: usize = 1 << 10;

/// Longest time a command waits for admission.
const WAIT_MAX: Duration = Duration::from_millis(800);

/// Time between two looks at the engine while it admits nothing.
const LOOK_INTERVAL: Duration = Duration::from_millis(10);

/// When to come back after a refusal.
const COME_BACK: Duration = Duration::from_millis(200);

/// Why requests wait although nothing else is short.
const MEMORY_IS_SHORT: &str = "the store is short of memory";

/// Admits commands.
#[derive(Debug)]
pub struct Admission {
    lsm: Lsm,
    /// Of [`Shares::commands`].
    budget: Arc<Semaphore>,
    memory: Memory,
}

/// Held while a command is under way.
#[derive(Debug)]
pub struct Permit {
    _budget: OwnedSemaphorePermit,
    _room: Room,
}

impl Admission {
    /// Nothing is under way.
    pub fn new(lsm: Lsm, shares: &Shares, memory: Memory) -> Admission {
        let units = usize::try_from(shares.commands).unwrap_or(usize::MAX) / UNIT;
        Admission {
            lsm,
            budget: Arc::new(Semaphore::new(units.min(Semaphore::MAX_PERMITS))),
            memory,
        }
    }

    /// Waits while memory is short, but not for long: there is always some progress.
    pub async fn wait_for_memory(&self) {
        self.memory.settled(WAIT_MAX).await;
    }

    /// Waits, but not past `patience`, until there is memory to read and answer.
    pub async fn admit_read(&self, patience: Duration) -> Result<Room, RegionError> {
        self.room(None, patience).await
    }

    async fn room(&self, bytes: Option<usize>, patience: Duration) -> Result<Room, RegionError> {
        let room = self.memory.room(bytes, patience.min(WAIT_MAX)).await;
        room.ok_or(RegionError::Busy {
            reason: MEMORY_IS_SHORT,
            wait: COME_BACK,
        })
    }

    /// Waits, but not past `patience`, until a command of so many bytes may be proposed.
    pub async fn admit<'a>(
        &self,
        bytes: usize,
        patience: Duration,
        sleep: impl Fn(Duration) -> PlatformFuture<'a, ()>,
    ) -> Result<Permit, RegionError> {
        debug_assert!(bytes <= COMMAND_BYTES_MAX, "refused by limits before");
        let units = (bytes + COMMAND_OVERHEAD).div_ceil(UNIT);
        let units = u32::try_from(units).expect("commands are limited");
        let admitted = async {
            while self.lsm.pressure().fraction >= 1.0 {
                sleep(LOOK_INTERVAL).await;
            }
            let permit = Arc::clone(&self.budget).acquire_many_owned(units).await;
            permit.expect("the budget is never closed")
        };
        let room = self.room(Some(bytes), patience).await?;
        tokio::select! {
            biased;
            permit = admitted => Ok(Permit {
                _budget: permit,
                _room: room,
            }),
            () = sleep(patience.min(WAIT_MAX)) => Err(RegionError::Busy {
                reason: shortage(self.lsm.pressure()),
                wait: COME_BACK,
            }),
        }
    }
}

/// Whether a command may be proposed while the disk is nearly full: what frees space goes on.
pub fn frees_space(operation: &Operation) -> bool {
    match operation {
        Operation::Put(_)
        | Operation::BatchPut(_)
        | Operation::Ingest(_)
        | Operation::IngestNew(_)
        | Operation::CompareAndSwap { .. }
        | Operation::Increment { .. }
        | Operation::Append { .. }
        | Operation::PutIf { .. }
        | Operation::Expire { .. } => false,
        Operation::AdvanceTime
        | Operation::RaiseSafePoint(_)
        | Operation::DropBodies(_)
        | Operation::Destroy { .. }
        | Operation::Delete { .. }
        | Operation::BatchDelete { .. }
        | Operation::Remove { .. }
        | Operation::DeleteRange { .. } => true,
        Operation::Transaction(transaction) => {
            let mut steps = transaction.steps.iter();
            steps.all(|step| matches!(step.change, Change::Read | Change::Remove))
        }
        // Commands that end a transaction go on: readers wait for its locks.
        Operation::Locking(command) => !command.acquires(),
        Operation::Percolator(command) => {
            !matches!(command, Percolator::Prewrite(_) | Percolator::LockKeys(_))
        }
    }
}

fn shortage(pressure: Pressure) -> &'static str {
    match pressure.cause {
        PressureCause::None => "too many bytes are being written to this store",
        PressureCause::Memtables => "flushing to disk is behind",
        PressureCause::LevelZero | PressureCause::Debt => "compaction is behind",
    }
}

#[cfg(test)]
mod tests {
    use tinykv_env::OsEnv;
    use tinykv_lsm::LsmOptions;

    use super::*;

    fn sleep(time: Duration) -> PlatformFuture<'static, ()> {
        Box::pin(tokio::time::sleep(time))
    }

    #[tokio::test]
    async fn the_budget_is_given_back_and_nobody_waits_past_patience() {
        let dir = tempfile::tempdir().expect("temp dir");
        let lsm = Lsm::open(OsEnv::shared(), dir.path(), LsmOptions::default()).expect("open");
        let shares = Shares::of(1 << 30);
        let admission = Admission::new(lsm, &shares, Memory::new(&shares));
        let large = COMMAND_BYTES_MAX;
        let patience = Duration::from_secs(10);
        let mut permits = Vec::new();
        for _ in 0..shares.commands as usize / (large + COMMAND_OVERHEAD) {
            permits.push(admission.admit(large, patience, sleep).await.expect("room"));
        }
        let refused = admission
            .admit(large, Duration::from_millis(5), sleep)
            .await;
        let refused = refused.expect_err("no room");
        assert!(matches!(refused, RegionError::Busy { .. }), "{refused:?}");
        permits.pop();
        admission
            .admit(large, patience, sleep)
            .await
            .expect("room again");
    }
}
