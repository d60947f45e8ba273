//! The timestamp stream, with one response per request, in order.

use futures::{StreamExt, stream};
use tinykv_proto::pdpb;
use tonic::{Status, Streaming};

use super::{ResponseStream, Service, unavailable};
use crate::convert::timestamp_to_proto;
use crate::timestamps::BATCH_MAX;

impl Service {
    /// Serves a timestamp stream. Timestamps are allocated when their request is read, never in
    /// advance.
    pub(super) fn timestamp_stream(
        &self,
        requests: Streaming<pdpb::TsoRequest>,
    ) -> ResponseStream<pdpb::TsoResponse> {
        let service = self.clone();
        let answers = stream::unfold(Some((service, requests)), |state| async {
            let (service, mut requests) = state?;
            let answer = match requests.next().await? {
                Ok(request) => service.allocate_timestamps(&request).await,
                Err(status) => Err(status),
            };
            // An error ends the stream.
            let rest = answer.is_ok().then_some((service, requests));
            Some((answer, rest))
        });
        Box::pin(answers)
    }

    /// Allocates the timestamps for one request.
    ///
    /// # Errors
    /// UNAVAILABLE if this member is not the leader. Also fails if the request is invalid.
    pub async fn allocate_timestamps(
        &self,
        request: &pdpb::TsoRequest,
    ) -> Result<pdpb::TsoResponse, Status> {
        let leadership = self.require_leadership().await?;
        let header = self.header(request.header.as_ref())?;
        if !(1..=BATCH_MAX).contains(&request.count) {
            return Err(Status::invalid_argument(format!(
                "1 to {BATCH_MAX} timestamps can be allocated at once, not {}",
                request.count
            )));
        }
        let last = self
            .leader_loop()
            .allocate_timestamps(&leadership, request.count)
            .await
            .map_err(|error| unavailable(&error))?;
        leadership.on_timestamps_allocated();
        let timestamp = timestamp_to_proto(last)
            .ok_or_else(|| Status::internal("the clock is out of range"))?;
        Ok(pdpb::TsoResponse {
            header: Some(header),
            count: request.count,
            timestamp: Some(timestamp),
        })
    }
}
