//! The reads of a feed that need a leader which is known to be up to date.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use tinykv_command::journal::{Family, JournalId, Span};
use tinykv_keys::engine;
use tinykv_machine::journal;
use tinykv_machine::journal::page::{Page, ReadEnd};
use tinykv_machine::journal::retention::Limits;
use tinykv_machine::mvcc::KeyRange;
use tinykv_machine::raw::read::{View, ViewError};
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::feed::ReadFeedResponse;
use tinykv_proto::feed::ending::Reason;
use tinykv_replica::Region;
use tinykv_transaction::Timestamp;

use super::{FeedService, busy, convert};
use crate::mvcc::commits::ReadKeys;
use crate::serve::ServeError;
use crate::serve::call::Destination;
use crate::serve::read::FirstAttempt;
use crate::serve::routing::RegionError;

/// Builds a response from a snapshot, or returns `None` if the snapshot lacks the record that it needs.
type ResponseBuilder =
    Arc<dyn Fn(&View<'_>) -> Result<Option<ReadFeedResponse>, ViewError> + Send + Sync>;

impl FeedService {
    /// Returns a cursor at the end of the journal of `key`'s region.
    pub(super) async fn open(
        &self,
        to: &Destination,
        family: Family,
        span: Span,
        key: Bytes,
        limits: Limits,
    ) -> Result<ReadFeedResponse, ServeError> {
        self.check_inside(to, family, &key)?;
        self.renew(to, family, limits).await?;
        let work = move |view: &View<'_>| {
            let own = journal::span(family, view.region).expect("it contains the key");
            let keys = own.intersection(&span).expect("both contain the key");
            let journal = JournalId {
                family,
                anchor: own.start,
            };
            Ok(
                journal::newest_mark(view.snapshot, &journal)?.map(|mark| ReadFeedResponse {
                    cursors: vec![convert::cursor_to_proto(keys, journal.anchor, mark)],
                    ..ReadFeedResponse::default()
                }),
            )
        };
        let opened = self
            .read_confirmed(to, family, &key, Arc::new(work))
            .await?;
        opened.ok_or(busy("the region's journal has just ended"))
    }

    /// Returns a page with its listing, or `None` if the cursor is no longer valid. With `confirm`, a page that
    /// reaches the journal's end also states how far the watcher is up to date.
    pub(super) async fn follow_confirmed(
        &self,
        to: &Destination,
        page: Box<Page>,
        confirm: bool,
    ) -> Result<Option<ReadFeedResponse>, ServeError> {
        let JournalId { family, anchor } = page.cursor.journal.clone();
        let version = if confirm && family == Family::Transactional {
            Some(self.read_timestamp(to, page.cursor.span.clone()).await?)
        } else {
            None
        };
        // Locks that are taken after the first attempt cannot hold a write that preceded the request.
        let latest_lock = OnceLock::new();
        let work = move |view: &View<'_>| {
            let mut page = Page::clone(&page);
            match page.read(view.snapshot)? {
                ReadEnd::PageEnd => return Ok(Some(convert::page_to_proto(page))),
                ReadEnd::JournalEnd if page.cursor.is_fed_by(view.region) => {}
                ReadEnd::JournalEnd | ReadEnd::CursorMissing => return Ok(None),
            }
            let (span, is_current) = (&page.cursor.span, confirm && family == Family::Raw);
            if is_current {
                let latest = view.latest_lock()?;
                view.check_released(span, *latest_lock.get_or_init(|| latest))?;
            }
            let resolved = version
                .map(|it| view.resolved_timestamp(span, it))
                .transpose()?;
            Ok(Some(ReadFeedResponse {
                is_current,
                resolved: resolved.map_or(0, |it| it.0),
                listing: view.list(&page)?.map(convert::listing_to_proto),
                ..convert::page_to_proto(page)
            }))
        };
        self.read_confirmed(to, family, &anchor, Arc::new(work))
            .await
    }

    /// Returns the body that the transaction `start` wrote to `key`.
    pub(super) async fn long_value(
        &self,
        to: &Destination,
        key: Bytes,
        start: Timestamp,
    ) -> Result<ReadFeedResponse, ServeError> {
        let user_key = key.clone();
        let work = move |view: &View<'_>| {
            // A body is written before its commit, and must stay hidden until then.
            if view
                .lock(&user_key)?
                .is_some_and(|lock| lock.start == start)
            {
                return Ok(None);
            }
            let body = view.snapshot.get(&engine::body(&user_key, start.0))?;
            Ok(body.map(|long_value| ReadFeedResponse {
                long_value,
                ..ReadFeedResponse::default()
            }))
        };
        let found = self
            .read_confirmed(to, Family::Transactional, &key, Arc::new(work))
            .await?;
        let message = "a long value was destroyed, or replaced more than gc_life_ms ago";
        Ok(found.unwrap_or_else(|| convert::end_response(Reason::HistoryGone, message.to_owned())))
    }

    /// Checks that the region contains a key, so that a request cannot start the journal of another.
    pub(super) fn check_inside(
        &self,
        to: &Destination,
        family: Family,
        key: &Bytes,
    ) -> Result<(), RegionError> {
        let view = self.check_local_leader(&to.target)?.view();
        view.state
            .as_ref()
            .map_or(Ok(()), |it| check_key_in_region(family, key, &it.region))
    }

    /// Gets a new timestamp, and prepares to read a range at it.
    async fn read_timestamp(&self, to: &Destination, span: Span) -> Result<Timestamp, ServeError> {
        let version = self.mvcc.allocate_timestamp(to).await?;
        let wanted = ReadKeys::Range(KeyRange {
            lower: span.start,
            upper: span.end,
        });
        if !planted(Mutant::ResolvedWithoutCommits) {
            self.mvcc.await_commits(to, version, &wanted).await?;
        }
        Ok(version)
    }

    /// Reads the region of `key` as its leader.
    ///
    /// A lease covers only acknowledged writes, but a watcher may have seen a later entry on a former
    /// leader. A missing record is therefore looked up again after all committed entries are applied.
    async fn read_confirmed(
        &self,
        to: &Destination,
        family: Family,
        key: &Bytes,
        work: ResponseBuilder,
    ) -> Result<Option<ReadFeedResponse>, ServeError> {
        let read = || {
            let (work, inside) = (Arc::clone(&work), |it: &Arc<Region>| {
                check_key_in_region(family, key, it)
            });
            self.read(
                &to.target,
                to.deadline,
                FirstAttempt::Disk,
                inside,
                move |view| work(view),
                |_, _| {},
            )
        };
        if let Some(response) = read().await? {
            return Ok(Some(response));
        }
        self.read_index(&to.target, to.deadline).await?;
        read().await
    }
}

fn check_key_in_region(family: Family, key: &Bytes, region: &Region) -> Result<(), RegionError> {
    if journal::span(family, region).is_some_and(|own| own.contains(key)) {
        Ok(())
    } else {
        Err(RegionError::KeyNotInRegion {
            key: key.clone(),
            region: Arc::new(region.clone()),
        })
    }
}
