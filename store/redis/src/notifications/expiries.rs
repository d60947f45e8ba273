//! Finds the keys that have expired, which a feed does not report.
//!
//! When a timer is due, its key is read. That advances the region's time, so every later reader also
//! finds the key missing. The key could have been deleted instead, so the feed of its region is then
//! confirmed. Other regions are not woken.
//!
//! Listings are scans, because a running watch cannot list its keys again.

use std::time::Duration;

use bytes::Bytes;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use tinykv_client::watch::{Confirmation, Watcher};
use tinykv_client::{Expiry, ExpiryScan, Scan};
use tinykv_command::value::PlacementTime;
use tokio::time::sleep;

use super::Notifier;
use super::events::Loss;
use super::timers::{DueTimer, Timers};

/// Maximum number of keys that are checked at the same time. Further timers wait.
const CHECKS_MAX: usize = 256;

/// Maximum time between two looks at the timers, and the delay before a failed read is repeated.
const PAUSE_MAX: Duration = Duration::from_millis(500);

/// The expiries of a listing's page, with the rest of the scan; `None` at its end.
type Page = Option<(Vec<(Bytes, PlacementTime)>, Box<ExpiryScan>)>;

/// The timers, and the requests in flight for them.
pub(super) struct Expiries<'a> {
    notifier: &'a Notifier,
    pub(super) timers: Timers,
    /// Whether a listing has ended, so that the expiries of older keys are known.
    pub(super) has_listed: bool,
    /// The number of timers that the gauge includes.
    reported: i64,
    page: Option<BoxFuture<'a, Page>>,
    /// The reads of due keys, which yield `None` if they fail.
    reads: FuturesUnordered<BoxFuture<'a, (DueTimer, Option<Expiry>)>>,
    /// The keys that were found missing. Those without a confirmation have yet to request one.
    missing: Vec<(DueTimer, Option<Confirmation>)>,
}

impl<'a> Expiries<'a> {
    pub(super) fn new(notifier: &'a Notifier) -> Expiries<'a> {
        Expiries {
            notifier,
            timers: Timers::new(notifier.bytes_max),
            page: None,
            has_listed: false,
            reported: 0,
            reads: FuturesUnordered::new(),
            missing: Vec::new(),
        }
    }

    /// Starts the requests that are due, and returns the raw keys that have expired. The timers must have
    /// received all changes that `watcher` has returned.
    pub(super) fn advance(&mut self, watcher: &mut Watcher) -> Result<Vec<Bytes>, Loss> {
        let (client, mut expired) = (&self.notifier.client, Vec::new());
        let Some(now) = self.notifier.clock.placement_time() else {
            return Ok(expired);
        };
        if self.timers.may_have_missed_expiry(now) {
            return Err(Loss::Timers(self.notifier.bytes_max));
        }
        self.missing.retain_mut(|(due, confirmation)| {
            let confirmation = *confirmation.get_or_insert_with(|| watcher.confirm(&due.key));
            let is_confirmed = watcher.is_confirmed(&due.key, confirmation);
            if is_confirmed && self.timers.expire(due) {
                expired.push(due.key.clone());
            }
            !is_confirmed
        });
        while self.may_check()
            && let Some(due) = self.timers.take_due(now)
        {
            let read = client.expiry(due.key.clone());
            self.reads
                .push(read.map(|expiry| (due, expiry.ok())).boxed());
        }
        if self.timers.maybe_begin_listing(now) {
            let all = Scan {
                keys_only: true,
                ..Scan::prefix("")
            };
            self.request_page(Box::new(client.scan_with_expiry(all)));
        }
        let before = std::mem::replace(&mut self.reported, self.timers.len() as i64);
        self.notifier.timer_count.inc_by(self.reported - before);
        Ok(expired)
    }

    /// Waits until [`Expiries::advance`] may have work. It is cancel-safe.
    pub(super) async fn wait(&mut self) {
        let due = self.timers.next_due().filter(|_| self.may_check());
        let pause = due.map_or(PAUSE_MAX, |due| {
            Duration::from_millis(due.0.saturating_sub(self.notifier.now().0))
        });
        tokio::select! {
            Some(page) = OptionFuture::from(self.page.as_mut()) => self.on_page(page),
            Some((due, expiry)) = self.reads.next() => {
                self.on_read(due, expiry);
                while let Some(Some((due, expiry))) = self.reads.next().now_or_never() {
                    self.on_read(due, expiry);
                }
            }
            () = sleep(pause.min(PAUSE_MAX)) => {}
        }
    }

    fn may_check(&self) -> bool {
        self.reads.len() + self.missing.len() < CHECKS_MAX
    }

    fn on_read(&mut self, due: DueTimer, expiry: Option<Expiry>) {
        let pause = match expiry {
            Some(Expiry::NotFound) => return self.missing.push((due, None)),
            Some(Expiry::In(left)) => left.min(PAUSE_MAX),
            Some(Expiry::Never) | None => PAUSE_MAX,
        };
        self.timers
            .postpone(due, add_duration(self.notifier.now(), pause));
    }

    fn on_page(&mut self, page: Page) {
        self.page = None;
        let Some((expiries, scan)) = page else {
            self.has_listed = true;
            return self.timers.end_listing(self.notifier.now());
        };
        self.timers.on_page(expiries);
        self.request_page(scan);
    }

    fn request_page(&mut self, mut scan: Box<ExpiryScan>) {
        let notifier = self.notifier;
        self.timers.begin_page();
        self.page = Some(Box::pin(async move {
            let Ok(page) = scan.next_page().await else {
                sleep(PAUSE_MAX).await;
                return Some((Vec::new(), scan));
            };
            let now = notifier.now();
            let expiries = page?
                .into_iter()
                .filter_map(|(key, _, left)| Some((key, add_duration(now, left?))));
            Some((expiries.collect(), scan))
        }));
    }
}

impl Drop for Expiries<'_> {
    fn drop(&mut self) {
        self.notifier.timer_count.dec_by(self.reported);
    }
}

impl Notifier {
    fn now(&self) -> PlacementTime {
        self.clock.placement_time().unwrap_or_default()
    }
}

/// Adds a duration to a time.
pub(super) fn add_duration(time: PlacementTime, duration: Duration) -> PlacementTime {
    time.plus_ms(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}
