//! `/dashboard`: the files of `placement/dashboard`, the troubleshooting page of the docs, and the
//! cluster's state.
//!
//! A page asks for the state every second. It holds no connection, of which a browser has only six, and
//! each request is authorised again.

#[cfg(test)]
mod tests;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Query, State};
use axum::http::{StatusCode, Uri, header};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use bytes::Bytes;
use parking_lot::Mutex;
use tinykv_proto::placement::placement_client::PlacementClient;
use tinykv_proto::placement::placement_server::Placement;
use tinykv_proto::placement::{DashboardRequest, DashboardResponse};
use tinykv_tls::Channel;
use tokio::sync::Semaphore;
use tonic::{Request, Status};

use super::{LEADER_RESPONSE_BYTES_MAX, LeaderProxy, markdown};
use crate::service::MapQuery;

/// The path below `/dashboard`, the media subtype and the contents of each file.
const FILES: [(&str, &str, &str); 13] = [
    ("", "html", include_str!("../../dashboard/index.html")),
    (
        "/style.css",
        "css",
        include_str!("../../dashboard/style.css"),
    ),
    (
        "/page.js",
        "javascript",
        include_str!("../../dashboard/page.js"),
    ),
    (
        "/charts.js",
        "javascript",
        include_str!("../../dashboard/charts.js"),
    ),
    (
        "/commands.js",
        "javascript",
        include_str!("../../dashboard/commands.js"),
    ),
    (
        "/details.js",
        "javascript",
        include_str!("../../dashboard/details.js"),
    ),
    (
        "/feed.js",
        "javascript",
        include_str!("../../dashboard/feed.js"),
    ),
    (
        "/labels.js",
        "javascript",
        include_str!("../../dashboard/labels.js"),
    ),
    (
        "/map.js",
        "javascript",
        include_str!("../../dashboard/map.js"),
    ),
    (
        "/selection.js",
        "javascript",
        include_str!("../../dashboard/selection.js"),
    ),
    (
        "/store.js",
        "javascript",
        include_str!("../../dashboard/store.js"),
    ),
    (
        "/prefixes.js",
        "javascript",
        include_str!("../../dashboard/prefixes.js"),
    ),
    (
        "/text.js",
        "javascript",
        include_str!("../../dashboard/text.js"),
    ),
];

/// Allows the page to run only its own scripts, regardless of the contents of displayed keys.
const CSP_HEADER_VALUE: &str = "default-src 'self'; img-src data:; frame-ancestors 'none'";

/// Maximum number of requests for the state that a member answers at once.
const REQUESTS_MAX: usize = 32;

/// The source of the cluster's state for all pages of a member.
struct Feed {
    leader: LeaderProxy,
    /// The connection to the member that responded last, unless that was this member.
    channel: Mutex<Option<Channel>>,
    requests: Semaphore,
}

#[derive(Default, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
struct EventsQuery {
    /// The time of the last sample that the page has.
    after: u64,
    /// A [`MapQuery`] in JSON.
    map: String,
}

pub(super) fn router(leader: LeaderProxy) -> Router {
    let feed = Arc::new(Feed {
        leader,
        channel: Mutex::new(None),
        requests: Semaphore::new(REQUESTS_MAX),
    });
    let router: Router = Router::new()
        .route("/", get(async || Redirect::temporary("dashboard")))
        .route(
            "/dashboard/",
            get(async || Redirect::permanent("../dashboard")),
        )
        .route("/dashboard/events", get(serve_event))
        .with_state(feed);
    FILES
        .map(|(name, kind, contents)| (name, kind, Bytes::from(contents)))
        .into_iter()
        .chain([("/troubleshooting", "html", troubleshooting_page().into())])
        .fold(router, |router, (name, kind, contents)| {
            let headers = [
                (header::CONTENT_TYPE, format!("text/{kind}; charset=utf-8")),
                (header::CONTENT_SECURITY_POLICY, CSP_HEADER_VALUE.to_owned()),
                (header::CACHE_CONTROL, "no-cache".to_owned()),
            ];
            router.route(&format!("/dashboard{name}"), get((headers, contents)))
        })
}

/// Returns the page to which problems link. It is part of the program, so it needs no other server.
fn troubleshooting_page() -> String {
    let body = markdown::to_html(include_str!("../../../docs/troubleshooting.md"));
    include_str!("../../dashboard/troubleshooting.html")
        .replace("<!-- docs/troubleshooting.md -->", &body)
}

/// Answers with the cluster's state, and the next request's `after`. Without a leader, the state is `null`.
async fn serve_event(State(feed): State<Arc<Feed>>, uri: Uri) -> Response {
    let query = Query::<EventsQuery>::try_from_uri(&uri).ok();
    let Some(Query(query)) =
        query.filter(|it| it.map.is_empty() || serde_json::from_str::<MapQuery>(&it.map).is_ok())
    else {
        return (
            StatusCode::BAD_REQUEST,
            "the only query is after=MILLISECONDS, counted from 1970, with the page's own map=JSON\n",
        )
            .into_response();
    };
    let Ok(_permit) = feed.requests.try_acquire() else {
        let reason = format!("this member is answering {REQUESTS_MAX} other dashboards\n");
        return (StatusCode::SERVICE_UNAVAILABLE, reason).into_response();
    };
    let request = DashboardRequest {
        after_ms: query.after,
        map_query: query.map,
    };
    let answer = tokio::select! {
        answer = Box::pin(feed.fetch(request)) => answer,
        () = feed.leader.stop.requested() => {
            return (StatusCode::SERVICE_UNAVAILABLE, "this member is stopping\n").into_response();
        }
    };
    let DashboardResponse {
        json,
        last_ms,
        has_more,
    } = answer.unwrap_or_else(|_| DashboardResponse {
        json: "null".to_owned(),
        last_ms: query.after,
        has_more: false,
    });
    let headers = [
        (header::CONTENT_TYPE, "application/json"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    let body = format!(r#"{{"after":{last_ms},"has_more":{has_more},"state":{json}}}"#);
    (headers, body).into_response()
}

impl Feed {
    /// Asks the member that responded last, and searches for the leader if that fails.
    async fn fetch(&self, request: DashboardRequest) -> Result<DashboardResponse, Status> {
        let known = self.channel.lock().clone();
        if let Some(channel) = known {
            if let Ok(answer) = fetch_from(channel, request.clone()).await {
                return Ok(answer);
            }
            *self.channel.lock() = None;
        }
        let service = &self.leader.service;
        let Some(channel) = service.remote_leader(&self.leader.credentials).await? else {
            return Ok(service.dashboard(Request::new(request)).await?.into_inner());
        };
        let answer = fetch_from(channel.clone(), request).await?;
        *self.channel.lock() = Some(channel);
        Ok(answer)
    }
}

async fn fetch_from(
    leader: Channel,
    request: DashboardRequest,
) -> Result<DashboardResponse, Status> {
    let mut client =
        PlacementClient::new(leader).max_decoding_message_size(LEADER_RESPONSE_BYTES_MAX);
    Ok(client.dashboard(request).await?.into_inner())
}
