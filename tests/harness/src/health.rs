//! Waits for a cluster to become fully replicated, and locates its leaders.

use std::time::Duration;

use tinykv_proto::placement::{OverviewRequest, OverviewResponse};
use tokio::time::{Instant, interval, timeout};

use super::{Cluster, Node, Placements, http};

/// Interval between polls of the cluster's state.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Timeout of one poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns the overview from the first placement member that responds without an error.
pub async fn overview(placements: &Placements) -> Option<OverviewResponse> {
    for address in placements.iter() {
        let look = async {
            let mut client = placements.connect(address).await?;
            let request = OverviewRequest {
                with_regions: true,
                ..OverviewRequest::default()
            };
            client.overview(request).await.ok()
        };
        if let Ok(Some(answer)) = timeout(POLL_TIMEOUT, look).await {
            let answer = answer.into_inner();
            if answer
                .header
                .as_ref()
                .is_some_and(|header| header.error.is_none())
            {
                return Some(answer);
            }
        }
    }
    None
}

/// Waits until `stores` stores are up and every region has a leader and all its replicas.
///
/// # Errors
/// The timeout expired. The message describes the last observed state.
pub async fn wait_until_replicated(
    placements: &Placements,
    stores: usize,
    limit: Duration,
) -> Result<OverviewResponse, String> {
    let deadline = Instant::now() + limit;
    let mut look = interval(POLL_INTERVAL);
    let mut last = "placement did not answer".to_owned();
    loop {
        look.tick().await;
        if let Some(answer) = overview(placements).await {
            let up = answer
                .stores
                .iter()
                .filter(|store| store.state == "up")
                .count();
            let led = answer
                .regions
                .iter()
                .filter(|region| region.leader.is_some())
                .count();
            let regions = answer.regions_total as usize;
            if up >= stores
                && regions > 0
                && led == regions
                && answer.regions_complete == answer.regions_total
            {
                return Ok(answer);
            }
            last = format!(
                "{up} of {stores} stores up, {led} of {regions} regions led, {} complete",
                answer.regions_complete
            );
        }
        if Instant::now() >= deadline {
            return Err(format!("the cluster was not whole after {limit:?}: {last}"));
        }
    }
}

/// Waits until a process reports itself ready.
///
/// # Errors
/// The timeout expired. The message holds the last response from `/health`.
pub async fn wait_until_healthy(address: &str, limit: Duration) -> Result<(), String> {
    let deadline = Instant::now() + limit;
    let mut look = interval(POLL_INTERVAL);
    loop {
        look.tick().await;
        match http::get(address, "/health").await {
            Ok(_) => return Ok(()),
            Err(problem) if Instant::now() >= deadline => return Err(problem),
            Err(_) => {}
        }
    }
}

/// Returns the placement leader.
pub fn leading_member(cluster: &Cluster, whole: &OverviewResponse) -> Option<Node> {
    let leader = whole
        .members
        .iter()
        .find(|member| member.member_id == whole.leader_member_id)?;
    let leads = |address: &String| {
        let mut urls = leader.client_urls.iter();
        urls.any(|url| url.ends_with(address.as_str()))
    };
    let at = cluster.placements().iter().position(leads);
    at.map(Node::Placement)
}

/// Returns the process of the store with this id.
pub fn store_of(cluster: &Cluster, whole: &OverviewResponse, store_id: u64) -> Option<Node> {
    let mut stores = whole
        .stores
        .iter()
        .filter_map(|status| status.store.as_ref());
    let store = stores.find(|store| store.id == store_id)?;
    store_at(cluster, &store.address)
}

/// Returns the store with this address.
pub fn store_at(cluster: &Cluster, address: &str) -> Option<Node> {
    let at = cluster.stores().iter().position(|store| store == address);
    at.map(Node::Store)
}
