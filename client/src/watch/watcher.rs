//! The watcher, which executes the reads that [`Cursors`] requests.
//!
//! Each read runs in a task of its own. Its response is therefore received even if the watcher is
//! not polled, and does not occupy the flow control window of a shared connection.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use futures::future::{AbortHandle, Abortable, Aborted, BoxFuture, abortable};
use futures::stream::{FuturesUnordered, Stream, StreamExt};
use tinykv_proto::feed::Family;

use super::cursors::Cursors;
use super::page::{ClusterClock, Page, system_time};
use super::position::Header;
use super::read::Read;
use super::{Batch, Position, Source, Watch, WatchError};
use crate::shell::Task;
use crate::{Error, Timestamp};

/// A running watch. Dropping it cancels its reads.
///
/// A watcher starts reads only while it is polled, and holds at most one page for each region. The
/// pages share 16 MiB, but each may exceed its share by one atomic write. A watcher that is not
/// polled delays neither writes nor other watchers, but may end with [`WatchError::HistoryGone`].
///
/// As a [`Stream`], it yields the results of [`Watcher::next`] and ends after the first error.
#[derive(Debug)]
pub struct Watcher {
    shared: Arc<Shared>,
    cursors: Cursors,
    /// See [`Watch::page_bytes`].
    page_bytes: usize,
    /// The reads in progress, by the first key of their cursor.
    reads: BTreeMap<Bytes, PendingRead>,
    results: FuturesUnordered<Abortable<Task<ReadResult>>>,
    /// The cluster's clock in the last page.
    clock: ClusterClock,
    /// The error that ended the watch.
    error: Option<WatchError>,
}

/// Identifies a call of [`Watcher::confirm`]. Later calls return greater values.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Confirmation(u64);

/// The state that a watcher shares with its reads.
#[derive(Debug)]
struct Shared {
    source: Source,
    header: Header,
}

#[derive(Debug)]
struct PendingRead {
    abort: AbortHandle,
    /// The failure of the previous read, if this one repeats it.
    failure: Option<Box<Error>>,
}

type ReadResult = (Read, Result<Page, WatchError>);

impl Watcher {
    /// Starts a watch. The future is boxed, so that callers do not compile it again.
    pub(super) fn start(
        source: Source,
        watch: Watch,
    ) -> BoxFuture<'static, Result<Watcher, WatchError>> {
        Box::pin(async move {
            let page_bytes = watch.page_bytes as usize;
            let Position { header, progress } = source.first_position(watch).await?;
            let interval = header.interval_ms.map(u64::from).map(Duration::from_millis);
            Ok(Watcher {
                shared: Arc::new(Shared { source, header }),
                cursors: Cursors::new(progress, interval),
                page_bytes,
                reads: BTreeMap::new(),
                results: FuturesUnordered::new(),
                clock: ClusterClock::default(),
                error: None,
            })
        })
    }

    /// Waits for the next batch. Outages are retried without a time limit; see
    /// [`Watcher::last_failure`].
    ///
    /// This method is cancel-safe: dropping its future loses no change.
    ///
    /// # Errors
    /// An error ends the watch, and later calls return it again. The position does not change.
    pub async fn next(&mut self) -> Result<Batch, WatchError> {
        poll_fn(|context| self.poll_batch(context)).await
    }

    /// Returns the position exactly after the last batch that was returned.
    pub fn position(&self) -> Position {
        Position {
            header: self.shared.header.clone(),
            progress: self.cursors.progress(),
        }
    }

    /// Like [`Position::is_listing`], without building the position.
    pub fn is_listing(&self) -> bool {
        self.cursors.is_listing()
    }

    /// Returns the error of a read that the watcher is repeating, if any. A read fails once its
    /// region has been unavailable for the client's deadline.
    pub fn last_failure(&self) -> Option<Error> {
        let mut reads = self.reads.values();
        reads.find_map(|read| read.failure.as_deref().cloned())
    }

    /// Requests a proof that a raw key is up to date, from its region only. [`Watcher::next`] returns
    /// a batch, which may be empty, when the proof arrives. Public only for the Redis server.
    #[doc(hidden)]
    pub fn confirm(&mut self, key: &[u8]) -> Confirmation {
        let (request, obsolete) = self.cursors.request_confirmation(key);
        self.cancel(&obsolete);
        Confirmation(request)
    }

    /// Returns whether all writes to a raw key that were acknowledged before the call of
    /// [`Watcher::confirm`] have been delivered. This is true for a key that is not watched.
    #[doc(hidden)]
    pub fn is_confirmed(&self, key: &[u8], confirmation: Confirmation) -> bool {
        self.cursors.is_confirmed(key, confirmation.0)
    }

    pub(super) fn clock(&self) -> ClusterClock {
        self.clock
    }

    /// Returns a time on the client's clock before which all acknowledged raw writes were delivered.
    pub(super) fn confirmed_at(&self) -> Duration {
        self.cursors.confirmed_at()
    }

    /// Waits until one read ends. Returns `None` if it yields no batch.
    pub(super) async fn step(&mut self) -> Result<Option<Batch>, WatchError> {
        poll_fn(|context| self.poll_step(context)).await
    }

    fn poll_batch(&mut self, context: &mut Context<'_>) -> Poll<Result<Batch, WatchError>> {
        loop {
            if let Some(batch) = ready!(self.poll_step(context))? {
                return Poll::Ready(Ok(batch));
            }
        }
    }

    fn poll_step(&mut self, context: &mut Context<'_>) -> Poll<Result<Option<Batch>, WatchError>> {
        if let Some(error) = &self.error {
            return Poll::Ready(Err(error.clone()));
        }
        let now = self.shared.source.driver.now();
        while let Some(mut read) = self.cursors.next_read(now) {
            read.bytes_max = read.bytes_max.min(self.page_bytes);
            self.send(read, None);
        }
        let result = ready!(self.results.poll_next_unpin(context));
        let step = match result.expect("the cursor with the lowest version never waits") {
            Err(Aborted) => Ok(None),
            Ok(Ok((read, Ok(page)))) => Ok(self.on_page(&read, page)),
            Ok(Ok((mut read, Err(WatchError::Failed(error))))) if error.is_outage() => {
                // A read that does not wait shows the end of the outage at once.
                (read.wait, read.sent_at) = (Duration::ZERO, now);
                self.send(read, Some(Box::new(error)));
                Ok(None)
            }
            Ok(Ok((_, Err(error)))) => Err(error),
            Ok(Err(_)) => Err(WatchError::Failed(Error::bad_request(
                "the runtime of the watch has stopped; resume from its position",
            ))),
        };
        if let Err(error) = &step {
            self.error = Some(error.clone());
            self.reads.clear();
            self.results.clear();
        }
        Poll::Ready(step)
    }

    fn send(&mut self, read: Read, failure: Option<Box<Error>>) {
        let (shared, start) = (Arc::clone(&self.shared), read.cursor.start.clone());
        let is_repeated = failure.is_some();
        let task = self.shared.source.driver.spawn(Box::pin(async move {
            if is_repeated {
                shared.source.pause().await;
            }
            let page = shared.source.read_page(&shared.header, &read).await;
            (read, page)
        }));
        let (result, abort) = abortable(task);
        self.results.push(result);
        self.reads.insert(start, PendingRead { abort, failure });
    }

    /// Discards the reads of some cursors, including results that have already arrived.
    fn cancel(&mut self, starts: &[Bytes]) {
        for read in starts.iter().filter_map(|start| self.reads.remove(start)) {
            read.abort.abort();
        }
    }

    /// Applies a page, and returns its batch unless nothing has changed.
    fn on_page(&mut self, read: &Read, page: Page) -> Option<Batch> {
        self.reads.remove(&read.cursor.start);
        self.clock = page.clock;
        let has_moved = page.advance.changes_position(&read.cursor);
        let may_answer_request = read.confirm && read.request > 0;
        let obsolete = self.cursors.on_page(read, page.advance);
        self.cancel(&obsolete);
        let resolved = self.cursors.take_resolved();
        if !has_moved && !may_answer_request && resolved.is_none() && page.changes.is_empty() {
            return None;
        }
        let (resolved, current_at) = match self.shared.header.keys.family {
            Family::Raw => (None, resolved.map(system_time)),
            Family::Transactional => (resolved.map(Timestamp), None),
        };
        Some(Batch {
            changes: page.changes,
            listed: page.listed,
            resolved,
            current_at,
            time: system_time(page.clock.time_ms),
        })
    }
}

impl Stream for Watcher {
    type Item = Result<Batch, WatchError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        match self.error {
            Some(_) => Poll::Ready(None),
            None => self.poll_batch(context).map(Some),
        }
    }
}
