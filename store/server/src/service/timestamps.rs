//! The timestamps of transactions: those that clients bring, and those that this store chooses.

use std::pin::pin;
use std::time::Duration;

use tinykv_mutants::{Mutant, planted};
use tinykv_raft::Term;
use tinykv_transaction::Timestamp;

use super::call::Destination;
use super::{Calls, Failed};
use crate::checks::RegionError;
use crate::commits::Wanted;
use crate::limits::Refused;

/// How far a timestamp may be ahead of placement's time as this store knows it, in milliseconds, before
/// placement is asked.
const AHEAD_MS_MAX: u64 = 100;

/// Time after which a reader that waits for a commit looks whether it waits at the right place.
const LOOK_INTERVAL: Duration = Duration::from_millis(50);

impl Calls {
    /// A reader at this version comes: it waits for the commits that it may have to see. Its snapshot is to be
    /// taken after this.
    pub(super) async fn await_commits(
        &self,
        to: &Destination,
        version: Timestamp,
        wanted: &Wanted,
    ) -> Result<(), Failed> {
        if version == Timestamp::MAX {
            return Ok(());
        }
        self.check_drawn(to, version).await?;
        let now = self.shared.platform.now();
        self.shared.long_reads.on_read(version, self.time(), now);
        let fates = self.shared.commits.read(to.target.region, version, wanted);
        for fate in fates {
            crate::probe::hit("read_waited_for_a_commit");
            let mut known = pin!(fate.known());
            loop {
                tokio::select! {
                    biased;
                    () = &mut known => break,
                    () = self.shared.platform.sleep(LOOK_INTERVAL) => {}
                }
                // Whoever leads now has applied the command, or it never will be.
                self.check_here(&to.target)?;
                if self.shared.platform.now() + LOOK_INTERVAL >= to.deadline {
                    return Err(RegionError::StaleCommand.into());
                }
            }
        }
        Ok(())
    }

    /// Sees to it that timestamps chosen here are later than those of all readers whom earlier leaders of the
    /// region have served. Returns the term in which this store leads.
    pub(super) async fn cover_earlier_leaders(&self, to: &Destination) -> Result<Term, Failed> {
        let entry = self.check_here(&to.target)?;
        let term = entry.view().term;
        let leadership = (term, to.target.epoch.version);
        let timestamps = &self.shared.timestamps;
        let is_covered = timestamps.covers(to.target.region, leadership);
        if !is_covered && !planted(Mutant::EarlierReadersForgotten) {
            self.draw(to).await?;
            timestamps.cover(to.target.region, leadership);
        }
        Ok(term)
    }

    /// Refuses a timestamp that placement has not given out. What is committed far ahead would be seen by no
    /// reader and stop every later writer of its key, and a read far ahead would push all later commits beyond
    /// the other readers.
    pub(super) async fn check_drawn(
        &self,
        to: &Destination,
        timestamp: Timestamp,
    ) -> Result<(), Failed> {
        if !timestamp.is_point()
            || timestamp <= self.shared.commits.latest()
            || planted(Mutant::FutureBelieved)
        {
            return Ok(());
        }
        let drawn_ms = self.shared.timestamps.time_ms(self.shared.platform.now());
        let time_ms = self.time().0.max(drawn_ms);
        if timestamp.physical_ms() <= time_ms.saturating_add(AHEAD_MS_MAX) {
            return Ok(());
        }
        match timestamp <= self.draw(to).await? {
            true => Ok(()),
            false => Err(Refused::FromTheFuture(timestamp).into()),
        }
    }

    /// A new timestamp. It counts as one that a reader has brought.
    pub(super) async fn draw(&self, to: &Destination) -> Result<Timestamp, Failed> {
        let platform = &self.shared.platform;
        let patience = to.deadline.saturating_sub(platform.now());
        let drawn = tokio::select! {
            biased;
            drawn = self.shared.timestamps.draw(platform.as_ref()) => drawn.ok(),
            () = platform.sleep(patience) => None,
        };
        // Clients ask again after this error.
        let drawn = drawn.ok_or(RegionError::StaleCommand)?;
        self.shared.commits.raise(drawn);
        Ok(drawn)
    }
}
