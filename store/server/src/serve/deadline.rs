//! Derives a request's timeout from the time its client waits.

use std::time::Duration;

use tinykv_process::grpc_timeout;
use tonic::metadata::MetadataMap;

/// Timeout for a request whose client specifies none.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);

/// Maximum timeout, regardless of what the client specifies.
const TIMEOUT_MAX: Duration = Duration::from_mins(10);

/// Maximum time for which a call waits in a queue. It bounds the backlog after an overload.
const QUEUE_TIME_MAX: Duration = Duration::from_secs(2);

/// Maximum time reserved for the response to reach the client.
const MARGIN_MAX: Duration = Duration::from_millis(25);

/// Maximum time reserved for the response if a request has only gRPC's timeout, as those of
/// client-rust do. That client retries after its timeout and reports the last error, so a late
/// "undetermined" would end as a definite failure.
const GRPC_MARGIN_MAX: Duration = Duration::from_millis(250);

/// Returns the client's timeout minus a margin for the response to arrive, because a timely
/// "undetermined" is better than no response.
pub(crate) fn request_timeout(metadata: &MetadataMap, max_execution_ms: u64) -> Duration {
    let timeout = grpc_timeout::from_headers(metadata.as_ref());
    let execution = Duration::from_millis(max_execution_ms);
    let (time, margin_max) = match (timeout, max_execution_ms) {
        (Some(timeout), 0) => (timeout, GRPC_MARGIN_MAX),
        (Some(timeout), _) => (timeout.min(execution), MARGIN_MAX),
        (None, 0) => (TIMEOUT_DEFAULT, MARGIN_MAX),
        (None, _) => (execution, MARGIN_MAX),
    };
    time.min(TIMEOUT_MAX) - (time / 10).min(margin_max)
}

/// Returns the latest time at which a waiting call may start. It then has half of its time left, so its
/// work is rarely lost.
pub(crate) fn latest_start(now: Duration, deadline: Duration) -> Duration {
    now + (deadline.saturating_sub(now) / 2).min(QUEUE_TIME_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wait(header: Option<&'static str>, max_execution_ms: u64) -> u128 {
        let mut metadata = MetadataMap::new();
        if let Some(header) = header {
            metadata.insert("grpc-timeout", header.parse().expect("ascii"));
        }
        request_timeout(&metadata, max_execution_ms).as_millis()
    }

    #[test]
    fn the_timeout_is_the_shorter_client_limit_minus_a_margin() {
        assert_eq!(wait(None, 0), 9_975);
        assert_eq!(wait(Some("2S"), 0), 1_800);
        assert_eq!(wait(Some("100m"), 0), 90);
        assert_eq!(wait(Some("2S"), 1_000), 975);
        assert_eq!(wait(None, 20_000), 19_975);
        assert_eq!(wait(Some("99999999H"), 0), 599_750);
        assert_eq!(wait(Some("0n"), 0), 0);
    }
}
