//! Counts and deletes the keys of a range. All of it is built on scans of keys, so a store needs no call
//! for it.

use bytes::Bytes;

use super::{Snapshot, Transaction, TransactionClient, TransactionError, TransactionScan};
use crate::error::Error;
use crate::range::Scan;

/// Maximum number of keys that [`TransactionClient::delete_range`] deletes in one transaction.
const DELETED_KEYS_MAX: u64 = 1_000;

/// The keys that one transaction has deleted.
#[derive(Default)]
struct Deletion {
    count: u64,
    /// The highest of them; empty if there is none.
    last_key: Bytes,
}

impl Snapshot {
    /// Counts the keys in `lower..upper`. An empty `upper` means unbounded. The client receives every key,
    /// but no value.
    pub async fn count(
        &self,
        lower: impl Into<Bytes>,
        upper: impl Into<Bytes>,
    ) -> Result<u64, TransactionError> {
        count(self.scan(Scan::range(lower, upper).keys_only())).await
    }

    /// Like [`Snapshot::count`], for the keys that begin with `prefix`.
    pub async fn count_prefix(&self, prefix: impl Into<Bytes>) -> Result<u64, TransactionError> {
        count(self.scan(Scan::prefix(prefix).keys_only())).await
    }
}

impl Transaction {
    /// Like [`Snapshot::count`], and includes the transaction's writes so far. A serializable transaction
    /// commits only if the range still has the same keys.
    pub async fn count(
        &self,
        lower: impl Into<Bytes>,
        upper: impl Into<Bytes>,
    ) -> Result<u64, TransactionError> {
        count(self.scan(Scan::range(lower, upper).keys_only())).await
    }

    /// Like [`Transaction::count`], for the keys that begin with `prefix`.
    pub async fn count_prefix(&self, prefix: impl Into<Bytes>) -> Result<u64, TransactionError> {
        count(self.scan(Scan::prefix(prefix).keys_only())).await
    }

    /// Deletes the keys that begin with `prefix` and that this transaction sees, and returns their number.
    /// Like all its writes, they are buffered and take effect at the commit. An empty prefix is refused.
    ///
    /// A key that another transaction adds meanwhile remains, or makes a serializable transaction conflict.
    pub async fn delete_prefix(&self, prefix: impl Into<Bytes>) -> Result<u64, TransactionError> {
        let deletion = self.delete_scanned(scan_of_prefix(prefix.into())?).await?;
        Ok(deletion.count)
    }

    /// Deletes the keys of an ascending scan. After an error, it has deleted none.
    async fn delete_scanned(&self, scan: Scan) -> Result<Deletion, TransactionError> {
        let mut deletion = Deletion::default();
        for (key, _) in self.scan(scan.keys_only()).collect().await? {
            self.delete(key.clone());
            deletion.count += 1;
            deletion.last_key = key;
        }
        Ok(deletion)
    }
}

impl TransactionClient {
    /// Deletes the keys in `lower..upper`, and returns their number. An empty `upper` means unbounded.
    ///
    /// The keys are deleted in ascending order, in transactions of 1,000, so the call as a whole is not
    /// atomic. Unlike [`destroy_range`](TransactionClient::destroy_range), it keeps the keys' history, and
    /// other clients may use the range meanwhile. A key that they write may remain.
    ///
    /// # Errors
    /// The transactions before the failed one remain committed. The call can be repeated.
    pub async fn delete_range(
        &self,
        lower: impl Into<Bytes>,
        upper: impl Into<Bytes>,
    ) -> Result<u64, TransactionError> {
        let mut rest = Scan::range(lower, upper).limit(DELETED_KEYS_MAX);
        let mut count = 0;
        loop {
            let delete = |transaction: Transaction| {
                let scan = rest.clone();
                async move { transaction.delete_scanned(scan).await }
            };
            let deletion = Box::pin(self.transaction(delete)).await?;
            count += deletion.count;
            if deletion.count < DELETED_KEYS_MAX {
                return Ok(count);
            }
            rest = rest.after(deletion.last_key);
        }
    }

    /// Like [`TransactionClient::delete_range`], for the keys that begin with `prefix`. An empty prefix is
    /// refused.
    pub async fn delete_prefix(&self, prefix: impl Into<Bytes>) -> Result<u64, TransactionError> {
        let scan = scan_of_prefix(prefix.into())?;
        self.delete_range(scan.lower, scan.upper).await
    }
}

async fn count(mut scan: TransactionScan) -> Result<u64, TransactionError> {
    let mut count = 0;
    while scan.next().await?.is_some() {
        count += 1;
    }
    Ok(count)
}

/// Returns the range of a prefix to delete. An empty one is more likely a mistake than meant.
fn scan_of_prefix(prefix: Bytes) -> Result<Scan, Error> {
    if prefix.is_empty() {
        return Err(Error::bad_request(
            "the prefix is empty; the client's `delete_range` can remove all keys",
        ));
    }
    Ok(Scan::prefix(prefix))
}
