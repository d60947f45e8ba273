//! Lookups of the regions in one or more key ranges.

use tinykv_keys::KeyView;
use tinykv_proto::{metapb, pdpb};
use tinykv_replica::Region;
use tonic::{Request, Response, Status};

use super::super::client_kind::Caller;
use super::super::page::{Page, REGIONS_MAX};
use super::super::{Service, error_header};
use super::{check_key, not_bootstrapped, region_containing};
use crate::convert::region_to_proto;
use crate::leadership::Leadership;
use crate::state::Routes;

/// A region, and its message with the bounds in the client's key encoding.
type ScannedRegion = (Region, metapb::Region);

/// Returns each region that overlaps the ranges once, until the page is full. The ranges must be sorted
/// and disjoint.
fn regions_in_ranges(
    routes: &Routes,
    ranges: &[pdpb::KeyRange],
    key_view: KeyView,
    mut page: Page,
) -> Vec<ScannedRegion> {
    let mut found: Vec<ScannedRegion> = Vec::new();
    for range in ranges {
        let first = region_containing(routes, &range.start_key, key_view);
        let start = first.map_or(&range.start_key, |region| &region.start);
        let last = found.last().map(|(region, _)| region.id);
        found.extend(
            routes
                .iter_from(start)
                .filter_map(|region| Some((region.clone(), region_to_proto(region, key_view)?)))
                .take_while(|(_, seen)| {
                    range.end_key.is_empty() || seen.start_key < range.end_key
                })
                // One range may end in the region in which the next one starts.
                .skip_while(|(region, _)| Some(region.id) == last)
                .take_while(|(_, seen)| page.admit(&seen.start_key, &seen.end_key)),
        );
        if page.is_full() {
            break;
        }
    }
    found
}

/// Returns an error message if the ranges are invalid.
fn range_error(ranges: &[pdpb::KeyRange]) -> Option<&'static str> {
    let ends_early =
        |range: &pdpb::KeyRange| !range.end_key.is_empty() && range.end_key < range.start_key;
    let overlap =
        |[one, next]: &[pdpb::KeyRange; 2]| one.end_key.is_empty() || next.start_key < one.end_key;
    if ranges.iter().any(ends_early) {
        Some("a range ends before it starts")
    } else if ranges.array_windows().any(overlap) {
        Some("the ranges overlap or are out of order")
    } else {
        None
    }
}

impl Service {
    fn scan(
        &self,
        leadership: &Leadership,
        ranges: &[pdpb::KeyRange],
        key_view: KeyView,
        limit: i32,
    ) -> Option<Vec<pdpb::Region>> {
        let found = {
            let state = self.group().state().read();
            if !state.is_bootstrapped() {
                return None;
            }
            let page = Page::new(usize::try_from(limit).unwrap_or(0));
            regions_in_ranges(state.routes(), ranges, key_view, page)
        };
        let complete = |(region, seen)| self.attach_view(leadership, region).into_proto(seen);
        Some(found.into_iter().map(complete).collect())
    }

    pub(in super::super) async fn scan_regions(
        &self,
        request: Request<pdpb::ScanRegionsRequest>,
    ) -> Result<Response<pdpb::ScanRegionsResponse>, Status> {
        let caller = Caller::of(&request);
        let message = request.into_inner();
        let key_view = self.key_view_of(caller, message.header.as_ref(), Some(&message.start_key));
        let leadership = self.require_leadership().await?;
        let header = self.header(message.header.as_ref())?;
        let range = pdpb::KeyRange {
            start_key: message.start_key,
            end_key: message.end_key,
        };
        let found = self.scan(&leadership, &[range], key_view, message.limit);
        let Some(regions) = found else {
            return Ok(Response::new(pdpb::ScanRegionsResponse {
                header: Some(not_bootstrapped(header)),
                ..pdpb::ScanRegionsResponse::default()
            }));
        };
        Ok(Response::new(pdpb::ScanRegionsResponse {
            header: Some(header),
            region_metas: regions
                .iter()
                .filter_map(|one| one.region.clone())
                .collect(),
            leaders: regions
                .iter()
                .map(|one| one.leader.unwrap_or_default())
                .collect(),
            regions,
        }))
    }

    /// Scans several ranges. Routes have no gaps, so the returned regions always cover the ranges
    /// up to the end of the page.
    pub(in super::super) async fn batch_scan_regions(
        &self,
        request: Request<pdpb::BatchScanRegionsRequest>,
    ) -> Result<Response<pdpb::BatchScanRegionsResponse>, Status> {
        let caller = Caller::of(&request);
        let message = request.into_inner();
        let first = message.ranges.first().map(|range| &*range.start_key);
        let key_view = self.key_view_of(caller, message.header.as_ref(), first);
        let leadership = self.require_leadership().await?;
        let header = self.header(message.header.as_ref())?;
        if message.ranges.len() > REGIONS_MAX {
            return Err(Status::invalid_argument(format!(
                "{} ranges exceed the limit of {REGIONS_MAX}",
                message.ranges.len()
            )));
        }
        for range in &message.ranges {
            check_key(&range.start_key)?;
            check_key(&range.end_key)?;
        }
        let (header, regions) = match range_error(&message.ranges) {
            Some(mistake) => (
                error_header(header, pdpb::ErrorType::Unknown, mistake),
                Vec::new(),
            ),
            None => match self.scan(&leadership, &message.ranges, key_view, message.limit) {
                Some(regions) => (header, regions),
                None => (not_bootstrapped(header), Vec::new()),
            },
        };
        Ok(Response::new(pdpb::BatchScanRegionsResponse {
            header: Some(header),
            regions,
        }))
    }
}
