//! The timestamp stream, with one response per request, in order.

use futures::{StreamExt, stream};
use tinykv_proto::pdpb;
use tonic::{Status, Streaming};

use super::{ResponseStream, Service, unavailable};
use crate::convert::timestamp_to_proto;
use crate::leadership::Leadership;
use crate::timestamps::BATCH_MAX;

/// Maximum number of a stream's requests that share one confirmation. The others wait for the next.
const REQUESTS_AT_ONCE_MAX: usize = 256;

impl Service {
    /// Serves a timestamp stream. Timestamps are allocated after their request is read, never in
    /// advance. The requests that have arrived share a confirmation, so a client that sends many need not
    /// wait for a round trip to the majority for each.
    pub(super) fn timestamp_stream(
        &self,
        requests: Streaming<pdpb::TsoRequest>,
    ) -> ResponseStream<pdpb::TsoResponse> {
        let batches = requests.ready_chunks(REQUESTS_AT_ONCE_MAX);
        let answers = stream::unfold(Some((self.clone(), batches)), |state| async {
            let (service, mut batches) = state?;
            let batch = batches.next().await?;
            let mut responses = Vec::with_capacity(batch.len());
            let error = service.answer_batch(batch, &mut responses).await.err();
            // An error ends the stream.
            let rest = error.is_none().then_some((service, batches));
            let answers = responses.into_iter().map(Ok).chain(error.map(Err));
            Some((stream::iter(answers), rest))
        });
        Box::pin(answers.flatten())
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
        self.answer_timestamps(&leadership, request).await
    }

    /// Appends the response to each request, up to the first error.
    async fn answer_batch(
        &self,
        batch: Vec<Result<pdpb::TsoRequest, Status>>,
        responses: &mut Vec<pdpb::TsoResponse>,
    ) -> Result<(), Status> {
        let leadership = self.require_leadership().await?;
        for request in batch {
            responses.push(self.answer_timestamps(&leadership, &request?).await?);
        }
        Ok(())
    }

    /// Answers a request that had arrived when `leadership` was confirmed.
    async fn answer_timestamps(
        &self,
        leadership: &Leadership,
        request: &pdpb::TsoRequest,
    ) -> Result<pdpb::TsoResponse, Status> {
        let header = self.header(request.header.as_ref())?;
        if !(1..=BATCH_MAX).contains(&request.count) {
            return Err(Status::invalid_argument(format!(
                "1 to {BATCH_MAX} timestamps can be allocated at once, not {}",
                request.count
            )));
        }
        let last = self
            .leader_loop()
            .allocate_timestamps(leadership, request.count)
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
