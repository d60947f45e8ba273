//! Scans of a transaction or a snapshot.

use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, Stream};
use parking_lot::Mutex;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::kvrpcpb;

use super::reads::{Reads, ScanCursor};
use super::snapshot::Snapshot;
use super::writes::{MergedScan, Next, Writes};
use super::{Timestamp, TransactionError};
use crate::ReadFrom;
use crate::range::{PAGE_BYTES, PAGE_PAIRS, Scan, Visit, check_bound};
use crate::routing::{Point, Route};
use crate::walk::{Direction, Walk, successor};

/// Maximum number of pairs in the first page, when the size of the values is still unknown.
const FIRST_PAGE_PAIRS: u32 = 128;

/// A stream of the pairs in a range, in scan order, all from one snapshot. In a transaction, it
/// includes the writes made before the scan started.
#[derive(Debug)]
pub struct TransactionScan {
    snapshot: Snapshot,
    merged: MergedScan,
    pages: Pages,
    /// The whole range.
    range: Walk,
    /// The error for an invalid bound, returned by the first `next`.
    refused: Option<TransactionError>,
    /// The reads of a serializable transaction, and this scan's place in them.
    recorder: Option<(Arc<Mutex<Reads>>, ScanCursor)>,
}

impl TransactionScan {
    pub(super) fn new(
        snapshot: Snapshot,
        scan: Scan,
        writes: Option<&Writes>,
        reads: Option<&Arc<Mutex<Reads>>>,
    ) -> TransactionScan {
        let checked = check_bound(&scan.lower).and_then(|()| check_bound(&scan.upper));
        let keyspace = snapshot.cluster().keyspace();
        let (lower, upper) = (
            keyspace.add_prefix(&scan.lower),
            keyspace.add_prefix_to_end(&scan.upper),
        );
        let range = Walk::new(scan.direction, lower, upper);
        TransactionScan {
            merged: MergedScan::new(writes, &scan),
            pages: Pages {
                walk: range.clone(),
                direction: scan.direction,
                keys_only: scan.keys_only,
                version: snapshot.timestamp(),
                pairs_max: FIRST_PAGE_PAIRS,
                wanted: PAGE_PAIRS,
                context: kvrpcpb::Context::default(),
                answer: kvrpcpb::ScanResponse::default(),
            },
            range,
            refused: checked.err().map(TransactionError::from),
            recorder: reads.map(|it| (Arc::clone(it), it.lock().on_scan(&scan))),
            snapshot,
        }
    }

    /// Returns the next pair, or `None` at the end. After an error, the scan can resume from the
    /// same position.
    pub async fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, TransactionError> {
        if let Some(refused) = &self.refused {
            return Err(refused.clone());
        }
        loop {
            match self.next_buffered() {
                Next::Pair(key, value) => return Ok(Some((key, value))),
                Next::End => return Ok(None),
                Next::Read => Box::pin(self.read()).await?,
            }
        }
    }

    /// Returns the next result if that needs no call.
    pub(crate) fn next_buffered(&mut self) -> Next {
        let Some((reads, mut cursor)) = self.recorder.take() else {
            return self.merged.next();
        };
        let mut recorded = reads.lock();
        if recorded.version != self.pages.version && !planted(Mutant::ScanKeepsOldSnapshot) {
            self.move_to(recorded.version, &mut cursor);
        }
        let next = self.merged.next();
        match &next {
            Next::Pair(key, _) => recorded.on_next(&mut cursor, Some(key)),
            Next::End => recorded.on_next(&mut cursor, None),
            Next::Read => {}
        }
        drop(recorded);
        self.recorder = (next != Next::End).then_some((reads, cursor));
        next
    }

    /// Discards the pairs that were read ahead, and continues after the last result in a later snapshot.
    fn move_to(&mut self, version: Timestamp, cursor: &mut ScanCursor) {
        self.snapshot = self.snapshot.at(version);
        self.pages.version = version;
        self.pages.walk = self.range.clone();
        if let Some(last) = &cursor.last_key {
            self.pages
                .resume_after(&self.snapshot.cluster().keyspace().add_prefix(last));
        }
        cursor.buffered.clear();
        self.merged.discard_stored();
    }

    /// Converts the scan into a [`Stream`], which ends after the first error.
    pub fn into_stream(
        self,
    ) -> impl Stream<Item = Result<(Bytes, Bytes), TransactionError>> + Send + Unpin {
        Box::pin(stream::try_unfold(Box::new(self), |mut scan| async {
            Ok(scan.next().await?.map(|pair| (pair, scan)))
        }))
    }

    /// Collects all remaining pairs.
    pub async fn collect(mut self) -> Result<Vec<(Bytes, Bytes)>, TransactionError> {
        let mut pairs = Vec::new();
        while let Some(pair) = self.next().await? {
            pairs.push(pair);
        }
        Ok(pairs)
    }

    /// Reads the next page.
    async fn read(&mut self) -> Result<(), TransactionError> {
        let cluster = self.snapshot.cluster().clone();
        let mut resolver = self.snapshot.resolver();
        self.pages.wanted = u32::try_from(self.merged.pairs_needed()).unwrap_or(u32::MAX);
        loop {
            self.pages.context = resolver.context(&cluster);
            let deadline = resolver.deadline;
            cluster
                .driver
                .visit_next(ReadFrom::Leader, &mut self.pages, deadline)
                .await?;
            let answer = std::mem::take(&mut self.pages.answer);
            if let Some(error) = answer.error {
                // Most likely the page was too long.
                if self.pages.pairs_max == 1 {
                    self.snapshot.resolve_locks(&mut resolver, [error]).await?;
                }
                self.pages.pairs_max = (self.pages.pairs_max / 8).max(1);
                continue;
            }
            let mut errors =
                (answer.pairs.iter()).filter_map(|pair| pair.error.as_deref().cloned());
            if let Some(first) = errors.next() {
                let errors = std::iter::once(first).chain(errors);
                self.snapshot.resolve_locks(&mut resolver, errors).await?;
                continue;
            }
            let keyspace = cluster.keyspace();
            let pairs = answer.pairs.into_iter();
            let pairs = pairs.map(|pair| (keyspace.strip_prefix(&pair.key), pair.value));
            let pairs = pairs.inspect(|pair| {
                if let Some((_, cursor)) = &mut self.recorder {
                    cursor.buffered.push_back(pair.clone());
                }
            });
            self.merged.on_read(pairs, self.pages.point().is_none());
            return Ok(());
        }
    }
}

/// The pages of a scan. A page with errors must be read again.
#[derive(Debug)]
struct Pages {
    walk: Walk,
    direction: Direction,
    keys_only: bool,
    version: Timestamp,
    /// Maximum number of pairs per page, based on the size of the pairs read so far.
    pairs_max: u32,
    /// Pairs that the scan still needs.
    wanted: u32,
    /// The request context, including the known outcomes of locks.
    context: kvrpcpb::Context,
    /// The last page.
    answer: kvrpcpb::ScanResponse,
}

impl Pages {
    fn limit(&self) -> u32 {
        self.pairs_max.min(self.wanted)
    }

    fn resume_after(&mut self, key: &Bytes) {
        self.walk.resume_from(match self.direction {
            Direction::Forward => successor(key),
            Direction::Reverse => key.clone(),
        });
    }
}

impl Visit for Pages {
    type Request = kvrpcpb::ScanRequest;

    fn point(&self) -> Option<Point> {
        self.walk.next_point()
    }

    fn request(&self, route: &Route) -> kvrpcpb::ScanRequest {
        let (lower, upper) = self.walk.rest_in(route);
        let (start_key, end_key) = match self.direction {
            Direction::Forward => (lower, upper),
            Direction::Reverse => (upper, lower),
        };
        kvrpcpb::ScanRequest {
            context: Some(self.context.clone()),
            start_key,
            end_key,
            limit: self.limit(),
            bytes_max: PAGE_BYTES,
            version: self.version.0,
            key_only: self.keys_only,
            reverse: self.direction == Direction::Reverse,
            ..kvrpcpb::ScanRequest::default()
        }
    }

    fn on_answer(&mut self, route: &Route, answer: kvrpcpb::ScanResponse) {
        let pairs = &answer.pairs;
        if answer.error.is_none() && pairs.iter().all(|pair| pair.error.is_none()) {
            let bytes = pairs.iter().map(|pair| pair.key.len() + pair.value.len());
            let bytes = bytes.sum::<usize>() as u64;
            let is_full = pairs.len() >= self.limit() as usize || bytes >= u64::from(PAGE_BYTES);
            match pairs.last() {
                Some(last) if is_full => self.resume_after(&last.key),
                _ => self.walk.finish_region(route),
            }
            if let Some(of_each) = bytes.checked_div(pairs.len() as u64) {
                let fitting = u64::from(PAGE_BYTES) / of_each.max(1);
                self.pairs_max = fitting.clamp(1, u64::from(PAGE_PAIRS)) as u32;
            }
        }
        self.answer = answer;
    }
}
