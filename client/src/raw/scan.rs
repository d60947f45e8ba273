//! Scans: a range as a stream of pairs, in either direction.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, StreamExt, TryStreamExt};
use tinykv_proto::kvrpcpb::KvPair;

use super::{Expiry, RawClient};
use crate::error::Error;
use crate::range::{Pages, Scan, Visit, check_bound};

/// Ranges read at once.
const SCANS_AT_ONCE: usize = 8;

/// Keys whose expiry is asked for at once, where that is needed.
const EXPIRIES_AT_ONCE: usize = 64;

/// Pairs of a range in the order of the scan.
///
/// Each page is a snapshot of its region; over many pages every key that stays there is seen
/// exactly once, whatever is split or merged meanwhile.
#[derive(Debug)]
pub struct ScanStream {
    client: RawClient,
    pages: Pages,
    /// What is left of the page that was read last.
    page: VecDeque<KvPair>,
    /// A bound that no key can have; told by the first `next`.
    refused: Option<Error>,
}

impl RawClient {
    /// Begins a scan. Nothing is read before [`ScanStream::next`].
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
    /// Several ranges at once, each as a scan of its own: the pairs of each, in the order asked.
    ///
    /// Ranges may overlap and lie in different regions. That is why this is not TiKV's call for
    /// several ranges of one region, whose answer does not say which range a pair is from.
    pub async fn batch_scan(&self, scans: Vec<Scan>) -> Result<Vec<Vec<(Bytes, Bytes)>>, Error> {
        // A list and no lazy stream: a closure that borrows would keep this from being `Send`.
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

/// The pages of a range, with the time that each key has left.
#[derive(Debug)]
pub struct ExpiryScan {
    client: RawClient,
    pages: Pages,
    /// A bound that no key can have; told by the first page.
    refused: Option<Error>,
}

/// A key, its value, and how long it will live; `None`: for ever.
pub type Expiring = (Bytes, Bytes, Option<Duration>);

impl RawClient {
    /// Begins a scan that tells when keys expire. Nothing is read before [`ExpiryScan::next_page`].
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
    /// The next records, at most 1,024; `None` at the end. The time that is left counts from this
    /// answer. After an error the scan can go on where it was.
    pub async fn next_page(&mut self) -> Result<Option<Vec<Expiring>>, Error> {
        loop {
            if self.pages.point().is_none() {
                return Ok(None);
            }
            if let Some(error) = &self.refused {
                return Err(error.clone());
            }
            Box::pin(self.client.go_on(&mut self.pages)).await?;
            let page = std::mem::take(&mut self.pages.page);
            let ttls_ms = std::mem::take(&mut self.pages.ttls_ms);
            if page.is_empty() {
                continue;
            }
            if ttls_ms.len() != page.len() {
                return self.ask_each(page).await.map(Some);
            }
            let left = |ms: u64| (ms > 0).then(|| Duration::from_millis(ms));
            let record = |(pair, ms): (KvPair, u64)| (pair.key, pair.value, left(ms));
            return Ok(Some(page.into_iter().zip(ttls_ms).map(record).collect()));
        }
    }

    /// Stores of version 0.1 tell the expiry of one key at a time. What is gone by then is left out.
    async fn ask_each(&self, page: Vec<KvPair>) -> Result<Vec<Expiring>, Error> {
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
    /// The next pair; `None` at the end. After an error the scan can go on where it was.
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
            Box::pin(self.client.go_on(&mut self.pages)).await?;
            self.page = std::mem::take(&mut self.pages.page).into();
        }
    }

    /// The next pair, if it was read already.
    pub(crate) fn next_of_page(&mut self) -> Option<(Bytes, Bytes)> {
        let pair = self.page.pop_front()?;
        Some((pair.key, pair.value))
    }

    /// All that is left, as one list.
    pub async fn collect(mut self) -> Result<Vec<(Bytes, Bytes)>, Error> {
        let mut pairs = Vec::new();
        while let Some(pair) = self.next().await? {
            pairs.push(pair);
        }
        Ok(pairs)
    }
}
