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
//! # Progress
//!
//! * Its locks have no minimum commit timestamp, so readers wait for them, as for an asynchronous commit. If
//!   they could push the commit instead, steady readers would invalidate every timestamp.
//! * It waits for the locks of younger transactions, and fails on those of older ones. Of several
//!   that wait for each other, the oldest commits.

use futures::future::BoxFuture;
use futures::stream::{self, StreamExt, TryStreamExt};
use tinykv_mutants::{Mutant, planted};

use super::reads::{Digest, Read};
use super::{Snapshot, TransactionError};

/// Maximum number of reads in flight.
const READS_AT_ONCE: usize = 64;

/// The reads that a commit must repeat, with the digests of their results.
#[derive(Debug, Default)]
pub(super) struct Validation {
    pub(super) seed: Digest,
    pub(super) reads: Vec<(Read, Digest)>,
}

impl Validation {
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

    async fn repeat(
        &self,
        snapshot: &Snapshot,
        (read, expected): &(Read, Digest),
    ) -> Result<(), TransactionError> {
        let (key, digest) = match read {
            Read::Key(key) => (key, self.seed.with(&snapshot.get(key.clone()).await?)),
            Read::Scan(_) if planted(Mutant::ValidationSkipsRanges) => return Ok(()),
            Read::Scan(scan) => {
                let (mut pairs, mut digest) = (Box::new(snapshot.scan(scan.clone())), self.seed);
                while let Some(pair) = pairs.next().await? {
                    digest = digest.with(&pair);
                }
                (&scan.lower, digest)
            }
        };
        if digest == *expected {
            Ok(())
        } else {
            Err(TransactionError::ReadConflict { key: key.clone() })
        }
    }
}
