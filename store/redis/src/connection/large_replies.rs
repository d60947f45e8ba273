//! Bounds the memory of large replies that clients have not read yet.
//!
//! A reply's size is known only when it arrives. If there is no room for the reply to a read, it is dropped.
//! The read runs again once it is the connection's next reply and has reserved that size. The reply to a write
//! cannot be produced again, so it is always kept. A read whose [last reply](super::reply_sizes) was large
//! reserves that size before its first run.
//!
//! A client that stops reading a large reply is disconnected when others need the memory.

use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use tinykv_process::memory::{MemoryPool, Reservation, UNRESERVED_BYTES_MAX};
use tinykv_types::reply::Reply;
use tokio::time::{Instant, sleep, timeout};

use super::{Connection, FinishedCall};
use crate::limits::{CONNECTION_BYTES_MAX, GRACE_PERIOD, MEMORY_WAIT_MAX};
use crate::plan::Call;

/// Time without progress after which a client is disconnected if reads wait for memory.
const STALL_TIME_MAX: Duration = Duration::from_secs(2);

/// The same if the replies to writes have overdrawn the memory, and the interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// The large replies of one connection.
#[derive(Debug)]
pub(super) struct LargeReplies {
    reservation: Reservation,
    /// The size of the replies that the last call has dropped, if it was postponed.
    postponed: Option<usize>,
    /// The time since which the socket has taken nothing.
    pub(super) stalled_since: Option<Instant>,
}

impl LargeReplies {
    pub(super) fn new(pool: &MemoryPool) -> LargeReplies {
        LargeReplies {
            reservation: pool.charge(0),
            postponed: None,
            stalled_since: None,
        }
    }

    /// Returns whether a read waits for memory.
    pub(super) fn has_postponed(&self) -> bool {
        self.postponed.is_some()
    }
}

impl<'a> Connection<'a> {
    /// Returns the future of a call. A read that is known to be large first waits for its memory.
    pub(super) fn start_reserved(&mut self, call: Call) -> BoxFuture<'a, FinishedCall> {
        // A connection that waited while it held memory could wait for itself.
        let may_wait = self.large.reservation.bytes() == 0;
        let mut expected = self.large.postponed.take();
        if expected.is_none() && may_wait {
            expected = self.memory.reply_sizes.expected(&call, Instant::now());
        }
        let (running, pool, link) = (self.start(call), &self.memory.replies, self.link);
        let Some(bytes) = expected else {
            return running;
        };
        let reserved = async move {
            // The reads of clients that have left must not keep the others waiting.
            let has_left = link.closing.requested().then(|()| sleep(GRACE_PERIOD));
            let reservation = if may_wait {
                tokio::select! {
                    biased;
                    reservation = pool.reserve(bytes) => Some(reservation),
                    _ = timeout(MEMORY_WAIT_MAX, has_left) => None,
                }
            } else {
                Some(pool.charge(bytes))
            };
            if reservation.is_some() {
                return FinishedCall {
                    reservation,
                    ..running.await
                };
            }
            let refusal =
                "TRYAGAIN the unread replies of all connections together take too much memory";
            FinishedCall {
                replies: vec![Reply::coded_error(refusal)],
                is_cut: false,
                outage: None,
                read: None,
                reservation,
            }
        };
        reserved.boxed()
    }

    /// Reserves the `bytes` of a call's replies. Returns false if the call was postponed instead.
    pub(super) fn keep_replies(&mut self, finished: &FinishedCall, bytes: usize) -> bool {
        if let (Some(read), Some(reply)) = (&finished.read, finished.replies.first())
            && !matches!(reply, Reply::Error(_))
        {
            self.memory
                .reply_sizes
                .record(read, reply.size(), Instant::now());
        }
        let total = self.large.reservation.bytes() + bytes;
        // With this margin, the read of a growing collection is not postponed again and again.
        let is_reserved = finished
            .reservation
            .as_ref()
            .is_some_and(|it| bytes <= 2 * it.bytes());
        match finished.read {
            _ if bytes <= UNRESERVED_BYTES_MAX => {}
            Some(_) if !is_reserved && !self.large.reservation.try_grow_to(total) => {
                self.large.postponed = Some(bytes);
                return false;
            }
            _ => self.large.reservation.resize(total),
        }
        true
    }

    /// Releases the memory of the replies that were sent.
    pub(super) fn release_sent_replies(&mut self) {
        // The buffer of a partly sent reply is freed only at its end.
        if self.large.reservation.bytes() > 0 && self.out.len() < CONNECTION_BYTES_MAX {
            let unsent = Some(self.pipeline.bytes() + self.out.len())
                .filter(|it| *it > UNRESERVED_BYTES_MAX);
            let bytes = self.large.reservation.bytes().min(unsent.unwrap_or(0));
            self.large.reservation.resize(bytes);
        }
    }

    /// Returns the time at which to call [`Connection::stalls_others`], if a large reply is being sent.
    pub(super) fn next_stall_check(&self) -> Option<Instant> {
        (self.large.reservation.bytes() > 0 && self.has_output())
            .then(|| Instant::now() + CHECK_INTERVAL)
    }

    /// Returns whether the client has stopped reading while other connections need its memory.
    pub(super) fn stalls_others(&mut self) -> bool {
        let (pool, own) = (&self.memory.replies, self.large.reservation.bytes());
        let stalled_for = self
            .large
            .stalled_since
            .get_or_insert_with(Instant::now)
            .elapsed();
        (stalled_for >= STALL_TIME_MAX && pool.has_waiters())
            || (stalled_for >= CHECK_INTERVAL && pool.used() - own > 2 * pool.capacity())
    }
}
