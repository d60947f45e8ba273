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
use tinykv_keys::Bounds;
use tinykv_proto::placement::{OverviewRequest, OverviewResponse};

pub(crate) use archive::describe_archive;
pub(crate) use backups::{Backups, describe_parts};
pub(crate) use member::Member;
pub(crate) use operator::Operator;
pub(crate) use overview::Overview;
pub(crate) use region::{Region, format_bounds};
pub(crate) use store::Store;

/// Fetches the cluster overview, without the list of regions.
pub(crate) async fn fetch_overview(link: &Link) -> Result<Overview, Failure> {
    Ok(Overview::of(&request_overview(link, false).await?))
}

/// Like [`fetch_overview`], but includes the regions in key order.
pub(crate) async fn overview_with_regions(link: &Link) -> Result<Overview, Failure> {
    let answer = link.read_regions(Bounds::ALL, u32::MAX).await?;
    Ok(Overview::of(&answer))
}

/// Fetches the overview with a few hundred regions, beginning with the one that contains `start`.
pub(crate) async fn request_page(link: &Link, start: &Bytes) -> Result<OverviewResponse, Failure> {
    const PAGE_REGIONS: u32 = 256;
    Ok(link
        .read_regions(Bounds::new(start, &[]), PAGE_REGIONS)
        .await?)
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
