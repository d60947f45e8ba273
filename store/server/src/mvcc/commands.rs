//! The per-region operations of MVCC transactions.

use std::sync::Arc;

use bytes::Bytes;
use tinykv_command::value::PlacementTime;
use tinykv_command::{Operation, Reply};
use tinykv_machine::batch::Progress;
use tinykv_machine::cost;
use tinykv_machine::limits::{self, RequestError};
use tinykv_machine::mvcc::{KeyRange, KeyRead, PageLimit};
use tinykv_machine::raw::plan;
use tinykv_machine::raw::read::{Order, Values, View, ViewError};
use tinykv_machine::space::{self, Space};
use tinykv_mutants::{Mutant, planted};
use tinykv_node::regions::traffic::Traffic;
use tinykv_replica::Region;
use tinykv_transaction::answer::{Answer, Refusal};
use tinykv_transaction::command::Prewrite;
use tinykv_transaction::record::Lock;
use tinykv_transaction::{Command, Reader};

use super::MvccService;
use super::commits::ReadKeys;
use super::ordering::CommitAttempt;
use crate::serve::call::Destination;
use crate::serve::read::FirstAttempt;
use crate::serve::routing::RegionError;
use crate::serve::{ServeError, load};

/// Maximum number of keys per log entry, for requests that may name any number. Each key is looked
/// up when the entry is applied.
pub(crate) const KEYS_MAX: usize = 1024;

/// The locks that a store reads at once to resolve them.
pub(crate) const LOCKS_PAGE: PageLimit = PageLimit {
    keys: KEYS_MAX,
    bytes: 2 << 20,
};

/// The outcome of a command, or the reasons it was rejected without effect.
pub(crate) type Outcome = Result<Answer, Vec<Refusal>>;

impl MvccService {
    /// Reads one key at the reader's timestamp.
    pub(crate) async fn read_key(
        &self,
        to: &Destination,
        reader: Reader,
        key: Bytes,
    ) -> Result<KeyRead, ServeError> {
        let mut shown = self.read_keys(to, reader, vec![key], usize::MAX).await?;
        Ok(shown.pop().map_or(KeyRead::Nothing, |(_, shown)| shown))
    }

    /// Reads several keys at the reader's timestamp. It leaves out the rest once the results have `bytes_max` bytes.
    pub(crate) async fn read_keys(
        &self,
        to: &Destination,
        reader: Reader,
        keys: Vec<Bytes>,
        bytes_max: usize,
    ) -> Result<Vec<(Bytes, KeyRead)>, ServeError> {
        check_keys(to.space, &keys)?;
        let wanted = ReadKeys::Keys(keys.clone());
        let to = self.register_read(*to, reader.version, &wanted).await?;
        let asked = keys.clone();
        let progress = Progress::up_to(bytes_max);
        let read = move |view: &View<'_>| -> Result<Vec<_>, ViewError> {
            view.check_version(reader.version)?;
            let size = |key: &[u8], shown: &KeyRead| shown.response_bytes(key);
            let shown = progress.read(view, &keys, |key| view.read_key(&reader, key), size)?;
            Ok(shown.map(|(key, shown)| (key.clone(), shown)).collect())
        };
        self.read(
            &to.target,
            to.deadline,
            FirstAttempt::Memory,
            |region| check_in_region(region, &asked),
            read,
            |shown, traffic| record_read(traffic, shown.len(), shown),
        )
        .await
    }

    /// Reads the keys of a range at the reader's timestamp, clamped to the region.
    pub(crate) async fn read_range(
        &self,
        to: &Destination,
        reader: Reader,
        range: KeyRange,
        order: Order,
        limit: PageLimit,
        values: Values,
    ) -> Result<Vec<(Bytes, KeyRead)>, ServeError> {
        let wanted = ReadKeys::Range(range.clone());
        let to = self.register_read(*to, reader.version, &wanted).await?;
        let read = move |view: &View<'_>| {
            view.check_version(reader.version)?;
            view.read_range(&reader, &range, order, limit, values)
        };
        self.read(
            &to.target,
            to.deadline,
            FirstAttempt::for_scan(limit.keys),
            |_| Ok(()),
            read,
            |shown, traffic| record_read(traffic, 1, shown),
        )
        .await
    }

    /// Returns a page of the matching locks in a range, clamped to the region, and the key to
    /// resume from.
    pub(crate) async fn locks(
        &self,
        to: &Destination,
        range: KeyRange,
        limit: PageLimit,
        wanted: impl Fn(&Lock) -> bool + Clone + Send + 'static,
    ) -> Result<(Vec<(Bytes, Lock)>, Bytes), ServeError> {
        let read = move |view: &View<'_>| view.locks(&range, limit, &wanted);
        self.read(
            &to.target,
            to.deadline,
            FirstAttempt::Disk,
            |_| Ok(()),
            read,
            |(locks, _), traffic| traffic.on_read(1, locks.len() as u64, 0),
        )
        .await
    }

    /// Returns the locks on the given keys.
    pub(crate) async fn locks_on(
        &self,
        to: &Destination,
        keys: Vec<Bytes>,
    ) -> Result<Vec<(Bytes, Lock)>, ServeError> {
        let asked = keys.clone();
        self.read(
            &to.target,
            to.deadline,
            FirstAttempt::Memory,
            |region| check_in_region(region, &asked),
            move |view| view.locks_on(&keys),
            |locks: &Vec<_>, traffic| traffic.on_read(1, locks.len() as u64, 0),
        )
        .await
    }

    /// Removes the keys of a range, clamped to the region. Returns the key to resume from, which is
    /// empty if the range is complete.
    pub(crate) async fn destroy(
        &self,
        to: &Destination,
        range: KeyRange,
    ) -> Result<Bytes, ServeError> {
        Space::Plain.check_bound(&range.lower)?;
        Space::Plain.check_bound(&range.upper)?;
        let operation = Operation::Destroy {
            start: range.lower,
            end: range.upper,
        };
        let written = self.write(&to.target, operation, PlacementTime(0), to.deadline);
        match written.await? {
            Reply::Destroyed(rest) => Ok(rest),
            _ => unreachable!("a range that was removed is answered by where it goes on"),
        }
    }

    /// Proposes a command and returns its outcome.
    pub(crate) async fn propose(
        &self,
        to: &Destination,
        command: Command,
    ) -> Result<Outcome, ServeError> {
        self.check_command(to, &command).await?;
        let waits = &self.state.lock_waits;
        let may_release = !waits.is_empty() && command.may_release();
        let keys = may_release.then(|| command.keys().cloned().collect::<Vec<_>>());
        let commits = matches!(command, Command::Commit { .. });
        let operation = plan::check_size(Operation::Percolator(command))?;
        let written = self.write(&to.target, operation, PlacementTime(0), to.deadline);
        let outcome = if commits {
            outcome(written.await)?
        } else {
            outcome(make_retryable(written.await))?
        };
        waits.on_released(keys.iter().flatten());
        Ok(outcome)
    }

    /// Prewrites a transaction's keys. Chooses the commit timestamp if the client leaves that to
    /// the store.
    pub(crate) async fn prewrite(
        &self,
        to: &Destination,
        prewrite: Prewrite,
    ) -> Result<Outcome, ServeError> {
        if prewrite.reveals_existence() {
            // A refusal reveals the keys' state to the client, so wait for open commits as a reader
            // does.
            let keys = prewrite.mutations.iter().map(|it| it.key.clone());
            let keys = ReadKeys::Keys(keys.collect());
            self.await_commits(to, prewrite.start, &keys).await?;
        }
        if !prewrite.is_async && !prewrite.is_one_phase {
            return self.propose(to, Command::Prewrite(prewrite)).await;
        }
        let command = Command::Prewrite(prewrite);
        self.check_command(to, &command).await?;
        let operation = plan::check_size(Operation::Percolator(command))?;
        let term = self.sync_max_timestamp(to).await?;
        let written = self.write_commit(
            &to.target,
            operation,
            to.deadline,
            CommitAttempt {
                term,
                registered: None,
            },
        );
        if planted(Mutant::CommitDoubtHidden) {
            outcome(make_retryable(written.await))
        } else {
            outcome(written.await)
        }
    }

    /// Executes a command that often changes nothing. In that case it is answered from a read,
    /// without a proposal.
    pub(crate) async fn propose_if_needed(
        &self,
        to: &Destination,
        command: Command,
    ) -> Result<Outcome, ServeError> {
        self.check_command(to, &command).await?;
        let keys: Vec<Bytes> = command.keys().cloned().collect();
        let asked = Arc::new(command.clone());
        let outcome = self.read(
            &to.target,
            to.deadline,
            FirstAttempt::Memory,
            |region| check_in_region(region, &keys),
            move |view| view.read_only_outcome(&asked),
            |_, traffic| traffic.on_read(1, 1, 0),
        );
        match outcome.await? {
            Some(outcome) => Ok(outcome),
            None => self.propose(to, command).await,
        }
    }

    /// Applies a command that treats each key independently, split over several log entries.
    /// Returns the first refusal.
    pub(crate) async fn propose_in_parts(
        &self,
        to: &Destination,
        keys: &[Bytes],
        command: impl Fn(Vec<Bytes>) -> Command,
    ) -> Result<Option<Refusal>, ServeError> {
        let (mut rest, mut keys_max) = (keys, KEYS_MAX);
        while !rest.is_empty() {
            let (part, after) = rest.split_at(keys_max.min(rest.len()));
            match self.propose(to, command(part.to_vec())).await {
                // Locks must be removable however large they are.
                Err(ServeError::Refused(RequestError::TooCostly)) if part.len() > 1 => {
                    keys_max = part.len() / 2;
                }
                outcome => match outcome? {
                    Ok(_) => rest = after,
                    Err(mut refusals) => return Ok(refusals.pop()),
                },
            }
        }
        Ok(None)
    }

    /// Validates a command's keys and timestamps before it is proposed.
    async fn check_command(&self, to: &Destination, command: &Command) -> Result<(), ServeError> {
        check_keys(to.space, command.keys())?;
        cost::check_percolator(command)?;
        // Checking the latest timestamp is enough: if placement allocated it, the others are not
        // from the future either.
        let drawn = command
            .allocated_timestamps()
            .into_iter()
            .filter(|it| it.is_valid())
            .max();
        let drawn = drawn.unwrap_or_default();
        let computed = command.derived_timestamp().previous();
        self.check_allocated(to, drawn.max(computed)).await?;
        if planted(Mutant::ComputedTimestampRaises) {
            self.state
                .commits
                .observe_timestamp(command.derived_timestamp());
        }
        self.state.commits.observe_timestamp(drawn);
        Ok(())
    }
}

/// Extracts a command's outcome from its reply.
fn outcome(written: Result<Reply, ServeError>) -> Result<Outcome, ServeError> {
    match written? {
        Reply::Percolated(outcome) => Ok(outcome),
        Reply::Unreadable(error) => Err(ServeError::Storage(error.to_string())),
        _ => unreachable!("such a command is answered by its outcome"),
    }
}

/// Replaces an undetermined outcome with an error that makes clients resend the command.
///
/// A client that runs out of attempts reports a definite failure, so the command must not be one that commits
/// its client's transaction.
fn make_retryable(written: Result<Reply, ServeError>) -> Result<Reply, ServeError> {
    match written {
        Err(ServeError::Region(RegionError::Undetermined { .. })) => {
            Err(ServeError::Region(RegionError::StaleCommand))
        }
        written => written,
    }
}

/// Refuses keys that are too long or lack a required keyspace prefix.
pub(crate) fn check_keys<'a>(
    space: Space,
    keys: impl IntoIterator<Item = &'a Bytes>,
) -> Result<(), RequestError> {
    keys.into_iter()
        .try_for_each(|key| match (space, &key[..]) {
            // The key may have a keyspace prefix in either API version, because all transactional
            // keys share one space.
            (_, [b'x', _, _, _, key @ ..]) if !key.is_empty() => limits::check_key(key),
            (Space::Plain, key) => limits::check_key(key),
            (Space::Keyspace, _) => Err(RequestError::TransactionPrefix),
        })
}

fn check_in_region(region: &Arc<Region>, keys: &[Bytes]) -> Result<(), RegionError> {
    let bounds = space::bounds(region);
    match keys.iter().find(|key| !bounds.contains_encoded(key)) {
        None => Ok(()),
        Some(key) => Err(RegionError::KeyNotInRegion {
            key: key.clone(),
            region: Arc::clone(region),
        }),
    }
}

/// Records a read in the region's traffic statistics.
fn record_read(traffic: &Traffic, requests: usize, shown: &[(Bytes, KeyRead)]) {
    let bytes = shown.iter().map(|(key, shown)| match shown {
        KeyRead::Value(value, _) => key.len() + value.len(),
        KeyRead::Nothing | KeyRead::Locked(_) => 0,
    });
    traffic.on_read(
        requests as u64,
        shown.len() as u64,
        bytes.sum::<usize>() as u64,
    );
    load::sample_versions(traffic, shown.iter().map(|(key, _)| key));
}
