//! Queries every process of a cluster for its security configuration.

use std::time::Duration;

use futures::future::join_all;
use tinykv_client::Credentials;
use tinykv_proto::security::protection_client::ProtectionClient;
use tinykv_proto::security::{DescribeRequest, DescribeResponse};

use crate::processes;
use crate::status::Overview;

/// Timeout for a process's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Returns each process's display name, with its response if it sent one.
pub(crate) async fn query_processes(
    overview: &Overview,
    credentials: &Credentials,
) -> Vec<(String, Option<DescribeResponse>)> {
    let describe = async |process: processes::Process| {
        let mut client = ProtectionClient::new(process.channel);
        let answer = client.describe(DescribeRequest {}).await;
        (process.name, answer.ok().map(tonic::Response::into_inner))
    };
    join_all(
        processes::list_all(overview, credentials, RESPONSE_TIMEOUT)
            .into_iter()
            .map(describe),
    )
    .await
}

/// Returns the security warnings of all processes, and those about the caller's own certificates.
pub(crate) async fn warnings(overview: &Overview, credentials: &Credentials) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, answer) in query_processes(overview, credentials).await {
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
