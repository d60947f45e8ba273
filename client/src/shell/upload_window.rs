//! Limits the large requests that are in flight on one connection.
//!
//! HTTP/2 interleaves all requests. Thousands of large ones would each hold an encoded copy, and time out
//! together when they are half sent. A request that waits here costs nothing, and is provably unsent.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::timeout;

use crate::retry::Failure;

/// The size up to which a request needs no room in the window.
pub(super) const SMALL_BYTES_MAX: usize = 64 << 10;

/// The size of the window, which is eight of a store's largest flow-control windows for a stream.
const WINDOW_BYTES: usize = 32 << 20;

/// A request's wait for room. The task that sends the request polls it, and sends nothing after `None`.
pub(super) type Turn = BoxFuture<'static, Option<OwnedSemaphorePermit>>;

/// The free bytes of a connection's window.
#[derive(Debug)]
pub(super) struct UploadWindow(Arc<Semaphore>);

impl Default for UploadWindow {
    fn default() -> UploadWindow {
        UploadWindow(Arc::new(Semaphore::new(WINDOW_BYTES)))
    }
}

impl UploadWindow {
    /// Waits for room, in the order of arrival. Half of `time_left` remains for the request itself.
    pub(super) async fn reserve(
        &self,
        bytes: usize,
        time_left: Duration,
    ) -> Result<OwnedSemaphorePermit, Failure> {
        let room = Arc::clone(&self.0).acquire_many_owned(bytes.min(WINDOW_BYTES) as u32);
        match timeout(time_left / 2, room).await {
            Ok(room) => Ok(room.expect("the window is never closed")),
            Err(_) => Err(Failure::Busy {
                reason: "this client is sending too many large requests to the store".to_owned(),
                wait: Duration::ZERO,
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_request_without_room_waits_or_fails_unsent() {
        let (window, long) = (UploadWindow::default(), Duration::from_secs(60));
        let oversized = window
            .reserve(2 * WINDOW_BYTES, long)
            .await
            .expect("it is alone");
        let refused = window.reserve(1 << 20, Duration::from_millis(2)).await;
        assert!(refused.is_err_and(|it| it.proves_not_applied()));
        let (next, ()) = tokio::join!(window.reserve(1 << 20, long), async { drop(oversized) });
        assert!(next.is_ok());
    }
}
