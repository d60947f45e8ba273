//! Counts the responses that a client has not read yet against the memory of calls.
//!
//! A client that stops reading would keep that memory from all others. Its connection is therefore closed
//! once other calls wait for memory.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use hyper::body::{Body, Frame, SizeHint};

use crate::memory::{MemoryPool, Reservation, UNRESERVED_BYTES_MAX};

/// A connection with unsent responses is stalled if it sends less than [`PROGRESS_BYTES_MIN`] in this time.
const STALL_TIME: Duration = Duration::from_secs(3);
const PROGRESS_BYTES_MIN: u64 = 4 << 10;

/// The unsent responses of one connection.
#[derive(Debug, Default)]
pub(crate) struct Unsent {
    /// The bytes that the socket has taken.
    pub(super) sent_bytes: AtomicU64,
    /// Each frame that waits for the client holds a clone.
    frames: Arc<()>,
}

/// A response whose large frames are charged to a pool until they are sent.
pub(crate) struct ChargedBody {
    body: axum::body::Body,
    pool: Option<MemoryPool>,
    unsent: Arc<Unsent>,
    /// Held from one frame until the connection asks for the next.
    last_frame: Option<Arc<()>>,
}

struct ChargedFrame {
    data: Bytes,
    _held: (Reservation, Arc<()>),
}

impl Unsent {
    /// Wraps the body of a response.
    pub(crate) fn track(
        self: Arc<Self>,
        body: axum::body::Body,
        pool: Option<MemoryPool>,
    ) -> ChargedBody {
        ChargedBody {
            body,
            pool,
            unsent: self,
            last_frame: None,
        }
    }

    /// Resolves when the connection is stalled while calls wait for memory.
    pub(crate) async fn stalls_others(&self, pool: &MemoryPool) {
        let sample = || {
            (Arc::strong_count(&self.frames) > 1).then(|| self.sent_bytes.load(Ordering::Relaxed))
        };
        loop {
            let before = sample();
            tokio::time::sleep(STALL_TIME).await;
            let is_stalled = before
                .zip(sample())
                .is_some_and(|(before, now)| now < before + PROGRESS_BYTES_MIN);
            if is_stalled && pool.has_waiters() {
                return;
            }
        }
    }
}

impl Body for ChargedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        self.last_frame = None;
        let frame = ready!(Pin::new(&mut self.body).poll_frame(context)?);
        self.last_frame = Some(Arc::clone(&self.unsent.frames));
        let charge = |data: Bytes| match &self.pool {
            Some(pool) if data.len() > UNRESERVED_BYTES_MAX => Bytes::from_owner(ChargedFrame {
                _held: (pool.charge(data.len()), Arc::clone(&self.unsent.frames)),
                data,
            }),
            _ => data,
        };
        Poll::Ready(frame.map(|frame| Ok(frame.map_data(charge))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl AsRef<[u8]> for ChargedFrame {
    fn as_ref(&self) -> &[u8] {
        &self.data
    }
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    #[tokio::test]
    async fn an_unread_frame_holds_memory_until_its_connection_is_closed_for_a_waiter() {
        let (pool, unsent) = (MemoryPool::new(1 << 20), Arc::new(Unsent::default()));
        let mut body = Arc::clone(&unsent).track(vec![0; 1 << 20].into(), Some(pool.clone()));
        let frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
        drop(body);
        assert_eq!(pool.used(), 1 << 20);
        let close = async {
            unsent.stalls_others(&pool).await;
            drop(frame);
        };
        let (_reserved, ()) = tokio::join!(pool.reserve(1 << 19), close);
        assert_eq!(pool.used(), 1 << 19);
    }
}
