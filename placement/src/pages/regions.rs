//! The `/pd/api/v1/regions` endpoint. PD's tools need at least its integer field `count`.
//!
//! The response is sent as the leader's pages arrive, so its memory does not grow with the cluster. If a
//! later page fails, the connection ends before the JSON does.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use bytes::Bytes;
use futures::{StreamExt, stream};
use serde_json::{Value, json};
use tinykv_proto::metapb::Peer;
use tinykv_proto::placement::placement_client::PlacementClient;
use tinykv_proto::placement::placement_server::Placement;
use tinykv_proto::placement::{OverviewRequest, RegionStatus};
use tinykv_tls::Channel;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Request, Status};

use super::{LEADER_RESPONSE_BYTES_MAX, LeaderProxy};
use crate::service::Service;

/// Maximum number of responses that a member sends at once.
const LISTINGS_MAX: usize = 8;

/// Maximum number of regions that one response holds in memory.
const PAGE_REGIONS: u32 = 2_048;

/// A response in progress.
struct Listing {
    service: Service,
    /// The connection to the leader, unless that is this member.
    leader: Option<Channel>,
    /// The start of the next page; `None` after the last one.
    start_key: Option<Bytes>,
    /// The number of regions so far.
    count: usize,
    _permit: OwnedSemaphorePermit,
}

pub(super) fn router(leader: LeaderProxy) -> Router {
    let page = async |State((leader, places)): State<(LeaderProxy, Arc<Semaphore>)>| {
        let refuse = |it: Status| {
            (
                StatusCode::SERVICE_UNAVAILABLE,
                format!("{}\n", it.message()),
            )
        };
        respond(&leader, places).await.map_err(refuse)
    };
    Router::new()
        .route("/pd/api/v1/regions", get(page))
        .with_state((leader, Arc::new(Semaphore::new(LISTINGS_MAX))))
}

async fn respond(leader: &LeaderProxy, places: Arc<Semaphore>) -> Result<Response, Status> {
    let permit = places.try_acquire_owned().map_err(|_| {
        Status::unavailable(format!(
            "this member is sending {LISTINGS_MAX} lists of regions: try again"
        ))
    })?;
    let mut listing = Listing {
        service: leader.service.clone(),
        leader: leader.service.remote_leader(&leader.credentials).await?,
        start_key: Some(Bytes::new()),
        count: 0,
        _permit: permit,
    };
    // The first page decides the status of the response.
    let first = listing.next_text().await?;
    let rest = stream::try_unfold(listing, async |mut listing| {
        let text = listing.next_text().await?;
        Ok::<_, Status>(text.map(|text| (text, listing)))
    });
    let body = Body::from_stream(stream::iter(first.map(Ok)).chain(rest));
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

impl Listing {
    /// Returns the next part of the JSON text, or `None` after its end.
    async fn next_text(&mut self) -> Result<Option<String>, Status> {
        let Some(start_key) = self.start_key.take() else {
            return Ok(None);
        };
        let regions = self.fetch_page(start_key.clone()).await?;
        let mut text = String::new();
        if start_key.is_empty() {
            text += r#"{"regions":["#;
        }
        for region in &regions {
            if self.count > 0 {
                text.push(',');
            }
            text += &region_to_json(region).to_string();
            self.count += 1;
        }
        match regions.last().and_then(|it| it.region.as_ref()) {
            Some(last) if last.end_key > start_key => self.start_key = Some(last.end_key.clone()),
            _ => text += &format!(r#"],"count":{}}}"#, self.count),
        }
        Ok(Some(text))
    }

    async fn fetch_page(&self, start_key: Bytes) -> Result<Vec<RegionStatus>, Status> {
        let request = OverviewRequest {
            with_regions: true,
            start_key,
            limit: PAGE_REGIONS,
            ..OverviewRequest::default()
        };
        let page = match self.leader.clone() {
            Some(channel) => {
                PlacementClient::new(channel)
                    .max_decoding_message_size(LEADER_RESPONSE_BYTES_MAX)
                    .overview(request)
                    .await?
            }
            None => self.service.overview(Request::new(request)).await?,
        };
        Ok(page.into_inner().regions)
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
