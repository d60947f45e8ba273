//! Scans: a range as a stream of pairs, in either direction.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, Stream, StreamExt, TryStreamExt};
use tinykv_proto::kvrpcpb::KvPair;

use super::{Expiry, RawClient};
use crate::error::Error;
use crate::range::{Pages, Scan, Visit, check_bound};

/// Maximum number of ranges scanned concurrently.
const SCANS_AT_ONCE: usize = 8;

/// Maximum number of concurrent expiry requests, for stores that do not report expiries in scans.
const EXPIRIES_AT_ONCE: usize = 64;

/// A stream of the pairs in a range, in scan order.
///
/// Each page is a snapshot of its region. Every key that exists throughout the scan is returned
/// exactly once, even if regions split or merge.
#[derive(Debug)]
pub struct ScanStream {
    client: RawClient,
    pages: Pages,
    /// The remaining pairs of the last page.
    page: VecDeque<KvPair>,
    /// The error for an invalid bound, returned by the first `next`.
    refused: Option<Error>,
}

impl RawClient {
    /// Starts a scan. Nothing is read before [`ScanStream::next`].
    pub fn scan(&self, scan: Scan) -> ScanStream {
        let checked = check_bound(&scan.lower).and_then(|()| check_bound(&scan.upper));
        ScanStream {
            refused: checked.err(),
            client: self.clone(),
            pages: Pages::new(scan),
            page: VecDeque::new(),
        }
    }
}

impl RawClient {
    /// Scans several ranges concurrently, and returns the pairs of each in request order.
    ///
    /// Ranges may overlap and may span different regions. This method therefore avoids TiKV's
    /// `RawBatchScan`, which covers only one region and does not report the range of each pair.
    pub async fn batch_scan(&self, scans: Vec<Scan>) -> Result<Vec<Vec<(Bytes, Bytes)>>, Error> {
        // Collect eagerly: a lazy stream with a borrowing closure would not be `Send`.
        let scans: Vec<_> = scans
            .into_iter()
            .map(|scan| self.scan(scan).collect())
            .collect();
        stream::iter(scans)
            .buffered(SCANS_AT_ONCE)
            .try_collect()
            .await
    }
}

/// A paged scan that also returns each key's remaining time to live.
#[derive(Debug)]
pub struct ExpiryScan {
    client: RawClient,
    pages: Pages,
    /// The error for an invalid bound, returned instead of the first page.
    refused: Option<Error>,
}

/// A key, its value, and its remaining time to live; `None` means no expiry.
pub type Expiring = (Bytes, Bytes, Option<Duration>);

impl RawClient {
    /// Starts a scan that also returns expiries. Nothing is read before [`ExpiryScan::next_page`].
    pub fn scan_with_expiry(&self, scan: Scan) -> ExpiryScan {
        let checked = check_bound(&scan.lower).and_then(|()| check_bound(&scan.upper));
        ExpiryScan {
            refused: checked.err(),
            client: self.clone(),
            pages: Pages::with_ttls(scan),
        }
    }
}

impl ExpiryScan {
    /// Returns the next page of at most 1,024 records, or `None` at the end. Times to live are
    /// relative to this response. After an error, the scan can resume from the same position.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Expiring>>, Error> {
        loop {
            if self.pages.point().is_none() {
                return Ok(None);
            }
            if let Some(error) = &self.refused {
                return Err(error.clone());
            }
            Box::pin(self.client.visit_next(&mut self.pages)).await?;
            let page = std::mem::take(&mut self.pages.page);
            let ttls_ms = std::mem::take(&mut self.pages.ttls_ms);
            if page.is_empty() {
                continue;
            }
            if ttls_ms.len() != page.len() {
                return self.fetch_expiries(page).await.map(Some);
            }
            let left = |ms: u64| (ms > 0).then(|| Duration::from_millis(ms));
            let record = |(pair, ms): (KvPair, u64)| (pair.key, pair.value, left(ms));
            return Ok(Some(page.into_iter().zip(ttls_ms).map(record).collect()));
        }
    }

    /// Requests each key's expiry separately, as stores of version 0.1 require. Omits keys that
    /// have disappeared in the meantime.
    async fn fetch_expiries(&self, page: Vec<KvPair>) -> Result<Vec<Expiring>, Error> {
        let asked: Vec<_> = page
            .iter()
            .map(|pair| self.client.expiry(pair.key.clone()))
            .collect();
        let expiries: Vec<Expiry> = stream::iter(asked)
            .buffered(EXPIRIES_AT_ONCE)
            .try_collect()
            .await?;
        let record = |(pair, expiry): (KvPair, Expiry)| match expiry {
            Expiry::NotFound => None,
            Expiry::Never => Some((pair.key, pair.value, None)),
            Expiry::In(left) => Some((pair.key, pair.value, Some(left))),
        };
        Ok(page.into_iter().zip(expiries).filter_map(record).collect())
    }
}

impl ScanStream {
    /// Returns the next pair, or `None` at the end. After an error, the scan can resume from the
    /// same position.
    pub async fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, Error> {
        loop {
            if let Some(pair) = self.next_of_page() {
                return Ok(Some(pair));
            }
            if self.pages.point().is_none() {
                return Ok(None);
            }
            if let Some(error) = &self.refused {
                return Err(error.clone());
            }
            Box::pin(self.client.visit_next(&mut self.pages)).await?;
            self.page = std::mem::take(&mut self.pages.page).into();
        }
    }

    /// Returns the next pair if it is already buffered.
    pub(crate) fn next_of_page(&mut self) -> Option<(Bytes, Bytes)> {
        let pair = self.page.pop_front()?;
        Some((pair.key, pair.value))
    }

    /// Converts the scan into a [`Stream`], which ends after the first error.
    ///
    /// ```no_run
    /// # async fn example(client: tinykv_client::RawClient) -> Result<(), tinykv_client::Error> {
    /// use futures::TryStreamExt;
    /// use tinykv_client::Scan;
    ///
    /// let newest = client.scan(Scan::prefix("orders/").reverse().limit(10));
    /// let orders: Vec<_> = newest.into_stream().map_ok(|(_, order)| order).try_collect().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn into_stream(self) -> impl Stream<Item = Result<(Bytes, Bytes), Error>> + Send + Unpin {
        Box::pin(stream::try_unfold(Box::new(self), |mut scan| async {
            Ok(scan.next().await?.map(|pair| (pair, scan)))
        }))
    }

    /// Collects all remaining pairs.
    pub async fn collect(mut self) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let mut pairs = Vec::new();
        while let Some(pair) = self.next().await? {
            pairs.push(pair);
        }
        Ok(pairs)
    }
}
