//! Fetches the placement driver's cluster overview. The submodules convert it to printable values.

mod archive;
mod backups;
pub(crate) mod feeds;
pub(crate) mod integrity;
mod member;
pub(crate) mod network;
mod operator;
mod overview;
mod region;
mod store;

use bytes::Bytes;
use tinykv_client::placement::Link;
use tinykv_console::failure::Failure;
use tinykv_proto::placement::{OverviewRequest, OverviewResponse};

pub(crate) use archive::describe_archive;
pub(crate) use backups::{Backups, describe_parts};
pub(crate) use member::Member;
pub(crate) use operator::Operator;
pub(crate) use overview::Overview;
pub(crate) use region::{Peer, Region};
pub(crate) use store::Store;

/// Fetches the cluster overview, without the list of regions.
pub(crate) async fn fetch_overview(link: &Link) -> Result<Overview, Failure> {
    Ok(Overview::of(&request_overview(link, false).await?))
}

/// Like [`fetch_overview`], but includes the regions in key order.
pub(crate) async fn overview_with_regions(link: &Link) -> Result<Overview, Failure> {
    let answer = request_regions(link, &Bytes::new(), u32::MAX).await?;
    Ok(Overview::of(&answer))
}

/// Fetches the overview with a few hundred regions, beginning with the one that contains `start`.
pub(crate) async fn request_page(link: &Link, start: &Bytes) -> Result<OverviewResponse, Failure> {
    const PAGE_REGIONS: u32 = 256;
    request_regions(link, start, PAGE_REGIONS).await
}

/// Fetches the overview with up to `count` regions from `start` on, in as many responses as that takes.
async fn request_regions(
    link: &Link,
    start: &Bytes,
    count: u32,
) -> Result<OverviewResponse, Failure> {
    let request = |start: &Bytes, limit| OverviewRequest {
        with_regions: true,
        start_key: start.clone(),
        limit,
        ..OverviewRequest::default()
    };
    let mut answer = link.call_until_answered(request(start, count)).await?;
    let (regions, mut start) = (&mut answer.regions, start.clone());
    while let Some(last) = regions.last().and_then(|it| it.region.as_ref())
        && last.end_key > start
        && regions.len() < count as usize
    {
        start = last.end_key.clone();
        let next = request(&start, count - regions.len() as u32);
        let page = link.call_until_answered(next).await?.regions;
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

pub(crate) async fn request_overview(
    link: &Link,
    with_regions: bool,
) -> Result<OverviewResponse, Failure> {
    let request = OverviewRequest {
        with_regions,
        ..OverviewRequest::default()
    };
    Ok(link.call_until_answered(request).await?)
}

#[cfg(test)]
mod tests;
