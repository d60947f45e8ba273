//! `/dashboard`: the files of `placement/dashboard`, the troubleshooting page of the docs, and a
//! stream of server-sent events.

#[cfg(test)]
mod tests;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::Query;
use axum::http::{StatusCode, Uri, header};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;
use axum::{Extension, Router};
use bytes::Bytes;
use futures::{StreamExt, stream};
use tinykv_access::Grant;
use tinykv_process::security::Session;
use tinykv_proto::placement::placement_client::PlacementClient;
use tinykv_proto::placement::placement_server::Placement;
use tinykv_proto::placement::{DashboardRequest, DashboardResponse};
use tinykv_tls::Channel;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::{Request, Status};

use super::{LEADER_RESPONSE_BYTES_MAX, LeaderProxy, markdown};
use crate::service::MapQuery;

/// The path below `/dashboard`, the media subtype and the contents of each file.
const FILES: [(&str, &str, &str); 9] = [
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

const EVENT_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum number of open dashboard pages per member.
const PAGES_MAX: usize = 32;

pub(super) fn router(leader: LeaderProxy) -> Router {
    let places = Arc::new(Semaphore::new(PAGES_MAX));
    let router = Router::new()
        .route("/", get(async || Redirect::temporary("dashboard")))
        .route(
            "/dashboard/",
            get(async || Redirect::permanent("../dashboard")),
        )
        .route(
            "/dashboard/events",
            get(
                move |Extension(session): Extension<Session>, uri: Uri| async move {
                    serve_events(leader, places, session, &uri)
                },
            ),
        );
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

fn serve_events(
    leader: LeaderProxy,
    places: Arc<Semaphore>,
    session: Session,
    uri: &Uri,
) -> Response {
    let query = Query::<EventsQuery>::try_from_uri(uri).ok();
    let Some(Query(query)) =
        query.filter(|it| it.map.is_empty() || serde_json::from_str::<MapQuery>(&it.map).is_ok())
    else {
        return (
            StatusCode::BAD_REQUEST,
            "the only query is after=MILLISECONDS, counted from 1970, with the page's own map=JSON\n",
        )
            .into_response();
    };
    let Ok(_place) = places.try_acquire_owned() else {
        return (
            StatusCode::SERVICE_UNAVAILABLE,
            format!("{PAGES_MAX} dashboards are open on this member: close one\n"),
        )
            .into_response();
    };
    let stop = leader.stop.clone();
    let page = Page {
        leader,
        leader_client: None,
        query,
        pause: Duration::ZERO,
        _permit: _place,
    };
    // The stream's last event gives the page the reason for its end.
    let events = stream::unfold(Some((page, session)), async |open| {
        let (mut page, session) = open?;
        let event = tokio::select! {
            biased;
            denial = session.await_denial(|it| it.check_grant(&Grant::EVERYTHING)) => {
                let reason = session.record_denial("/dashboard/events", denial).to_string();
                let data = serde_json::Value::from(reason).to_string();
                return Some((Event::default().event("denied").data(data), None));
            }
            event = page.next() => event,
        };
        Some((event, Some((page, session))))
    });
    let events = events.map(Ok::<_, Infallible>);
    Sse::new(events.take_until(async move { stop.requested().await })).into_response()
}

#[derive(Default, serde::Deserialize)]
#[serde(default, deny_unknown_fields)]
struct EventsQuery {
    /// The time of the last sample that the page has.
    after: u64,
    /// A [`MapQuery`] in JSON.
    map: String,
}

/// The state of one open dashboard page.
struct Page {
    leader: LeaderProxy,
    /// The connection to the member that responded last, unless that was this member.
    leader_client: Option<Channel>,
    query: EventsQuery,
    pause: Duration,
    _permit: OwnedSemaphorePermit,
}

impl Page {
    async fn next(&mut self) -> Event {
        tokio::time::sleep(std::mem::replace(&mut self.pause, EVENT_INTERVAL)).await;
        let Ok(answer) = self.query_leader().await else {
            self.leader_client = None;
            return Event::default().event("leaderless").data("{}");
        };
        self.query.after = answer.last_ms;
        if answer.has_more {
            self.pause = Duration::ZERO;
        }
        Event::default().data(answer.json)
    }

    async fn query_leader(&mut self) -> Result<DashboardResponse, Status> {
        let (
            LeaderProxy {
                service,
                credentials,
                ..
            },
            request,
        ) = (
            &self.leader,
            DashboardRequest {
                after_ms: self.query.after,
                map_query: self.query.map.clone(),
            },
        );
        if self.leader_client.is_none() {
            self.leader_client = service.remote_leader(credentials).await?;
        }
        let answer = match self.leader_client.clone() {
            Some(channel) => {
                PlacementClient::new(channel)
                    .max_decoding_message_size(LEADER_RESPONSE_BYTES_MAX)
                    .dashboard(request)
                    .await
            }
            None => service.dashboard(Request::new(request)).await,
        };
        Ok(answer?.into_inner())
    }
}
