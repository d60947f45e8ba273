//! Lookups of regions and store addresses at placement. Each makes one attempt; the call decides
//! whether to retry.

use std::time::Duration;

use bytes::Bytes;
use tinykv_keys::{KEY_BYTES_MAX, KeyView, memcomparable};
use tinykv_proto::pdpb;

use crate::placement::{GetPrevRegionRequest, Link};
use crate::retry::LookupFailure;
use crate::routing::{Point, Route, StoreId};
use crate::wire;

/// A length that exceeds every boundary: both the longest plain key and its encoding.
const BEYOND_ALL_KEYS: usize = KEY_BYTES_MAX / 8 * 9 + 4_096;

/// The result of a region's look-up.
pub(super) struct Located {
    pub(super) route: Route,
    /// Placement's explanation, if the region has no majority.
    pub(super) outage: Option<String>,
    /// Whether placement answered. A route from elsewhere says nothing about an outage.
    pub(super) is_from_placement: bool,
}

impl From<Route> for Located {
    fn from(route: Route) -> Located {
        Located {
            route,
            outage: None,
            is_from_placement: false,
        }
    }
}

/// Looks up the region that contains a point.
pub(super) async fn locate(
    placement: &Link,
    key_view: KeyView,
    point: &Point,
    deadline: Duration,
) -> Result<Located, LookupFailure> {
    let key = match point {
        Point::At(key) => encode_key(key_view, key),
        Point::Below(limit) if limit.is_empty() => Bytes::from(vec![0xFF; BEYOND_ALL_KEYS]),
        Point::Below(limit) => encode_key(key_view, limit),
    };
    let request = pdpb::GetRegionRequest {
        region_key: key,
        ..pdpb::GetRegionRequest::default()
    };
    let found = placement
        .call_with_deadline(request.clone(), deadline)
        .await?;
    let found = to_route(key_view, found)?;
    match point {
        Point::Below(limit) if !limit.is_empty() && found.route.start >= limit => {
            let request = GetPrevRegionRequest(request);
            to_route(
                key_view,
                placement.call_with_deadline(request, deadline).await?,
            )
        }
        _ => Ok(found),
    }
}

/// Looks up a store's address.
pub(super) async fn store_address(
    placement: &Link,
    store: StoreId,
    deadline: Duration,
) -> Result<String, LookupFailure> {
    let request = pdpb::GetStoreRequest {
        store_id: store.0,
        ..pdpb::GetStoreRequest::default()
    };
    let answer = placement.call_with_deadline(request, deadline).await?;
    let address = answer.store.map(|store| store.address).unwrap_or_default();
    if address.is_empty() {
        Err(LookupFailure::Unknown {
            message: format!("store {store} has no address"),
        })
    } else {
        Ok(address)
    }
}

/// Converts a key into the form that placement expects.
fn encode_key(key_view: KeyView, key: &Bytes) -> Bytes {
    match key_view {
        KeyView::Encoded => Bytes::from(memcomparable::encode(key)),
        KeyView::Raw | KeyView::Stored => key.clone(),
    }
}

/// Extracts the route from a response.
fn to_route(key_view: KeyView, answer: pdpb::GetRegionResponse) -> Result<Located, LookupFailure> {
    let leader = answer.leader;
    let region = answer.region.map(|region| match key_view {
        KeyView::Encoded => wire::decode_bounds(region),
        KeyView::Raw | KeyView::Stored => region,
    });
    let route = region.and_then(|region| wire::route(region, leader.as_ref()));
    let outage = Some(answer.outage).filter(|it| !it.is_empty());
    route
        .map(|route| Located {
            route,
            outage,
            is_from_placement: true,
        })
        .ok_or_else(|| LookupFailure::Unknown {
            message: "it has no region for the key".to_owned(),
        })
}
