//! Scans as iterators.

use bytes::Bytes;

use super::RawClient;
use super::worker::Worker;
use crate::{Error, Scan, ScanStream};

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

impl RawClient {
    /// Starts a scan. Nothing is read until the first pair is requested.
    pub fn scan(&self, scan: Scan) -> Pairs {
        Pairs {
            worker: self.worker.clone(),
            stream: Some(self.client.scan(scan)),
        }
    }
}

impl Iterator for Pairs {
    type Item = Result<(Bytes, Bytes), Error>;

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
