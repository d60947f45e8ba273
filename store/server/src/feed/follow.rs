//! Serves the page after a cursor, and waits for one at the journal's end.

use std::time::Duration;

use tinykv_machine::journal::page::{Page, ReadEnd};
use tinykv_machine::journal::retention::Limits;
use tinykv_machine::raw::read::ViewError;
use tinykv_mutants::{Mutant, planted};
use tinykv_proto::feed::ReadFeedResponse;
use tinykv_proto::feed::ending::Reason;

use super::{FeedService, convert};
use crate::context::background::published_state;
use crate::serve::ServeError;
use crate::serve::call::Destination;
use crate::serve::routing::RegionError;

/// Maximum time for which a read waits. It also ends within an eighth of the time limit of journals, so
/// that the watcher's position stays valid.
const WAIT_MAX: Duration = Duration::from_secs(30);

impl FeedService {
    /// Returns the next page, waiting for up to `wait`. Without a `wait`, the page is confirmed.
    pub(super) async fn follow(
        &self,
        to: &Destination,
        mut page: Box<Page>,
        wait: Option<Duration>,
        limits: Limits,
    ) -> Result<ReadFeedResponse, ServeError> {
        let (family, now) = (page.cursor.journal.family, self.shared.platform.now());
        self.check_inside(to, family, &page.cursor.journal.anchor)?;
        // A region that cannot commit the end of its journals would otherwise keep its watchers.
        if self.shared.cluster.role.is_fenced() {
            return Err(RegionError::CLOSED.into());
        }
        let seen = self.state.ages.lock().get(&to.target.region).cloned();
        let seen = seen.and_then(|it| it.seen_after(&page.cursor.journal, page.cursor.mark));

        // A renewal after the read could follow the journal's end, and leave the page's cursor invalid.
        if published_state(&*self.check_local_leader(&to.target)?).is_watched(family) {
            self.renew(to, family, limits).await?;
        }
        let mut is_served = false;
        if let Some(wait) = wait.filter(|_| page.unlisted_span().is_none()) {
            // Leave time for a renewal.
            let patience = to.deadline.saturating_sub(now) * 7 / 8;
            let until = now + wait.min(WAIT_MAX).min(limits.keep / 8).min(patience);
            is_served = self.fill(to, &mut page, until, limits).await?;
        }
        let rest = async {
            let response = match is_served {
                true => Some(convert::page_to_proto(*page)),
                false
                    if wait.is_some()
                        && page.unlisted_span().is_none()
                        && planted(Mutant::GoneFromLaggingReplica) =>
                {
                    None
                }
                false => self.follow_confirmed(to, page, wait.is_none()).await?,
            };
            let Some(response) = response else {
                let (keep_ms, mib) = (limits.keep.as_millis(), limits.bytes_max >> 20);
                let message = format!(
                    "region {} keeps changes for {keep_ms} ms (watch_keep_ms) and up to {mib} MiB (watch_region_mib_max)",
                    to.target.region
                );
                return Ok(convert::end_response(Reason::HistoryGone, message));
            };
            self.renew(to, family, limits).await?;
            if let Some(seen) = seen.filter(|_| !response.changes.is_empty()) {
                self.state.metrics.on_lag(now.saturating_sub(seen));
            }
            Ok(response)
        };
        // A response is large, and must not enlarge the future of a waiting read.
        Box::pin(rest).await
    }

    /// Fills a page from the local replica. Returns `false` if the replica may be behind the cursor.
    async fn fill(
        &self,
        to: &Destination,
        page: &mut Page,
        until: Duration,
        limits: Limits,
    ) -> Result<bool, ServeError> {
        let (platform, tails) = (&self.shared.platform, &self.state.tails);
        loop {
            let view = self.check_local_leader(&to.target)?.view();
            let room = Box::pin(self.admit_page(to.deadline)).await?;
            let tail = tails.get(to.target.region, &page.cursor.journal);
            let end = match tail.and_then(|tail| tail.fill(page)) {
                Some(end) => end,
                None => Box::pin(self.read_tree(page)).await?,
            };
            drop(room);
            if end == ReadEnd::PageEnd || !page.is_empty() {
                return Ok(true);
            }
            // The target of a merge writes a frozen region's last record, and does not wake its tail.
            let state = view
                .state
                .as_ref()
                .filter(|it| it.merges.freeze().is_none());
            if end == ReadEnd::CursorMissing
                || !state.is_some_and(|it| page.cursor.is_fed_by(&it.region))
            {
                return Ok(false);
            }
            if platform.now() >= until {
                return Ok(true);
            }
            let tail = tails.open(self, to.target.region, &page.cursor);
            // This also checks the region again. Any later change of it closes the tail.
            self.renew(to, page.cursor.journal.family, limits).await?;
            let timer = platform.sleep(until.saturating_sub(platform.now()));
            if !tail.wait(page, timer).await {
                return Ok(true);
            }
        }
    }

    async fn read_tree(&self, page: &mut Page) -> Result<ReadEnd, ViewError> {
        let platform = &self.shared.platform;
        let (lsm, mut copy) = (platform.lsm().clone(), page.clone());
        let read = platform.on_pool(move || (copy.read(&lsm.snapshot()), copy));
        let (end, copy) = read.await.map_err(|_| ViewError::ShuttingDown)?;
        *page = copy;
        end
    }
}
