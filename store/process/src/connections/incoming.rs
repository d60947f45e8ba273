//! Reserves the memory of a large request before its message is read, and again before it is decoded.
//!
//! A request cannot wait for memory unread, because it would fill the flow-control window that the other
//! requests of its connection need. It is read, discarded and answered as busy instead. Once it is read, it may
//! wait for the memory of its entries. Those have a pool of their own, so that it never waits for what it holds.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use axum::http::{HeaderMap, header};
use axum::response::{IntoResponse, Response};
use bytes::{Buf, Bytes};
use hyper::body::{Body as _, Frame};
use tinykv_proto::footprint::{Budget, Busy, Charge, Footprint};
use tokio::time::timeout;
use tonic::Status;
use tonic::body::Body;

use crate::memory::{MemoryPool, Reservation, UNRESERVED_BYTES_MAX};

/// The length of the flag and the size that precede a gRPC message.
const PREFIX_BYTES: usize = 5;

/// Maximum time for which a request waits for the memory to decode it. TiKV's Rust client sends all parts of a
/// transaction at once, and fails it if one is refused as busy.
const DECODING_WAIT_MAX: Duration = Duration::from_secs(5);

type NextFrame = Option<Result<Frame<Bytes>, Status>>;

/// The limit on the large unary requests that are being read or executed.
pub struct RequestLimit {
    /// The memory of the requests. The last one that is admitted may exceed it.
    pool: MemoryPool,
    /// Grants the memory that they take once they are decompressed and decoded.
    pub(super) budget: Budget,
    /// Returns whether the limit applies to the RPC with this path.
    pub(super) applies_to: fn(&str) -> bool,
    /// The answer to a refused request.
    refusal: Busy,
}

/// A body whose first frames are in memory.
struct PeekedBody {
    start: Bytes,
    /// The trailers, the error or the end that follows `start`.
    interruption: Option<NextFrame>,
    rest: Body,
}

impl RequestLimit {
    /// Creates a limit of `bytes` for the messages of the unary RPCs whose paths pass `applies_to`, and as
    /// much again for decoding them.
    pub fn new(bytes: usize, applies_to: fn(&str) -> bool, refusal: Busy) -> RequestLimit {
        let (decoded, busy) = (MemoryPool::new(bytes), refusal.clone());
        RequestLimit {
            pool: MemoryPool::new(bytes),
            budget: Budget(Arc::new(move |footprint| {
                Box::pin(reserve(decoded.clone(), footprint, busy.clone()))
            })),
            applies_to,
            refusal,
        }
    }

    /// Returns the reservation to hold until the request is answered, or `None` to refuse the request.
    pub(super) async fn admit(&self, body: &mut Body) -> Option<Reservation> {
        let mut peeked = PeekedBody::read_prefix(std::mem::take(body)).await;
        let bytes = peeked
            .start
            .get(1..PREFIX_BYTES)
            .map_or(0, |mut it| it.get_u32() as usize);
        let is_large = bytes > UNRESERVED_BYTES_MAX;
        if is_large && self.pool.used() >= self.pool.capacity() {
            drop(peeked.start);
            // A response before the end would reset the stream, which clients take for a lost request.
            while let Some(Ok(_)) = next_frame(&mut peeked.rest).await {}
            return None;
        }
        *body = Body::new(peeked);
        Some(self.pool.charge(if is_large { bytes } else { 0 }))
    }

    /// Returns the response to a refused request.
    pub(super) fn refuse(&self) -> Response {
        let Busy::Response(refusal) = &self.refusal else {
            return Busy::status().into_http();
        };
        let len = u32::try_from(refusal.len()).expect("a refusal is short");
        let trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, 0.into())]);
        let body = axum::body::Body::new(PeekedBody {
            start: [&[0][..], &len.to_be_bytes(), refusal].concat().into(),
            interruption: Some(Some(Ok(Frame::trailers(trailers)))),
            rest: Body::empty(),
        });
        ([(header::CONTENT_TYPE, "application/grpc")], body).into_response()
    }
}

impl PeekedBody {
    async fn read_prefix(mut rest: Body) -> PeekedBody {
        let (mut start, mut interruption) = (Bytes::new(), None);
        while start.len() < PREFIX_BYTES && interruption.is_none() {
            let frame = next_frame(&mut rest).await;
            match frame.as_ref().and_then(|it| it.as_ref().ok()?.data_ref()) {
                Some(data) if start.is_empty() => start = data.clone(),
                Some(data) => start = [&start[..], data].concat().into(),
                None => interruption = Some(frame),
            }
        }
        PeekedBody {
            start,
            interruption,
            rest,
        }
    }
}

impl hyper::body::Body for PeekedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<NextFrame> {
        if !self.start.is_empty() {
            return Poll::Ready(Some(Ok(Frame::data(std::mem::take(&mut self.start)))));
        }
        match self.interruption.take() {
            Some(frame) => Poll::Ready(frame),
            None => Pin::new(&mut self.rest).poll_frame(context),
        }
    }
}

async fn reserve(pool: MemoryPool, footprint: Footprint, refusal: Busy) -> Result<Charge, Busy> {
    let bytes = footprint.decompressed_bytes + footprint.decoded_bytes;
    let reservation = if bytes <= UNRESERVED_BYTES_MAX {
        Some(pool.charge(0))
    } else if footprint.decompressed_bytes > UNRESERVED_BYTES_MAX {
        // While it waited, the request would hold memory that no pool counts.
        pool.try_reserve(bytes)
    } else {
        timeout(DECODING_WAIT_MAX, pool.reserve(bytes)).await.ok()
    };
    Ok(Box::new(reservation.ok_or(refusal)?))
}

async fn next_frame(body: &mut Body) -> NextFrame {
    poll_fn(|context| Pin::new(&mut *body).poll_frame(context)).await
}

#[cfg(test)]
mod tests {
    use axum::body::{self, to_bytes};
    use futures::FutureExt;

    use super::*;

    /// Offers a message whose prefix is cut into two frames, and checks that it arrives whole if admitted.
    async fn offer(limit: &RequestLimit, len: u32) -> Option<Reservation> {
        let sent = Bytes::from([&[0][..], &len.to_be_bytes(), &vec![7; len as usize]].concat());
        let frames = [sent.slice(..2), sent.slice(2..9), sent.slice(9..)].map(Ok::<_, Status>);
        let mut body = Body::new(body::Body::from_stream(futures::stream::iter(frames)));
        let reservation = limit.admit(&mut body).await?;
        assert_eq!(
            to_bytes(body::Body::new(body), usize::MAX)
                .await
                .expect("a body"),
            sent
        );
        Some(reservation)
    }

    #[tokio::test]
    async fn only_large_requests_are_refused_while_the_pool_is_full() {
        let limit = RequestLimit::new(1 << 20, |_| true, Busy::Status);
        let _first = offer(&limit, 100_000).await.expect("room");
        let second = offer(&limit, 2 << 20)
            .await
            .expect("the last may exceed the pool");
        assert!(offer(&limit, 100_000).await.is_none());
        assert!(offer(&limit, 100).await.is_some());
        drop(second);
        assert!(offer(&limit, 100_000).await.is_some());
    }

    #[tokio::test]
    async fn many_entries_wait_for_memory_unless_they_were_decompressed() {
        let limit = RequestLimit::new(1 << 20, |_| true, Busy::Status);
        let ask = |decompressed_bytes, decoded_bytes| {
            (limit.budget.0)(Footprint {
                decompressed_bytes,
                decoded_bytes,
            })
        };
        let first = ask(0, 2 << 20).await.expect("it is alone");
        assert!(ask(0, 100).await.is_ok());
        assert!(matches!(ask(100_000, 0).now_or_never(), Some(Err(_))));
        assert!(ask(0, 100_000).await.is_err(), "the wait is bounded");
        let mut waiting = ask(0, 100_000);
        assert!((&mut waiting).now_or_never().is_none());
        drop(first);
        assert!(waiting.await.is_ok());
    }
}
