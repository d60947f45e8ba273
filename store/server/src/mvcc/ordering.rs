//! Validates the transaction timestamps that clients send, and supports those that this store
//! chooses.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use tinykv_command::{Operation, Percolator, Reply};
use tinykv_machine::limits::RequestError;
use tinykv_mutants::{Mutant, planted};
use tinykv_raft::GroupId;
use tinykv_raft::Term;
use tinykv_transaction::Timestamp;
use tinykv_transaction::command::Prewrite;

use super::MvccService;
use super::commits::ReadKeys;
use super::commits::{OpenCommit, OpenCommits};
use super::timestamps::Leadership;
use crate::serve::ServeError;
use crate::serve::call::Destination;
use crate::serve::routing::RegionError;
use crate::serve::routing::Target;
use crate::serve::write::Guard;

/// Maximum amount by which a timestamp may exceed this store's placement time without being
/// verified with placement, in milliseconds.
const AHEAD_MS_MAX: u64 = 100;

/// Interval at which a reader that waits for a commit rechecks that this store is still the leader.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The leader's state for a commit whose timestamp it chooses.
pub(crate) struct CommitAttempt {
    /// The command is proposed in this term or not at all.
    pub(crate) term: Term,
    /// The registered commit, if the command already has its timestamp. A prewrite gets one when it
    /// is proposed.
    pub(crate) registered: Option<OpenCommit>,
}

impl MvccService {
    /// Executes a commit whose timestamp this store chooses. The commit stays open until the outcome
    /// of its command is known.
    pub(crate) async fn write_commit(
        &self,
        target: &Target,
        operation: Operation,
        deadline: Duration,
        chooser: CommitAttempt,
    ) -> Result<Reply, ServeError> {
        // The timestamp is chosen just before the proposal, so that the commit stays open only briefly.
        let finish = |operation: &mut Operation| {
            let commit = match operation {
                Operation::Percolator(Percolator::Prewrite(prewrite)) => {
                    choose_commit_timestamp(&self.state.commits, target.region, prewrite)
                }
                _ => chooser.registered?,
            };
            Some(Box::new(commit) as Guard)
        };
        self.write_in_term(target, operation, deadline, chooser.term, Box::new(finish))
            .await
    }

    /// Registers a read at `version` and waits for the open commits that it may have to see. The
    /// reader must take its snapshot afterwards.
    pub(crate) fn await_commits(
        &self,
        to: &Destination,
        version: Timestamp,
        wanted: &ReadKeys,
    ) -> impl Future<Output = Result<(), ServeError>> {
        // Holding the history cannot help a reader that the safe point has passed.
        if version >= self.shared.cluster.gc_watermarks().0 {
            self.shared
                .long_reads
                .on_read(version, self.time(), self.shared.platform.now());
        }
        self.await_commits_without_history(to, version, wanted)
    }

    /// Like [`Self::await_commits`], for a caller that reads no old versions and must not hold them.
    pub(crate) async fn await_commits_without_history(
        &self,
        to: &Destination,
        version: Timestamp,
        wanted: &ReadKeys,
    ) -> Result<(), ServeError> {
        if version == Timestamp::MAX {
            return Ok(());
        }
        self.check_allocated(to, version).await?;
        let fates = self
            .state
            .commits
            .register_read(to.target.region, version, wanted);
        for fate in fates {
            tinykv_machine::probe::hit("read_waited_for_a_commit");
            let mut known = pin!(fate.wait());
            loop {
                tokio::select! {
                    biased;
                    () = &mut known => break,
                    () = self.shared.platform.sleep(LEADER_CHECK_INTERVAL) => {}
                }
                // Stop waiting if leadership has moved: the new leader has either applied the
                // command or never will.
                self.check_local_leader(&to.target)?;
                if self.shared.platform.now() + LEADER_CHECK_INTERVAL >= to.deadline {
                    return Err(RegionError::StaleCommand.into());
                }
            }
        }
        Ok(())
    }

    /// Ensures that timestamps chosen here are later than all reads served by the region's earlier
    /// leaders. Returns the term in which this store leads.
    pub(crate) async fn sync_max_timestamp(&self, to: &Destination) -> Result<Term, ServeError> {
        let entry = self.check_local_leader(&to.target)?;
        let term = entry.view().term;
        let leadership = Leadership {
            term,
            version: to.target.epoch.version,
        };
        let timestamps = &self.state.timestamps;
        let is_covered = timestamps.is_synced(to.target.region, leadership);
        if !is_covered && !planted(Mutant::EarlierReadersForgotten) {
            self.allocate_timestamp(to).await?;
            let directory = self.shared.platform.directory();
            timestamps.mark_synced(to.target.region, leadership, |it| {
                directory.group(it).is_some()
            });
        }
        Ok(term)
    }

    /// Refuses a timestamp that placement has not allocated. A commit far in the future would be
    /// invisible to readers and block every later writer of its key. A read far in the future would
    /// push all later commits beyond the other readers.
    pub(crate) async fn check_allocated(
        &self,
        to: &Destination,
        timestamp: Timestamp,
    ) -> Result<(), ServeError> {
        if !timestamp.is_valid()
            || timestamp <= self.state.commits.latest()
            || planted(Mutant::FutureBelieved)
        {
            return Ok(());
        }
        let drawn_ms = self.state.timestamps.time_ms(self.shared.platform.now());
        let time_ms = self.time().0.max(drawn_ms);
        if timestamp.physical_ms() <= time_ms.saturating_add(AHEAD_MS_MAX) {
            return Ok(());
        }
        if timestamp <= self.allocate_timestamp(to).await? {
            Ok(())
        } else {
            Err(RequestError::FutureTimestamp(timestamp).into())
        }
    }

    /// Gets a new timestamp from placement, and records it like a read timestamp.
    pub(crate) async fn allocate_timestamp(
        &self,
        to: &Destination,
    ) -> Result<Timestamp, ServeError> {
        let platform = &self.shared.platform;
        let patience = to.deadline.saturating_sub(platform.now());
        let drawn = tokio::select! {
            biased;
            drawn = self.state.timestamps.allocate(platform.as_ref()) => drawn.ok(),
            () = platform.sleep(patience) => None,
        };
        // Clients retry after this error.
        let drawn = drawn.ok_or(RegionError::StaleCommand)?;
        self.state.commits.observe_timestamp(drawn);
        Ok(drawn)
    }
}

/// Registers a transaction's commit, and writes the chosen timestamp into the command.
fn choose_commit_timestamp(
    commits: &Arc<OpenCommits>,
    region: GroupId,
    prewrite: &mut Prewrite,
) -> OpenCommit {
    let latest = prewrite.start.max(prewrite.for_update);
    let earliest = latest.next().max(prewrite.min_commit);
    let keys = prewrite.mutations.iter().map(|it| it.key.clone());
    let commit = commits.register_commit(region, keys.collect(), earliest);
    prewrite.chosen = commit.timestamp();
    commit
}
