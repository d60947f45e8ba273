//! Reads the regions of a range in pages.

use bytes::Bytes;
use tinykv_keys::Bounds;
use tinykv_proto::placement::{OverviewRequest, OverviewResponse};

use super::{CallError, Link};

/// The size of the first page of a bounded range. Most such ranges have few regions.
const FIRST_PAGE_REGIONS: u32 = 256;

impl Link {
    /// Returns the overview with up to `count` regions, from the one that contains the start of a range of
    /// routing keys. It reads as many pages as the range takes, and the last may extend beyond it.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn read_regions(
        &self,
        range: Bounds<'_>,
        count: u32,
    ) -> Result<OverviewResponse, CallError> {
        let request = |start: &Bytes, limit| OverviewRequest {
            with_regions: true,
            start_key: start.clone(),
            limit,
            ..OverviewRequest::default()
        };
        let mut start = Bytes::copy_from_slice(range.start);
        let first_limit = match range.end {
            [] => count,
            _ => count.min(FIRST_PAGE_REGIONS),
        };
        let mut answer = self
            .call_until_answered(request(&start, first_limit))
            .await?;
        let regions = &mut answer.regions;
        while let Some(last) = regions.last().and_then(|it| it.region.as_ref())
            && last.end_key > start
            && range.contains(&last.end_key)
            && regions.len() < count as usize
        {
            start = last.end_key.clone();
            let next = request(&start, count - regions.len() as u32);
            let page = self.call_until_answered(next).await?.regions;
            // After a merge, the page begins with keys that are already listed.
            if let Some(first) = page.first().and_then(|it| it.region.as_ref()) {
                let kept = regions.partition_point(|it| {
                    it.region
                        .as_ref()
                        .is_some_and(|it| it.start_key < first.start_key)
                });
                regions.truncate(kept);
            }
            regions.extend(page);
        }
        Ok(answer)
    }
}
