//! A stream of timestamps that stays open while it is used: a request then costs one frame each way.

use std::time::Duration;

use tinykv_proto::pdpb::pd_client::PdClient;
use tinykv_proto::pdpb::{TsoRequest, TsoResponse};
use tokio::sync::mpsc;
use tokio::time::timeout;
use tonic::Streaming;

use crate::placement::Link;

/// An unused stream ends after this time, so that it does not keep a placement member from stopping.
const IDLE_MAX: Duration = Duration::from_millis(500);

/// An open stream with no request in flight.
#[derive(Debug)]
pub(super) struct TimestampStream {
    requests: mpsc::Sender<TsoRequest>,
    answers: Streaming<TsoResponse>,
}

impl TimestampStream {
    /// Makes one attempt, on the kept stream or on a new one. The stream is returned only together
    /// with its response, so a request can never receive the response to an earlier one.
    pub(super) async fn request(
        kept: Option<TimestampStream>,
        link: &Link,
        mut request: TsoRequest,
    ) -> Option<(TimestampStream, TsoResponse)> {
        request.header = Some(link.header());
        let kept = kept.filter(|it| it.requests.try_send(request.clone()).is_ok());
        let mut stream = match kept {
            Some(stream) => stream,
            None => Box::pin(TimestampStream::open(link, request)).await?,
        };
        let answer = stream.answers.message().await.ok()??;
        answer.timestamp.is_some().then_some((stream, answer))
    }

    async fn open(link: &Link, first: TsoRequest) -> Option<TimestampStream> {
        let (requests, queue) = mpsc::channel(1);
        requests.try_send(first).ok()?;
        let queue = futures::stream::unfold(queue, |mut queue| async move {
            let request = timeout(IDLE_MAX, queue.recv()).await.ok()??;
            Some((request, queue))
        });
        let mut leader = PdClient::new(link.leader().await.ok()?.channel);
        let answers = leader.tso(queue).await.ok()?.into_inner();
        Some(TimestampStream { requests, answers })
    }
}
