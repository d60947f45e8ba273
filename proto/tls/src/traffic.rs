//! Counts a connection's bytes, which show whether a slow call is making progress.

use std::io;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::Notify;

use crate::Stream;

/// The traffic of a channel, over all its connections.
#[derive(Debug, Default)]
pub struct Traffic {
    received: AtomicU64,
    sent: AtomicU64,
    pub(crate) is_relayed: AtomicBool,
    /// The reason for which the first connection ended.
    end: OnceLock<String>,
    /// Signals the first byte, or the end.
    started: Notify,
}

/// A stream that records its traffic.
pub(crate) struct CountingStream {
    pub(crate) stream: Stream,
    pub(crate) traffic: Arc<Traffic>,
}

impl Traffic {
    /// Returns the number of bytes received.
    pub fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Returns the number of bytes passed to the kernel.
    pub fn sent(&self) -> u64 {
        self.sent.load(Ordering::Relaxed)
    }

    /// Returns whether a connection has ended, so that a request may have to wait for a new one.
    pub fn was_closed(&self) -> bool {
        self.end.get().is_some()
    }

    /// Returns whether the latest connection passes through another process.
    pub fn is_relayed(&self) -> bool {
        self.is_relayed.load(Ordering::Relaxed)
    }

    /// Waits for the server's first byte. A frozen process accepts connections, but sends nothing.
    pub(crate) async fn wait_for_first_byte(&self) -> io::Result<()> {
        self.started.notified().await;
        match self.end.get() {
            Some(reason) if self.received() == 0 => Err(io::Error::other(reason.clone())),
            _ => Ok(()),
        }
    }
}

impl CountingStream {
    fn on_written(&self, count: usize) -> usize {
        self.traffic.sent.fetch_add(count as u64, Ordering::Relaxed);
        count
    }
}

impl Drop for CountingStream {
    fn drop(&mut self) {
        self.traffic
            .end
            .get_or_init(|| "it closed the connection".to_owned());
        self.traffic.started.notify_one();
    }
}

impl AsyncRead for CountingStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let outcome = ready!(Pin::new(&mut self.stream).poll_read(context, buffer));
        let count = (buffer.filled().len() - before) as u64;
        if let Err(error) = &outcome {
            self.traffic.end.get_or_init(|| error.to_string());
        } else if count > 0 && self.traffic.received.fetch_add(count, Ordering::Relaxed) == 0 {
            self.traffic.started.notify_one();
        }
        Poll::Ready(outcome)
    }
}

impl AsyncWrite for CountingStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        written.map_ok(|count| self.on_written(count))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffers: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(context, buffers);
        written.map_ok(|count| self.on_written(count))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
