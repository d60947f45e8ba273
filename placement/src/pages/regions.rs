//! The `/pd/api/v1/regions` endpoint. PD's tools need at least its integer field `count`.

use axum::extract::State;
use axum::http::StatusCode;
use axum::routing::get;
use axum::{Json, Router};
use bytes::Bytes;
use serde_json::{Value, json};
use tinykv_proto::metapb::Peer;
use tinykv_proto::placement::placement_client::PlacementClient;
use tinykv_proto::placement::placement_server::Placement;
use tinykv_proto::placement::{OverviewRequest, RegionStatus};
use tonic::{Request, Status};

use super::LeaderProxy;

pub(super) fn router(leader: LeaderProxy) -> Router {
    let page = async |State(leader): State<LeaderProxy>| match fetch_regions(&leader).await {
        Ok(regions) => Ok(Json(json!({"count": regions.len(), "regions": regions}))),
        Err(status) => Err((
            StatusCode::SERVICE_UNAVAILABLE,
            format!("{}\n", status.message()),
        )),
    };
    Router::new()
        .route("/pd/api/v1/regions", get(page))
        .with_state(leader)
}

async fn fetch_regions(
    LeaderProxy {
        service,
        credentials,
        ..
    }: &LeaderProxy,
) -> Result<Vec<Value>, Status> {
    let (other, mut regions, mut start_key) = (
        service.remote_leader(credentials).await?,
        Vec::new(),
        Bytes::new(),
    );
    loop {
        let request = OverviewRequest {
            header: None,
            with_regions: true,
            start_key: start_key.clone(),
            limit: 0,
            with_losses: false,
        };
        let page = match other.clone() {
            Some(channel) => {
                PlacementClient::new(channel)
                    .max_decoding_message_size(64 << 20)
                    .overview(request)
                    .await?
            }
            None => service.overview(Request::new(request)).await?,
        };
        regions.extend(page.get_ref().regions.iter().map(region_to_json));
        match page.into_inner().regions.pop().and_then(|it| it.region) {
            Some(last) if last.end_key > start_key => start_key = last.end_key,
            _ => return Ok(regions),
        }
    }
}

fn region_to_json(status: &RegionStatus) -> Value {
    let region = status.region.clone().unwrap_or_default();
    let (epoch, peer) = (
        region.region_epoch.unwrap_or_default(),
        |it: &Peer| json!({"id": it.id, "store_id": it.store_id}),
    );
    let mut shown = json!({
        "id": region.id,
        "start_key": format!("{:X}", region.start_key),
        "end_key": format!("{:X}", region.end_key),
        "epoch": {"conf_ver": epoch.conf_ver, "version": epoch.version},
        "peers": region.peers.iter().map(peer).collect::<Vec<_>>(),
        "approximate_size_bytes": status.approximate_size,
        "approximate_keys": status.approximate_keys,
    });
    if let Some(leader) = &status.leader {
        shown["leader"] = peer(leader);
    }
    shown
}
