//! Tests that the commands and `admin()` split, find, move and scatter the regions that users mean.

mod guide;
mod keys;
mod library;
mod lists;
mod property;

use bytes::Bytes;
use serde_json::Value;
use tinykv_client::placement::Link;
use tinykv_client::routing::RegionId;
use tinykv_client::{Options, RawClient};
use tinykv_harness::Cluster;
use tinykv_keys::memcomparable;
use tinykv_proto::pdpb::GetRegionRequest;

use crate::{TIME_LIMIT, binary, within_limit};

fn started(stores: usize) -> Cluster {
    let mut cluster = Cluster::new(binary(), 1, stores).expect("a plan");
    cluster.start_stores(stores);
    cluster
}

fn items(list: &Value) -> &[Value] {
    list.as_array().expect("a list")
}

/// Returns a text field of each item of a list.
fn texts<'a>(list: &'a Value, field: &str) -> Vec<&'a str> {
    let fields = items(list).iter().map(|it| it[field].as_str());
    fields.map(|it| it.expect("text")).collect()
}

/// Returns the region to which a new client sends a raw key.
fn raw_route(cluster: &Cluster, key: &[u8]) -> RegionId {
    within_limit(async {
        let client = RawClient::new(
            &cluster.placements(),
            Options {
                deadline: TIME_LIMIT,
            },
        );
        let located = client.locate(key.to_vec()).await;
        Ok(located.map_err(|it| it.to_string())?.route.region)
    })
}

/// Returns the region to which a client sends a transactional key, or any key with a keyspace's prefix.
fn encoded_route(cluster: &Cluster, key: &[u8]) -> RegionId {
    let request = GetRegionRequest {
        region_key: Bytes::from(memcomparable::encode(key)),
        ..GetRegionRequest::default()
    };
    within_limit(async {
        let link = Link::new(&cluster.placements(), TIME_LIMIT);
        let answer = link
            .call_until_answered(request)
            .await
            .map_err(|it| it.to_string())?;
        Ok(RegionId(answer.region.ok_or("no region")?.id))
    })
}
