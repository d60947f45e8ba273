//! The sending side of a direct connection.
//!
//! The thread that has messages writes them to the socket itself. The connection's task takes over
//! only when the socket is full, and watches whether the receiver is alive.

use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, Waker, ready};
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use tinykv_process::connections::DIRECT_MARK;
use tinykv_proto::peer::Hello;
use tinykv_tls::Stream;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::time::{Instant, MissedTickBehavior};

use super::frames::{self, ACCEPTED, ALIVE, PONG, REFUSED};
use super::queue::PeerQueue;

/// Interval between pings.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// Maximum length of a receiver's reason for a refusal, in bytes.
const REASON_BYTES_MAX: usize = 1 << 10;

/// Capacity that the buffer keeps after a large frame, in bytes.
const BUFFER_BYTES_KEPT: usize = 256 << 10;

/// The result of offering a direct connection.
pub(super) enum OfferOutcome {
    Accepted(Stream),
    /// The receiver rejected the hello, for this reason.
    Refused(String),
    /// The receiver rejected this process's data directory permanently, for this reason.
    Expelled(String),
    /// The other side serves only gRPC to this process.
    Declined,
}

/// An open direct connection, with the frames that the socket has not taken yet.
pub(super) struct OutgoingConnection {
    stream: Stream,
    buffer: BytesMut,
    /// The number of bytes of `buffer` that are written.
    written: usize,
    /// Wakes the connection's task.
    waker: Waker,
    /// The error of a write, until the task reports it.
    failure: Option<io::Error>,
    /// The time of the oldest ping without a pong.
    pinged_at: Option<Instant>,
    /// The shorter of the last two round trips, which hides a single busy moment, and the last one.
    round_trips: Option<(Duration, Duration)>,
}

/// Sends the hello on a new connection, and waits for the answer.
pub(super) async fn offer_direct(mut stream: Stream, lane: u8, hello: &Hello) -> OfferOutcome {
    let mut greeting = BytesMut::new();
    greeting.put_u8(DIRECT_MARK);
    frames::put_hello(&mut greeting, lane, hello);
    let answer = async {
        stream.write_all(&greeting).await?;
        stream.flush().await?;
        stream.read_u8().await
    };
    match answer.await {
        Ok(ACCEPTED) => OfferOutcome::Accepted(stream),
        Ok(kind @ (REFUSED | frames::EXPELLED)) => {
            let mut reason = Vec::new();
            // The part that has arrived is still worth reporting.
            let _cut_short = stream
                .take(REASON_BYTES_MAX as u64)
                .read_to_end(&mut reason)
                .await;
            let reason = String::from_utf8_lossy_owned(reason);
            match kind {
                REFUSED => OfferOutcome::Refused(reason),
                _ => OfferOutcome::Expelled(reason),
            }
        }
        Ok(_) | Err(_) => OfferOutcome::Declined,
    }
}

/// Keeps a direct connection in its queue until it breaks, and returns the reason.
pub(super) async fn run_until_broken(
    queue: &PeerQueue,
    stream: Stream,
    ping_timeout: Duration,
) -> String {
    let waker = Waker::noop().clone();
    *queue.outgoing() = Some(OutgoingConnection {
        stream,
        buffer: BytesMut::new(),
        written: 0,
        waker,
        failure: None,
        pinged_at: None,
        round_trips: None,
    });
    let mut pings = tokio::time::interval(PING_INTERVAL);
    // A pause of this process is no silence of the other.
    pings.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut silent_intervals = 0_u32;
    poll_fn(|context| {
        let mut outgoing = queue.outgoing();
        let outgoing = outgoing.as_mut().expect("only this task removes it");
        outgoing.waker.clone_from(context.waker());
        while let Poll::Ready(answer) = outgoing.poll_alive(context) {
            if let Err(reason) = answer {
                return Poll::Ready(reason);
            }
            silent_intervals = 0;
        }
        while pings.poll_tick(context).is_ready() {
            if PING_INTERVAL * silent_intervals >= ping_timeout {
                return Poll::Ready("keep-alive timed out".to_owned());
            }
            silent_intervals += 1;
            frames::put_ping(&mut outgoing.buffer);
            outgoing.pinged_at.get_or_insert_with(Instant::now);
        }
        outgoing.write_from(queue);
        outgoing
            .failure
            .as_ref()
            .map_or(Poll::Pending, |error| Poll::Ready(error.to_string()))
    })
    .await
}

impl OutgoingConnection {
    /// Returns the round-trip time, unless a pong is overdue.
    pub(super) fn round_trip(&self) -> Option<Duration> {
        let is_current = self.pinged_at.is_none_or(|at| at.elapsed() < PING_INTERVAL);
        Some(self.round_trips.filter(|_| is_current)?.0)
    }

    /// Writes the queue's content as far as the socket takes it. Never blocks.
    pub(super) fn write_from(&mut self, queue: &PeerQueue) {
        if self.failure.is_some() {
            return;
        }
        match self.poll_write(queue) {
            Poll::Ready(Ok(())) => {}
            Poll::Ready(Err(error)) => {
                self.failure = Some(error);
                self.waker.wake_by_ref();
            }
            Poll::Pending => queue.on_blocked(),
        }
    }

    fn poll_write(&mut self, queue: &PeerQueue) -> Poll<io::Result<()>> {
        let context = &mut Context::from_waker(&self.waker);
        loop {
            while self.written < self.buffer.len() {
                let rest = &self.buffer[self.written..];
                match ready!(Pin::new(&mut self.stream).poll_write(context, rest))? {
                    0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                    count => self.written += count,
                }
            }
            self.written = 0;
            self.buffer.clear();
            if !queue.take_frames(&mut self.buffer) {
                if self.buffer.capacity() > BUFFER_BYTES_KEPT {
                    self.buffer = BytesMut::new();
                }
                return Pin::new(&mut self.stream).poll_flush(context);
            }
        }
    }

    /// Reads a sign of life, or the reason for which the connection has ended.
    fn poll_alive(&mut self, context: &mut Context<'_>) -> Poll<Result<(), String>> {
        let mut bytes = [0; REASON_BYTES_MAX];
        let mut read = ReadBuf::new(&mut bytes);
        ready!(Pin::new(&mut self.stream).poll_read(context, &mut read))
            .map_err(|it| it.to_string())?;
        let signs = read
            .filled()
            .iter()
            .take_while(|it| [ALIVE, PONG].contains(it))
            .count();
        if let Some(at) = self
            .pinged_at
            .take_if(|_| read.filled()[..signs].contains(&PONG))
        {
            let last = at.elapsed();
            self.round_trips = Some((
                self.round_trips
                    .map_or(last, |(_, before)| before.min(last)),
                last,
            ));
        }
        Poll::Ready(match &read.filled()[signs..] {
            [] if signs > 0 => Ok(()),
            [REFUSED, reason @ ..] => Err(String::from_utf8_lossy(reason).into_owned()),
            _ => Err("the other side ended the stream".to_owned()),
        })
    }
}
