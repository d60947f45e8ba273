//! Scans as iterators.

use bytes::Bytes;

use super::RawClient;
use super::worker::Worker;
use crate::{Error, Expiring, ExpiryScan, Scan, ScanStream};

/// An iterator over the pairs of a range, in scan order. It reads pages on demand and has the same
/// guarantees as [`ScanStream`].
///
/// After an error, the next call retries from the same position, so a loop that skips errors may
/// never end. `collect::<Result<Vec<_>, _>>()` and `?` stop at the first error.
#[derive(Debug)]
pub struct Pairs {
    worker: Worker,
    /// `None` only while a page is being read.
    stream: Option<ScanStream>,
}

/// An iterator over the pages of an [`ExpiryScan`]. It treats errors like [`Pairs`].
#[derive(Debug)]
pub struct ExpiryPages {
    worker: Worker,
    /// `None` only while a page is being read.
    scan: Option<ExpiryScan>,
}

impl RawClient {
    /// Starts a scan. Nothing is read until the first pair is requested.
    pub fn scan(&self, scan: Scan) -> Pairs {
        Pairs {
            worker: self.worker.clone(),
            stream: Some(self.client.scan(scan)),
        }
    }

    /// Starts a scan that also returns expiries. Nothing is read until the first page is requested.
    pub fn scan_with_expiry(&self, scan: Scan) -> ExpiryPages {
        ExpiryPages {
            worker: self.worker.clone(),
            scan: Some(self.client.scan_with_expiry(scan)),
        }
    }
}

impl Iterator for Pairs {
    type Item = Result<(Bytes, Bytes), Error>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let mut stream = self.stream.take()?;
        let mut next = stream.next_of_page().map(Ok);
        if next.is_none() {
            let read = async move {
                let next = stream.next().await.transpose();
                (stream, next)
            };
            (stream, next) = self.worker.wait(read);
        }
        self.stream = Some(stream);
        next
    }
}

impl Iterator for ExpiryPages {
    type Item = Result<Vec<Expiring>, Error>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let mut scan = self.scan.take()?;
        let (page, scan) = self
            .worker
            .wait(async move { (scan.next_page().await, scan) });
        self.scan = Some(scan);
        page.transpose()
    }
}
