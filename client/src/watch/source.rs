//! The calls of a watch: opening cursors, reading pages and fetching long values.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt, stream};
use tinykv_keys::Bounds;
use tinykv_proto::feed::read_feed_request::Read as Request;
use tinykv_proto::feed::{self, Family};

use super::cursor::{Cursor, CursorCollector};
use super::cursors::Progress;
use super::error::{WatchError, ensure};
use super::options::Start;
use super::page::{Page, ceil_ms, to_watch_error};
use super::position::{Header, Keys};
use super::read::Read;
use super::{ChangeKind, Position, Watch};
use crate::range::check_bound;
use crate::routing::Point;
use crate::shell::Driver;
use crate::transaction::Keyspace;

/// The number of long values of one page that are fetched concurrently.
const LONG_VALUES_AT_ONCE: usize = 8;

/// The shortest pause after a call that failed in an outage.
const OUTAGE_PAUSE: Duration = Duration::from_millis(200);

/// A client's access to the change feeds of its keys.
#[derive(Clone, Debug)]
pub(crate) struct Source {
    pub(super) driver: Arc<Driver>,
    keys: Keys,
    /// The time limit of a call, not counting its wait for a change.
    limit: Duration,
}

impl Source {
    pub(crate) fn new(
        driver: Arc<Driver>,
        family: Family,
        keyspace: Keyspace,
        limit: Duration,
    ) -> Source {
        Source {
            driver,
            keys: Keys { family, keyspace },
            limit,
        }
    }

    /// Returns the position at which a watch starts.
    pub(super) async fn first_position(&self, watch: Watch) -> Result<Position, WatchError> {
        let interval_ms = watch.interval_ms(self.keys.family)?;
        match watch.start {
            Start::After(mut position) => {
                self.check(&position.header).await?;
                position.header.keys_only |= watch.keys_only;
                position.header.interval_ms = interval_ms.or(position.header.interval_ms);
                Ok(*position)
            }
            Start::Now { start, end } => {
                let cursors = self.open(&start, &end).await?;
                let header = Header {
                    cluster_id: self.driver.placement.cluster_id(),
                    keys: self.keys.clone(),
                    keys_only: watch.keys_only,
                    interval_ms,
                };
                let progress = Progress {
                    unlisted: watch.with_values.then(|| cursors[0].start.clone()),
                    cursors,
                    resolved_min: 0,
                };
                Ok(Position { header, progress })
            }
        }
    }

    /// Reads a page, including its long values.
    pub(super) async fn read_page(&self, header: &Header, read: &Read) -> Result<Page, WatchError> {
        let request = Request::Follow(feed::Follow {
            cursor: Some((&read.cursor).into()),
            wait_ms: ceil_ms(read.wait),
            bytes_max: read.bytes_max as u32,
            confirm: read.confirm,
            keys_only: header.keys_only,
            unlisted_key: read.unlisted.clone(),
        });
        let response = self.call(read.cursor.anchor.clone(), request).await?;
        let mut page = Page::parse(&self.keys, read, response, self.driver.now())?;
        if !page.long_values.is_empty() && !header.keys_only {
            self.fetch_long_values(&mut page).await?;
        }
        Ok(page)
    }

    /// Waits before a failed call is repeated.
    pub(super) async fn pause(&self) {
        let pause = OUTAGE_PAUSE + self.driver.backoff().next_wait();
        self.driver.sleep_until(self.driver.now() + pause).await;
    }

    /// Checks that a position belongs to this client's cluster and keys.
    async fn check(&self, header: &Header) -> Result<(), WatchError> {
        if header.keys != self.keys {
            return Err(WatchError::OtherKeys {
                position: header.keys.to_string(),
                client: self.keys.to_string(),
            });
        }
        let position = header.cluster_id;
        if position == 0 {
            return Ok(());
        }
        let cluster = self.driver.cluster_id(self.deadline()).await?;
        if cluster == position {
            Ok(())
        } else {
            Err(WatchError::OtherCluster { position, cluster })
        }
    }

    /// Opens a cursor in each region of a range.
    async fn open(&self, start: &Bytes, end: &Bytes) -> Result<Vec<Cursor>, WatchError> {
        // No key is empty, so no key sorts below a single zero byte.
        if Bounds::new(start, end).is_empty() || end[..] == [0] {
            return Err(WatchError::EmptyRange);
        }
        check_bound(start)?;
        check_bound(end.strip_suffix(&[0]).unwrap_or(end))?;
        let keyspace = &self.keys.keyspace;
        let (start, end) = (keyspace.add_prefix(start), keyspace.add_prefix_to_end(end));
        let mut opening = CursorCollector::new(start.clone(), end.clone());
        while let Some(key) = opening.next_key() {
            let request = Request::Open(feed::Open {
                start_key: start.clone(),
                end_key: end.clone(),
                key: key.clone(),
            });
            let cursors = self.call(key, request).await?.cursors;
            ensure(cursors.len() == 1, "a region must open exactly one cursor")?;
            opening.on_cursor(Cursor::from(&cursors[0]))?;
        }
        Ok(opening.into_cursors())
    }

    async fn fetch_long_values(&self, page: &mut Page) -> Result<(), WatchError> {
        let fetch = |(index, request): (usize, feed::LongValue)| async move {
            let key = request.key.clone();
            (index, self.call(key, Request::LongValue(request)).await)
        };
        let requests = stream::iter(std::mem::take(&mut page.long_values));
        let mut responses = requests.map(fetch).buffer_unordered(LONG_VALUES_AT_ONCE);
        while let Some((index, response)) = responses.next().await {
            let long_value = response?.long_value;
            ensure(!long_value.is_empty(), "a long value is empty")?;
            if let ChangeKind::Put { value, .. } = &mut page.changes[index].kind {
                *value = long_value;
            }
        }
        Ok(())
    }

    /// Makes one call to the region of a key.
    async fn call(&self, key: Bytes, read: Request) -> Result<feed::ReadFeedResponse, WatchError> {
        let request = feed::ReadFeedRequest {
            context: Some(self.keys.keyspace.context()),
            family: self.keys.family.into(),
            read: Some(read),
        };
        let (point, deadline) = (Point::At(key), self.deadline());
        let mut response = self.driver.read_feed(point, deadline, request).await?;
        match response.ending.take() {
            Some(ending) => Err(to_watch_error(ending)),
            None => Ok(response),
        }
    }

    fn deadline(&self) -> Duration {
        self.driver.deadline_after(self.limit)
    }
}
