//! Range deletes, which wait for the locks of raw transactions as other writes do.
//!
//! A region cannot search for locks while it applies a command, so a range delete removes the locks
//! with the values. That is harmless for a lock that is not prepared: its transaction fails. A prepared
//! lock's transaction may still commit, and is then ordered before the delete. A watch would miss its
//! write, and a snapshot of the cluster could hold the delete without the transaction. The leader
//! therefore proposes a range delete only if it cannot meet a prepared lock.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tinykv_command::Operation;
use tinykv_command::locking::{Blocker, Preparation};
use tinykv_machine::raw::plan;
use tinykv_machine::raw::ranges::Range;
use tinykv_machine::raw::read::{View, ViewError};
use tinykv_machine::space::Space;
use tinykv_mutants::{Mutant, planted};

use super::RawService;
use crate::serve::ServeError;
use crate::serve::blocked::{RESPONSE_MARGIN, Waiter};
use crate::serve::call::Destination;
use crate::serve::read::FirstAttempt;
use crate::serve::routing::RegionError;
use crate::serve::write::Guard;

/// Interval at which a transaction checks whether a range delete has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

const DELETING: RegionError = RegionError::Busy {
    reason: "a range with a key of the transaction is being deleted",
    wait: POLL_INTERVAL,
};

/// The ranges of plain keys that a store is deleting. No lock in them is prepared meanwhile.
#[derive(Debug, Default)]
pub(crate) struct RangeDeletes(Mutex<Vec<Weak<Range>>>);

impl RangeDeletes {
    /// Registers a range until the returned value is dropped.
    fn register(&self, range: Range) -> Arc<Range> {
        let (range, mut all) = (Arc::new(range), self.0.lock());
        all.retain(|it| it.strong_count() > 0);
        all.push(Arc::downgrade(&range));
        range
    }

    /// Returns whether one of the locks is in a registered range.
    fn contain_any(&self, locks: &[Preparation]) -> bool {
        let all = self.0.lock();
        all.iter().filter_map(Weak::upgrade).any(|range| {
            let mut keys = locks.iter().map(|lock| &lock.key);
            keys.any(|key| *key >= range.lower && (range.upper.is_empty() || *key < range.upper))
        })
    }
}

impl RawService {
    /// Deletes the keys of a range within one region.
    pub(super) async fn delete_range(
        &self,
        to: &Destination,
        range: Range,
    ) -> Result<(), ServeError> {
        let operation = plan::delete_range(to.space, &range.lower, &range.upper)?;
        // The keys of a keyspace have no locks.
        if to.space == Space::Keyspace
            || operation.is_nothing()
            || planted(Mutant::RangeDeleteIgnoresLocks)
        {
            return self.execute_write(to, operation).await.map(drop);
        }
        let (target, mut waiter) = (&to.target, Waiter::default());
        loop {
            // 1. Hold back preparations. One that is already on its way has a lock, which step 2 finds.
            let term = self.check_local_leader(target)?.view().term;
            let registered = self.range_deletes.register(range.clone());
            // 2. Wait for the range's locks. Their transactions must be able to prepare them.
            if let Some(blocker) = self.first_lock(to, range.clone()).await? {
                drop(registered);
                waiter.wait(self, target, &blocker, to.deadline).await?;
                continue;
            }
            // 3. Propose in the same term, because another leader would not have held anything back.
            let keep = move |_: &mut Operation| Some(Box::new(registered) as Guard);
            let written = self.write_in_term(target, operation, to.deadline, term, Box::new(keep));
            return written.await.map(drop);
        }
    }

    /// Waits until no range with one of these locks is being deleted.
    pub(super) async fn await_range_deletes(
        &self,
        locks: &[Preparation],
        deadline: Duration,
    ) -> Result<(), RegionError> {
        let platform = &self.shared.platform;
        while self.range_deletes.contain_any(locks) {
            if platform.now() + RESPONSE_MARGIN >= deadline {
                return Err(DELETING);
            }
            tinykv_machine::probe::hit("preparation_met_range_delete");
            platform.sleep(POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Returns the first lock in the region's part of a range.
    async fn first_lock(
        &self,
        to: &Destination,
        range: Range,
    ) -> Result<Option<Blocker>, ServeError> {
        let find = move |view: &View<'_>| {
            let keys = Space::Plain.clamp(view.region, &range.lower, &range.upper);
            match keys.map(|keys| view.check_unlocked(&keys)) {
                Some(Err(ViewError::Blocked(blocker))) => Ok(Some(blocker)),
                Some(Err(error)) => Err(error),
                Some(Ok(())) | None => Ok(None),
            }
        };
        let (target, first) = (&to.target, FirstAttempt::Disk);
        self.read(target, to.deadline, first, |_| Ok(()), find, |_, _| {})
            .await
    }
}
