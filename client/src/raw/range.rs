//! Range deletion, counting and checksums, executed region by region.

use bytes::Bytes;

use super::RawClient;
use crate::error::{Error, RangeError};
use crate::range::{Checksum, Count, Removal, Sum, check_bound, prefix_end};

impl RawClient {
    /// Removes every key in `lower..upper`. An empty `upper` means unbounded.
    ///
    /// The removal is atomic within each region, but not across regions. An error reports how far
    /// it got.
    pub async fn delete_range(
        &self,
        lower: impl Into<Bytes>,
        upper: impl Into<Bytes>,
    ) -> Result<(), RangeError> {
        let (lower, upper) = (lower.into(), upper.into());
        let checked = check_bound(&lower).and_then(|()| check_bound(&upper));
        let mut removal = Removal::new(lower, upper);
        let removed = match checked {
            Ok(()) => self.visit_all(&mut removal).await,
            Err(refused) => Err(refused),
        };
        removed.map_err(|error| RangeError {
            removed_below: removal.rest().0.clone(),
            error,
        })
    }

    /// Like [`RawClient::delete_range`], for the keys that begin with `prefix`. An empty prefix is refused.
    pub async fn delete_prefix(&self, prefix: impl Into<Bytes>) -> Result<(), RangeError> {
        let prefix = prefix.into();
        if prefix.is_empty() {
            let error =
                Error::bad_request("the prefix is empty; `delete_range` can remove all keys");
            return Err(RangeError {
                removed_below: prefix,
                error,
            });
        }
        self.delete_range(prefix.clone(), prefix_end(&prefix)).await
    }

    /// Like [`RawClient::count`], for the keys that begin with `prefix`.
    pub async fn count_prefix(&self, prefix: impl Into<Bytes>) -> Result<u64, Error> {
        let prefix = prefix.into();
        self.count(prefix.clone(), prefix_end(&prefix)).await
    }

    /// Counts the keys in `lower..upper`. An empty `upper` means unbounded. The count is exact for
    /// each region at the time that region was read.
    pub async fn count(
        &self,
        lower: impl Into<Bytes>,
        upper: impl Into<Bytes>,
    ) -> Result<u64, Error> {
        Ok(self
            .count_with_expiries(lower.into(), upper.into())
            .await?
            .count)
    }

    /// Like [`RawClient::count`], and also counts the keys that have an expiry.
    #[doc(hidden)]
    pub async fn count_with_expiries(&self, lower: Bytes, upper: Bytes) -> Result<Count, Error> {
        check_bound(&lower)?;
        check_bound(&upper)?;
        let mut count = Count::new(lower, upper);
        self.visit_all(&mut count).await?;
        Ok(count)
    }

    /// Computes a checksum of the pairs in `lower..upper`. An empty `upper` means unbounded. Each
    /// region contributes its state at the time it was read.
    ///
    /// The pairs are those of a scan, so Redis's collections are not among them; the range has some if
    /// [`RawClient::count`] exceeds [`Checksum::keys`]. `tinykv-ctl checksum` covers them.
    pub async fn checksum(
        &self,
        lower: impl Into<Bytes>,
        upper: impl Into<Bytes>,
    ) -> Result<Checksum, Error> {
        let (lower, upper) = (lower.into(), upper.into());
        check_bound(&lower)?;
        check_bound(&upper)?;
        let mut sum = Sum::new(lower, upper);
        self.visit_all(&mut sum).await?;
        Ok(sum.sum)
    }
}
