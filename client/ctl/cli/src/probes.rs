//! Asks each process of a cluster whether it is ready.
//!
//! Placement's view is a heartbeat old, and shows only its own links. Right after a restart it may
//! still describe the former process.

use std::time::Duration;

use futures::future::join_all;
use serde::Deserialize;
use tinykv_client::placement::Link;
use tinykv_console::failure::Failure;
use tinykv_placement::problems::Probe;
use tinykv_tls::Channel;
use tonic::{Code, Status};

use crate::processes;
use crate::status::{self, Overview};

/// Timeout for a process's answer.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// The page of a health check.
#[derive(Deserialize)]
struct Health {
    healthy: bool,
    message: String,
}

/// Fetches the cluster overview, and corrects it by the answers of the processes themselves.
pub(crate) async fn overview_with_probes(link: &Link) -> Result<Overview, Failure> {
    let answer = status::request_overview(link, false).await?;
    let all = processes::list_all(&Overview::of(&answer), link.credentials(), PROBE_TIMEOUT);
    let probes = join_all(all.iter().map(|it| probe(&it.channel))).await;
    let stores = all
        .iter()
        .zip(&probes)
        .filter_map(|(it, probe)| Some((it.store?, probe.clone())));
    let mut overview = Overview::with_probes(&answer, &stores.collect());
    // The members come first.
    overview.apply_probes(probes);
    Ok(overview)
}

async fn probe(channel: &Channel) -> Probe {
    let page = match channel.get("/health").await {
        Ok(page) => page,
        Err(error) => return Probe::Silent(error.to_string()),
    };
    match (
        serde_json::from_slice(page.body()),
        Status::from_header_map(page.headers()),
    ) {
        (Ok(Health { healthy: true, .. }), _) => Probe::Ready,
        (Ok(Health { message, .. }), _) => Probe::NotReady(message),
        // A proxy that passes only gRPC hides the page.
        (Err(_), Some(status)) if status.code() == Code::Unimplemented => Probe::Ready,
        (Err(_), Some(refusal)) => Probe::Silent(refusal.message().to_owned()),
        (Err(_), None) => Probe::Silent(format!("HTTP status {}", page.status())),
    }
}
