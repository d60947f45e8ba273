//! Asks every process of a cluster how it is protected.

use std::time::Duration;

use futures::future::join_all;
use tinykv_client::Credentials;
use tinykv_proto::security::protection_client::ProtectionClient;
use tinykv_proto::security::{DescribeRequest, DescribeResponse};
use tokio::time::timeout;
use tonic::transport::Endpoint;

use crate::status::Overview;

/// How long a process may take to answer.
const ANSWER_TIME_MAX: Duration = Duration::from_secs(2);

/// Each process by its name for people, with its answer if it gave one.
pub(crate) async fn survey(
    overview: &Overview,
    credentials: &Credentials,
) -> Vec<(String, Option<DescribeResponse>)> {
    let members = overview
        .members
        .iter()
        .map(|it| (format!("placement member {}", it.name), &it.address));
    let stores = overview.stores.iter().filter(|it| it.state != "tombstone");
    let stores = stores.map(|it| (format!("store {} ({})", it.id, it.address), &it.address));
    join_all(members.chain(stores).map(|(name, address)| async move {
        (
            name,
            timeout(ANSWER_TIME_MAX, describe(address, credentials))
                .await
                .ok()
                .flatten(),
        )
    }))
    .await
}

/// The warnings of all processes, and those about the caller's own certificates.
pub(crate) async fn warnings(overview: &Overview, credentials: &Credentials) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, answer) in survey(overview, credentials).await {
        warnings.extend(
            answer
                .unwrap_or_default()
                .warnings
                .iter()
                .map(|it| format!("{name} {it}")),
        );
    }
    let own = credentials
        .tls()
        .into_iter()
        .flat_map(tinykv_tls::Tls::warnings);
    warnings.extend(own.map(|it| format!("tinykv-ctl {it}")));
    warnings
}

async fn describe(address: &str, credentials: &Credentials) -> Option<DescribeResponse> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).ok()?;
    let mut process = ProtectionClient::new(credentials.connect(endpoint).await.ok()?);
    Some(
        process
            .describe(DescribeRequest {})
            .await
            .ok()?
            .into_inner(),
    )
}
