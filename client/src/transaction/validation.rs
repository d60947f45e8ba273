//! Makes a transaction serializable by repeating its reads at its commit timestamp.
//!
//! # Invariant (T5)
//!
//! All that a committed transaction has read equals the state at its commit timestamp, without its own
//! writes. It therefore acts as if it ran alone at that timestamp, whatever isolation the other
//! transactions have. A transaction without writes commits at its start.
//!
//! * A key that it writes or locks cannot change, because the prewrite checks it. With only such keys,
//!   there is nothing to repeat, and the commit may take one phase.
//! * Otherwise it prewrites, allocates the timestamp, reads at it, and commits at exactly that timestamp.
//!   Any commit that those reads miss gets a later timestamp (T4).
//!
//! Before the commit, all that it has read equals the state at one timestamp, so the result of a transaction
//! that fails is consistent too. That is its start, until a pessimistic lock returns a newer value. It then
//! repeats its reads at the lock's timestamp, and continues there ([`advance`]).
//!
//! # Progress
//!
//! * Its locks have no minimum commit timestamp, so readers wait for them, as for an asynchronous commit. If
//!   they could push the commit instead, steady readers would invalidate every timestamp.
//! * It waits for the locks of younger transactions, and fails on those of older ones. Of several
//!   that wait for each other, the oldest commits.
//! * Its prewrite waits only briefly for a pessimistic lock, whose transaction may be one of those readers.

use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, StreamExt, TryStreamExt};
use parking_lot::Mutex;
use tinykv_mutants::{Mutant, planted};

use super::pessimistic::Grant;
use super::reads::{Digest, Read, Reads};
use super::{Snapshot, Timestamp, TransactionError};
use crate::range::Scan;

/// Maximum number of scans and batches of keys in flight.
const READS_AT_ONCE: usize = 64;

/// The reads that must be repeated, with the digests of their results.
#[derive(Debug, Default)]
pub(super) struct Validation {
    seed: Digest,
    reads: Vec<Read>,
}

/// Adds the value of a pessimistic lock to the reads of the transaction that began at `start`. `before` is its
/// snapshot from before the lock's request. If the value may be newer than the reads, those first move to the
/// lock's timestamp.
///
/// # Errors
/// Fails if one of the reads has another result there. They then stay at their timestamp.
pub(super) async fn advance(
    reads: &Mutex<Reads>,
    before: &Snapshot,
    key: &Bytes,
    grant: &Grant,
    start: Timestamp,
    deadline: Duration,
) -> Result<(), TransactionError> {
    // The key had the lock's value at `target`, and the reads had theirs there if `validated` counts them all.
    let (mut target, mut validated) = (grant.as_of.max(before.timestamp()), None);
    loop {
        let validation = {
            let mut reads = reads.lock();
            if validated == Some(reads.results) {
                reads.version = reads.version.max(target);
            }
            if reads.version == target || planted(Mutant::LockNewerThanSnapshot) {
                reads.on_locked(key.clone(), grant.value.as_ref());
                return Ok(());
            }
            if reads.version < target {
                validated = Some(reads.results);
                Validation::of(&reads, |_| false)?
            } else {
                // Another call has moved the reads further, and this lock may have expired meanwhile.
                target = reads.version;
                let (seed, value) = (reads.seed, reads.seed.with(&grant.value));
                let reads = vec![Read::Keys(vec![(key.clone(), value)])];
                Validation { seed, reads }
            }
        };
        validation
            .run(&before.at(target).for_validation(start, deadline))
            .await?;
    }
}

impl Validation {
    /// See [`Reads::to_repeat`].
    pub(super) fn of(
        reads: &Reads,
        is_checked: impl Fn(&Bytes) -> bool,
    ) -> Result<Validation, TransactionError> {
        Ok(Validation {
            seed: reads.seed,
            reads: reads.to_repeat(is_checked)?,
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    /// Fails if a read has another result in `snapshot`.
    pub(super) fn run<'a>(
        &'a self,
        snapshot: &'a Snapshot,
    ) -> BoxFuture<'a, Result<(), TransactionError>> {
        let repeats = stream::iter(&self.reads).map(move |it| self.repeat(snapshot, it));
        Box::pin(repeats.buffer_unordered(READS_AT_ONCE).try_collect())
    }

    async fn repeat(&self, snapshot: &Snapshot, read: &Read) -> Result<(), TransactionError> {
        let changed = match read {
            Read::Keys(keys) => self.find_changed(snapshot, keys).await?,
            Read::Scan(..) if planted(Mutant::ValidationSkipsRanges) => None,
            Read::Scan(scan, expected) => {
                (self.digest_of(snapshot, scan).await? != *expected).then_some(&scan.lower)
            }
        };
        match changed {
            Some(key) => Err(TransactionError::ReadConflict { key: key.clone() }),
            None => Ok(()),
        }
    }

    /// Returns the first of the sorted keys whose value has another digest.
    async fn find_changed<'a>(
        &self,
        snapshot: &Snapshot,
        keys: &'a [(Bytes, Digest)],
    ) -> Result<Option<&'a Bytes>, TransactionError> {
        let found = snapshot.batch_get(keys.iter().map(|it| it.0.clone()).collect());
        let mut found = found.await?.into_iter().peekable();
        let changed = keys.iter().find(|(key, expected)| {
            let value = found.next_if(|it| it.0 == key).map(|it| it.1);
            self.seed.with(&value) != *expected
        });
        Ok(changed.map(|it| &it.0))
    }

    async fn digest_of(
        &self,
        snapshot: &Snapshot,
        scan: &Scan,
    ) -> Result<Digest, TransactionError> {
        let (mut pairs, mut digest) = (Box::new(snapshot.scan(scan.clone())), self.seed);
        while let Some(pair) = pairs.next().await? {
            digest = digest.with(&pair);
        }
        Ok(digest)
    }
}
