//! Reads that ask no other store, because a log entry or a later confirmed read checks their result.
//!
//! A leader first applies its own commit index. Its snapshot then has all that its term had committed when
//! the call arrived, and only a successor could make it stale. The rule of confirmed reads accepts its
//! answers in any order, so a majority can still rule that out afterwards.

use std::sync::Arc;
use std::time::Duration;

use tinykv_machine::probe;
use tinykv_machine::raw::read::{View, ViewError};
use tinykv_mutants::{Mutant, planted};
use tinykv_node::regions::directory::RegionEntry;
use tinykv_node::regions::traffic::Traffic;
use tinykv_raft::Term;
use tinykv_replica::{ReadState, Region};

use super::confirmed::addressed_region;
use super::work::TypedWork;
use super::{FirstAttempt, Freshness, RangeCheck, RegionSnapshot};
use crate::serve::metrics::Kind;
use crate::serve::routing::{RegionError, Target};
use crate::serve::{Calls, ServeError};

/// The assumption under which a read is linearizable, until [`Calls::confirm_read`] has checked it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unconfirmed {
    /// The read was confirmed after all, or had a lease.
    Nothing,
    /// The leader of this term had no successor.
    Leader(Term),
    /// The follower had all writes. That cannot be confirmed afterwards.
    Follower,
}

impl Calls {
    /// Like [`Calls::read`], but the answer may be stale. Every later read sees all that it has seen.
    /// Errors are those of a confirmed read.
    pub(crate) async fn read_unconfirmed<T: Send + 'static>(
        &self,
        target: &Target,
        deadline: Duration,
        first: FirstAttempt,
        inside: impl Fn(&Arc<Region>) -> Result<(), RegionError> + Sync,
        work: impl Fn(&View<'_>) -> Result<T, ViewError> + Clone + Send + 'static,
        count: impl FnOnce(&T, &Traffic),
    ) -> Result<(T, Unconfirmed), ServeError> {
        let (mut work, mut read) = (TypedWork::new(work), Unconfirmed::Nothing);
        let outcome = self
            .try_read(target, deadline, first, &inside, &mut work, Some(&mut read))
            .await;
        self.count(Kind::Read, &outcome);
        let (entry, answer) = (outcome?, work.into_answer());
        count(&answer, entry.traffic());
        Ok((answer, read))
    }

    /// Succeeds if the answer of [`Calls::read_unconfirmed`] was not stale. After an error, the client
    /// repeats its call.
    pub(crate) async fn confirm_read(
        &self,
        target: &Target,
        read: Unconfirmed,
        deadline: Duration,
    ) -> Result<(), ServeError> {
        let term = match read {
            Unconfirmed::Leader(term) if !planted(Mutant::TurnUnconfirmed) => term,
            Unconfirmed::Leader(_) | Unconfirmed::Nothing => return Ok(()),
            Unconfirmed::Follower => return Err(self.redirect(target).into()),
        };
        let entry = self.check_local_leader(target)?;
        let freshness = Freshness::Leader(self.arrival());
        if !Box::pin(self.await_freshness(&entry, freshness, deadline)).await {
            self.read_index(target, deadline).await?;
        }
        // Terms only rise, so this shows that the confirmed leadership is the one that has read.
        if entry.reads().with(ReadState::progress).term != term {
            return Err(RegionError::StaleCommand.into());
        }
        probe::hit("unconfirmed_read_confirmed");
        Ok(())
    }

    /// Takes a snapshot without a question, and sets `read` to its assumption. Returns `None` if the read
    /// needs a confirmation first.
    pub(super) async fn unconfirmed_snapshot(
        &self,
        entry: &RegionEntry,
        target: &Target,
        deadline: Duration,
        inside: &RangeCheck<'_>,
        read: &mut Unconfirmed,
    ) -> Option<RegionSnapshot> {
        let region = addressed_region(&entry.view(), target, inside)?;
        let progress = entry.reads().with(ReadState::progress);
        let assumption = if progress.leads {
            let commit = progress.commit.index;
            if progress.applied < commit
                && !entry.await_applied(commit, deadline, &self.shell()).await
            {
                return None;
            }
            Unconfirmed::Leader(progress.term)
        } else {
            // A call for the leader must be able to confirm its answer.
            target.staleness_max.map(|_| Unconfirmed::Follower)?
        };
        let now = self.shared.platform.now();
        let taken = self.fresh_snapshot(entry, &region, Freshness::Unconfirmed, now);
        // Only a confirmed state may refuse a client.
        let taken = taken.ok().filter(|it| !it.is_closed)?;
        *read = assumption;
        Some(taken)
    }
}
